"""`Client.watch` against simulated nodes."""

import pytest

from zdynamo.testkit.shape import Shape
from zdynamo.testkit.simulated import SimulatedCluster

BUCKETS = {
    "siblings": {},
    "lww": {"conflict": "lww"},
    "merged": {"conflict": "merge:zdynamo.merge:maximum"},
    "exact": {"consistency": "linearizable"},
    "counters": {"conflict": "counter"},
    "sets": {"conflict": "set"},
    "maps": {"conflict": "map"},
}
PLAIN = ("siblings", "lww", "merged", "exact")


@pytest.fixture(scope="module")
def shared():
    """A cluster for tests that inject no faults and use separate keys."""
    return SimulatedCluster(1, Shape(buckets=BUCKETS))


@pytest.fixture
def cluster():
    return SimulatedCluster(2, Shape(buckets={"exact": BUCKETS["exact"]}))


def events(watch, quiet_ms=300):
    """Return the events until the watch has been quiet for this long."""
    return [(event.type, event.key, event.value) for event in iter(lambda: watch.next(quiet_ms), None)]


def total(cluster, *names):
    return sum(node.node.counters.get(name, 0) for node in cluster.simulation.nodes.values() for name in names)


def reads(cluster):
    return total(cluster, "gets", "linearizable.reads")


def subscriptions(cluster, client):
    return sum(client.node_status(name).counters["watch.subscriptions"] for name in cluster.simulation.nodes)


SYNCED = ("synced", None, None)


@pytest.mark.parametrize("bucket", PLAIN)
def test_a_watch_delivers_the_state_and_then_puts_deletes_and_expiry(shared, bucket):
    with shared.client() as client, client.watch(prefix="a/", bucket=bucket) as watch:
        client.put_many({"a/1": 1, "a/2": 2, "other": 3}, bucket=bucket)
        *state, last = events(watch)
        assert (sorted(state), last) == ([("put", b"a/1", 1), ("put", b"a/2", 2)], SYNCED)

        client.put("a/1", 4, bucket=bucket, ttl_ms=1000)
        assert events(watch) == [("put", b"a/1", 4)]
        assert events(watch, 1000) == [("delete", b"a/1", None)]
        client.delete_prefix("a/", bucket=bucket)

        assert (events(watch), watch.known) == ([("delete", b"a/2", None)], {})


def test_siblings_are_merged_by_the_bucket_or_by_the_resolver(shared):
    with shared.client() as client:
        context = client.get("b", bucket="merged").context
        for value in (7, 3):
            client.put("b", value, bucket="merged", context=context)

        with client.watch("b", bucket="merged") as by_bucket, client.watch("b", bucket="merged", resolver=sum) as other:
            assert (next(by_bucket).value, next(other).value) == (7, 10)


@pytest.mark.parametrize(
    ("bucket", "update", "values"),
    [
        ("sets", lambda client, n, **options: client.set_update("c", add=[n], **options), [[1], [1, 2], [1]]),
        (
            "maps",
            lambda client, n, **options: client.map_update("c", {f"f{n}": n}, **options),
            [{"f1": 1}, {"f1": 1, "f2": 2}, {"f1": 1}],
        ),
        ("counters", lambda client, n, **options: client.counter_add("c", n, **options), [1, 3]),
    ],
)
def test_updates_and_the_expiry_of_an_element_wake_a_watch(shared, bucket, update, values):
    with shared.client() as client, client.watch("c", bucket=bucket) as watch:
        update(client, 1, bucket=bucket)
        seen = events(watch)
        update(client, 2, bucket=bucket, ttl_ms=500)
        seen += events(watch, 800)

    assert [value for type, _, value in seen if type == "put"] == values


@pytest.mark.parametrize("bucket", ["default", "exact"])
def test_an_idle_watch_reads_nothing(cluster, bucket):
    client = cluster.client()
    client.put("k", 1, bucket=bucket)
    with client.watch(prefix="", bucket=bucket) as watch:
        events(watch)
        before = reads(cluster), total(cluster, "listings")

        assert events(watch, 12_000) == []
        assert (reads(cluster), total(cluster, "listings")) == before


def test_a_read_that_rewrites_a_register_wakes_no_watch(cluster):
    client = cluster.client()
    client.put("k", 1, bucket="exact")
    with client.watch("k", bucket="exact") as watch:
        events(watch)
        proposer = max(cluster.names, key=lambda name: client.node_status(name).counters.get("linearizable.claims", 0))
        cluster.kill(proposer)
        before = total(cluster, "watch.notifications"), total(cluster, "linearizable.proposals")

        assert events(watch, 3000) == []  # The resync reads the key under a new term.
        assert total(cluster, "watch.notifications") == before[0]
        assert total(cluster, "linearizable.proposals") > before[1]


@pytest.mark.parametrize("bucket", ["default", "exact"])
def test_a_resync_reads_no_unchanged_key(cluster, bucket):
    client = cluster.client()
    client.put_many(dict.fromkeys("uvwxyz", 1), bucket=bucket)
    with client.watch(prefix="", bucket=bucket) as watch:
        events(watch)
        before = reads(cluster), total(cluster, "listings")

        client.set_bucket(bucket, expiry_ms=3_600_000)  # New settings cause a gap.

        assert events(watch, 2000) == []
        assert reads(cluster) == before[0]
        assert total(cluster, "listings") > before[1]


def test_a_watch_follows_a_change_of_the_conflict_setting(cluster):
    client = cluster.client()
    context = client.get("k").context
    for value in (1, 2):
        client.put("k", value, context=context)
        cluster.run(10)
    with client.watch(prefix="", resolver=sum) as watch:
        assert events(watch) == [("put", b"k", 3), SYNCED]

        client.set_bucket("default", conflict="lww")

        assert events(watch, 2000) == [("put", b"k", 2)]


def test_a_resumed_watch_finds_a_deletion_after_its_tombstone_was_reaped(cluster):
    client = cluster.client()
    client.put_many({"gone": 1, "kept": 2})
    with client.watch(prefix="") as watch:
        events(watch)

    client.delete("gone")
    cluster.run_until(lambda: not any(replica.digest for replica in client.explain("gone").replicas))

    with cluster.client().watch(prefix="", known=watch.known) as resumed:
        assert events(resumed) == [("delete", b"gone", None), SYNCED]


@pytest.mark.slow
def test_the_subscriptions_of_a_stopped_consumer_lapse_and_it_catches_up_later(cluster):
    client = cluster.client()
    client.put("old", 1)
    with client.watch(prefix="") as watch:
        events(watch)
        before = reads(cluster)

        client.put("new", 1)
        cluster.run(100)
        client.put("new", 2)
        client.delete("old")
        cluster.run(31_000)
        assert (subscriptions(cluster, client), reads(cluster)) == (0, before)

        assert sorted(events(watch, 1500)) == [("delete", b"old", None), ("put", b"new", 2)]
        assert subscriptions(cluster, client) == 3
    cluster.run(100)
    assert subscriptions(cluster, client) == 0


@pytest.mark.parametrize("bucket", ["default", "exact"])
def test_a_watch_is_stale_without_a_quorum_and_catches_up_with_its_node(cluster, bucket):
    client = cluster.client()
    client.put("k", 1, bucket=bucket)
    with cluster.client(beside="a").watch("k", bucket=bucket, pr=2 if bucket == "default" else None) as watch:
        events(watch)

        cluster.isolate("a")
        cluster.client(beside="b").put("k", 2, bucket=bucket)
        assert watch.next(30_000).type == "stale"
        cluster.heal()

        assert [(event.type, event.value) for event in (watch.next(30_000), watch.next(30_000))] == [
            ("put", 2),
            ("synced", None),
        ]


def test_a_node_reports_a_gap_when_it_has_recovered_from_a_power_cut():
    cluster = SimulatedCluster(2, Shape(durability="interval"))
    cluster.isolate("c")  # Delays the recovery until the watch has subscribed.
    cluster.cut_power("c")
    cluster.start("c")
    with cluster.client(beside="c").watch("k") as watch:
        events(watch, 1000)
        counters = cluster.simulation.nodes["c"].node.counters
        assert (bool(counters["partitions.recovering"]), counters["watch.gaps"]) == (True, 0)

        cluster.heal()
        cluster.wait_until_ready()
        events(watch, 1000)

        assert counters["watch.gaps"] > 0
