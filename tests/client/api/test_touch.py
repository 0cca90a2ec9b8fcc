"""Expiry, `touch`, `expire` and `keep_ttl` through the client API."""

from datetime import timedelta

import pytest

from zdynamo import errors
from zdynamo.client.api import operations
from zdynamo.testkit.simulated import SimulatedCluster


def test_touch_extends_a_value_and_reports_its_expiry(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.put("session", "ann", ttl_ms=10_000)
    before = db.get("session").expires_at

    zdynamo_simulation.run(8_000)
    touched = db.touch("session", ttl_ms=10_000)
    after = db.get("session").expires_at
    zdynamo_simulation.run(8_000)
    there = db.get("session").exists
    zdynamo_simulation.run(4_000)

    assert touched and there and not db.get("session").exists
    assert before is not None and after is not None
    assert timedelta(seconds=7) < after - before < timedelta(seconds=10)
    assert not db.touch("session", ttl_ms=10_000)


@pytest.mark.slow
def test_expiry_is_unset_without_a_ttl_and_is_the_latest_among_siblings(
    zdynamo_simulation: SimulatedCluster,
) -> None:
    db = zdynamo_simulation.client()
    seen = db.put("k", "old", ttl_ms=1_000)
    assert db.touch("k", ttl_ms=0)
    assert db.get("k").expires_at is None

    for ttl_ms in (60_000, 90_000):
        db.put("k", ttl_ms, context=seen, ttl_ms=ttl_ms)
    both = db.get("k")
    assert both.expires_at is not None and len(both.siblings) == 2
    zdynamo_simulation.run(61_000)

    assert db.get("k").value == 90_000
    assert db.get("k").expires_at == both.expires_at


@pytest.mark.slow
def test_a_touch_creates_no_sibling_for_a_write_across_a_partition(zdynamo_simulation: SimulatedCluster) -> None:
    here, there = zdynamo_simulation.client(beside="a"), zdynamo_simulation.client(beside="c")
    here.put("session", "ann", ttl_ms=60_000, w=3)
    zdynamo_simulation.split("a", "bc")

    touched = here.touch("session", ttl_ms=600_000, r=1, w=1)
    there.put("session", "bob", context=there.get("session").context, ttl_ms=60_000)
    zdynamo_simulation.heal()
    zdynamo_simulation.wait_until_ready()

    assert touched
    assert here.get("session", r=3).siblings == ["bob"]
    zdynamo_simulation.run(70_000)
    assert not there.get("session").exists


SMALL = {"partitions": 4, "buckets": {"exact": {"consistency": "linearizable"}}}
STRICT_TYPES = {kind: {"conflict": kind, "pr": 2, "pw": 2} for kind in ("counter", "set", "map")}


@pytest.mark.zdynamo(**SMALL)
@pytest.mark.parametrize("bucket", ["default", "exact"])
def test_writes_keep_a_ttl_and_expire_replaces_it(zdynamo_simulation: SimulatedCluster, bucket: str) -> None:
    db = zdynamo_simulation.client()

    def state():
        found = db.get("k", bucket=bucket)
        return found.value, found.expires_ms

    assert not db.expire("k", 1_000, bucket=bucket)
    db.update("k", lambda _: 1, ttl_ms=60_000, keep_ttl=True, bucket=bucket)
    _, first_ms = state()
    db.update("k", lambda count: count + 1, ttl_ms=90_000, keep_ttl=True, bucket=bucket)
    assert state() == (2, first_ms)
    db.put("k", 3, keep_ttl=True, bucket=bucket)
    assert state() == (3, first_ms)
    assert db.expire("k", 10_000, bucket=bucket) and 0 < state()[1] < first_ms - 40_000
    assert db.expire("k", 0, bucket=bucket) and state() == (3, 0)
    assert db.expire("k", 100, bucket=bucket)
    context = db.get("k", bucket=bucket).context
    zdynamo_simulation.run(200)
    with pytest.raises(errors.ConditionFailed):
        db.put("k", 4, keep_ttl=True, context=context, bucket=bucket)
    assert state() == (None, 0)


@pytest.mark.zdynamo(partitions=4, buckets={"tags": {"conflict": "set", "pr": 2, "w": 1}})
def test_a_smaller_r_does_not_lower_the_pr_of_a_set_bucket(zdynamo_simulation) -> None:
    cluster = zdynamo_simulation
    db = cluster.client(via="a")
    db.set_update("k", add=["tea"], bucket="tags")

    cluster.kill("b")
    cluster.kill("c")

    with pytest.raises(errors.QuorumNotMet):
        db.touch("k", ttl_ms=60_000, r=1, bucket="tags")
    with pytest.raises(errors.QuorumNotMet):
        db.delete("k", r=1, bucket="tags")


@pytest.mark.zdynamo(nodes=5, partitions=4, buckets={"sloppy": {"conflict": "set", "sloppy": True}, **STRICT_TYPES})
@pytest.mark.parametrize("bucket", ["sloppy", "set"])
def test_only_owners_can_report_a_set_absent(zdynamo_simulation, bucket) -> None:
    cluster = zdynamo_simulation
    db = cluster.client()
    db.set_update("k", add=["tea"], bucket=bucket)

    for owner in cluster.owners("k", bucket=bucket):
        cluster.kill(owner)
        cluster.wait_until_down(owner)  # A write that is forwarded to it sooner has an unknown outcome.

    with pytest.raises(errors.QuorumNotMet):
        db.delete("k", bucket=bucket)
    with pytest.raises(errors.QuorumNotMet):
        db.touch("k", ttl_ms=0, bucket=bucket)


@pytest.mark.zdynamo(partitions=4, buckets=STRICT_TYPES)
def test_a_touch_renews_a_whole_counter_set_or_map(zdynamo_simulation) -> None:
    cluster = zdynamo_simulation
    db, other = cluster.client(via="a"), cluster.client(via="c")

    def add(client, name, **options):
        client.counter_add("k", bucket="counter", **options)
        client.set_update("k", add=[name], bucket="set", **options)
        client.map_update("k", {name: 1}, bucket="map", **options)

    add(db, "milk", ttl_ms=1_000, w=3)
    touched = [db.touch("k", ttl_ms=60_000, bucket=kind) for kind in STRICT_TYPES]
    cluster.run(1_600)
    add(other, "tea")

    assert touched == [True] * 3 and not db.touch("absent", ttl_ms=1_000, bucket="set")
    assert [db.get("k", bucket=kind).value for kind in STRICT_TYPES] == [2, ["milk", "tea"], {"milk": 1, "tea": 1}]


@pytest.mark.zdynamo(partitions=4, buckets={"set": {"conflict": "set"}})
def test_additions_drop_expired_members_once_there_are_many(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.set_update("k", add=range(100), ttl_ms=10, bucket="set")
    db.set_update("k", add=["permanent"], bucket="set")
    zdynamo_simulation.run(600)

    db.set_update("k", add=["new"], bucket="set", w=3)

    assert max(len(replica.siblings) for replica in db.explain("k", "set").replicas) == 3


@pytest.mark.zdynamo(partitions=4)
def test_expire_does_not_restore_a_value_that_is_deleted_after_its_read(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.put("k", 1)
    steps = operations.expire(db, "k", 60_000)
    found = db._wait(next(steps))

    zdynamo_simulation.client().delete("k")
    db._wait(steps.send(found))

    assert not db.get("k").exists
