"""Range reads, listings and watches of one group, through the client."""

from contextlib import ExitStack, closing
from random import Random

import pytest
from support.real_stores import RealStore, copy_to_disk

from zdynamo.client.api.ranges import RANGE_BYTES
from zdynamo.core.listing.base import READS_MAX
from zdynamo.errors import QuorumNotMet, Refused
from zdynamo.testkit import simulate

REPAIRS = ("hinted_handoff", "read_repair", "anti_entropy")


def key(number):
    return b"u/%04d" % number


def grouped(keys=0, *, consistency="eventual", **shape):
    """Return a cluster and a handle of its grouped bucket, in which the group u/ has this many keys."""
    sim = simulate(**{"partitions": 4} | shape)
    orders = sim.client().bucket("orders")
    orders.create_bucket("orders", grouped=True, consistency=consistency)
    orders.put_many({key(number): number for number in range(keys)})
    sim.run(50)
    return sim, orders


def values(page):
    return [found.value for found in page.values()]


def count(trace, *kinds):
    return sum(message.kind in kinds for message in trace)


@pytest.fixture(scope="module")
def ten():
    sim, orders = grouped(10, nodes=4)
    orders.put_many({"u": -1, **{f"{group}/0": -1 for group in "pqrstvwxyz"}})
    return sim, orders


@pytest.mark.parametrize(
    ("options", "expected", "cursor"),
    [
        ({"limit": 3}, [0, 1, 2], key(2)),
        ({"limit": 3, "reverse": True}, [9, 8, 7], key(7)),
        ({"limit": 3, "after": key(6)}, [7, 8, 9], None),
        ({"limit": 3, "after": key(3), "reverse": True}, [2, 1, 0], None),
        ({"limit": 9, "start": key(4), "end": key(6)}, [4, 5], None),
        ({"limit": 9, "start": key(4), "end": key(6), "reverse": True}, [5, 4], None),
        ({"limit": 9, "start": key(4), "end": key(4)}, [], None),
    ],
)
def test_a_range_applies_its_bounds_and_limit(ten, options, expected, cursor):
    page = ten[1].range("u/", **options)

    assert (values(page), page.cursor) == (expected, cursor)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"bucket": "default"}, "bucket 'default' is not grouped"),
        ({"prefix": "u"}, "include the slash"),
        ({"after": "0004"}, "after is outside the group"),
        ({"start": key(2), "end": key(1)}, "start is greater than end"),
        ({"limit": 1001}, "limit is 1001"),
        ({"end": "u/" + "x" * 4095}, "end has 4097 bytes"),
    ],
)
def test_an_invalid_range_is_refused(ten, options, reason):
    with pytest.raises(Refused, match=reason):
        ten[1].range(**{"prefix": "u/", "limit": 1} | options)


def test_a_range_and_a_listing_of_a_group_each_ask_its_owners_once(ten):
    sim, orders = ten

    with sim.trace("requests") as trace:
        page = orders.range("u/", limit=20)
        listed = list(orders.keys("u/"))

    assert listed == [*page] == [*map(key, range(10))]
    assert (count(trace, "ListKeys", "SurveyKeys"), count(trace, "ListReplica", "FetchReplica")) == (2, 4)
    assert page[key(0)] == orders.get(key(0))


def test_a_listing_of_a_group_resumes_at_its_cursor(ten):
    first = ten[1].keys("u/")
    next(first)

    assert list(ten[1].keys("u/", after=first.cursor)) == [*map(key, range(1, 10))]


def test_a_node_that_does_not_own_the_group_reads_the_values_from_its_owners(ten):
    sim, _ = ten
    (other,) = set(sim.names) - set(sim.owners("u/", bucket="orders"))

    assert values(sim.client(via=other).range("u/", bucket="orders", limit=2)) == [0, 1]


def test_with_one_owner_left_a_range_needs_r_1():
    sim, orders = grouped(2)
    sim.kill("a")
    sim.kill("b")

    with pytest.raises(QuorumNotMet):
        orders.range("u/", limit=5, deadline_ms=300)
    assert values(orders.range("u/", limit=5, r=1)) == [0, 1]


@pytest.mark.parametrize(("deleted", "requests_max"), [(30, 6), pytest.param(1_500, 60, marks=pytest.mark.slow)])
def test_deletes_that_an_owner_missed_are_crossed_in_few_requests(deleted, requests_max):
    sim, orders = grouped(deleted + 2, without=REPAIRS)
    sim.isolate("c")
    sim.client(via="a").delete_many([key(number + 2) for number in range(deleted)], bucket="orders")
    sim.heal()
    sim.wait_until_ready()

    with sim.trace("requests") as trace:
        page = orders.range("u/", limit=1, reverse=True, r=3)

    assert (values(page), page.cursor) == ([1], key(1))
    assert 1 < count(trace, "ListKeys") <= requests_max


@pytest.mark.parametrize("seed", range(3))
def test_a_range_does_not_wait_for_a_paused_owner(seed):
    sim, orders = grouped(3, seed=seed)
    orders.range("u/", limit=5)
    sim.pause(sim.owners("u/", bucket="orders")[seed])

    for _ in range(3):
        began_ms = sim.time_ms

        assert values(orders.range("u/", limit=5)) == [0, 1, 2]
        assert sim.time_ms - began_ms <= 250


@pytest.mark.slow
def test_a_range_ends_early_once_its_values_are_large():
    _, orders = grouped()
    for number in range(7):
        orders.put(key(number), bytes(RANGE_BYTES // 4))

    assert orders.range("u/", limit=100).cursor == key(4)


@pytest.mark.slow
def test_a_linearizable_range_continues_beyond_the_reads_of_one_request():
    _, orders = grouped(2 * READS_MAX, consistency="linearizable")

    page = orders.range("u/", limit=2 * READS_MAX)

    assert (values(page), page.cursor) == ([*range(2 * READS_MAX)], None)


@pytest.mark.slow
@pytest.mark.parametrize(("bucket", "prefix"), [("orders", "u/"), ("default", "")])
def test_a_watch_does_not_list_again_when_other_buckets_are_created(bucket, prefix):
    sim, db = grouped()
    with db.watch(prefix=prefix, bucket=bucket) as watch:
        assert watch.next(5_000).type == "synced"

        with sim.trace("requests") as trace:
            for name, settings in {"a": {}, "b": {"grouped": True}, "c": {"consistency": "linearizable"}}.items():
                db.create_bucket(name, **settings)
                assert watch.next(7_000) is None
        db.put("u/1", 1, bucket=bucket)

        assert count(trace, "ListKeys", "SurveyKeys") == 0
        assert watch.next(100).key == b"u/1"


@pytest.mark.slow
def test_a_watch_with_an_outdated_topology_reports_every_key_before_it_is_synced():
    sim, outdated = grouped(nodes=5, partitions=16)
    outdated.topology()
    db = sim.client()
    db.drop_bucket("orders")
    db.put_many({key(number): number for number in range(20)}, bucket="orders")

    with outdated.watch(prefix="u/") as watch:
        assert [watch.next(5_000).type for _ in range(21)] == ["put"] * 20 + ["synced"]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "consistency"), [(1, "eventual"), (2, "eventual"), (3, "linearizable")])
def test_ranges_on_rocksdb_equal_a_sorted_dictionary_while_owners_miss_writes(tmp_path, seed, consistency):
    random = Random(seed)
    sim, orders = grouped(consistency=consistency, seed=seed, partitions=1, without=REPAIRS)
    model = {}

    def random_key(group):
        return group + bytes(random.choices(b"\x00/a\xff", k=random.randrange(4)))

    with ExitStack() as stack:
        for name in sim.names:
            sim.stop(name)
            disk = sim.simulation.disks[name]
            copy_to_disk(disk.store, tmp_path / name / "store")
            disk.store = stack.enter_context(closing(RealStore(tmp_path / name / "store")))
            sim.start(name)
            sim.wait_until_ready()
        for step in range(6):
            absent, coordinator = random.sample(sim.names, 2)
            writer = sim.client(via=coordinator).bucket("orders")
            sim.isolate(absent)
            for each in [random_key(random.choice([b"t/", b"u/", b"v/"])) for _ in range(50)]:
                if each in model and random.random() < 0.6:
                    writer.delete(each)
                    del model[each]
                else:
                    writer.put(each, step, context=writer.get(each).context)
                    model[each] = step
            sim.heal()
            sim.wait_until_ready()
            for reverse in (False, True) * 5:
                start, end = sorted([random_key(b"u/"), random_key(b"u/")])
                bounds = random.choice([{}, {"start": start}, {"end": end}, {"start": start, "end": end}])
                expected = [
                    pair for pair in model.items() if bounds.get("start", b"u/") <= pair[0] < bounds.get("end", b"u0")
                ]

                found = read_all(orders, limit=random.randint(1, 12), reverse=reverse, **bounds)

                assert found == sorted(expected, reverse=reverse)


def read_all(orders, *, limit, **options):
    pages = [orders.range("u/", limit=limit, **options)]
    while pages[-1].cursor:
        assert len(pages[-1]) == limit
        pages.append(orders.range("u/", limit=limit, after=pages[-1].cursor, **options))
    return [(each, found.value) for page in pages for each, found in page.items()]
