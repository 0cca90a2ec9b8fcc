"""Under `interval`, the survivors of a power cut wait a minute for an owner that stays down, and then serve."""

import re
from contextlib import closing

import pytest
from support.scenarios import accept_loss, request_id, send_request

from zdynamo.admin.safety import find_violations
from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.admin.transfers import remarks_on
from zdynamo.core.transfer import missing_owners
from zdynamo.errors import QuorumNotMet
from zdynamo.protocol.background import CompareRecords, PartitionPage
from zdynamo.protocol.client import DescribeNode
from zdynamo.testkit import simulate

WAIT_MS = 4_000
DETECTED_MS = 3_000


@pytest.fixture
def short_wait(monkeypatch):
    monkeypatch.setattr(missing_owners, "WAIT_MS", WAIT_MS)


@pytest.fixture
def cluster():
    with closing(simulate(partitions=2, durability="interval")) as cluster:
        yield cluster


def cut_power(cluster, bucket="default"):
    """Stop all nodes. Only `c` keeps the acknowledged write that changed `late` from "old" to "new"."""
    client = cluster.client(via="c")
    client.put_many(dict.fromkeys(("kept", "deleted", "late"), "old"), bucket=bucket, w=3)
    for disk in cluster.simulation.disks.values():
        disk.store.sync()
    client.put("late", "new", bucket=bucket, w=3)
    cluster.kill("c")
    for name in "ab":
        cluster.cut_power(name)


def start_survivors(cluster):
    for name in "ab":
        cluster.start(name)
    cluster.wait_until_down("c")
    return cluster.client(via="a", deadline_ms=300)


def recovering(cluster):
    nodes = cluster.simulation.nodes
    return "".join(name for name in sorted(nodes) if nodes[name].node.replica.partitions.recovering)


def awaited(cluster, name):
    return "; ".join(remarks_on(send_request(cluster.simulation, name, DescribeNode(request_id(), "")), "copy")[1:])


def assert_serves_every_call(client):
    assert not client.get("absent")
    client.put("temporary", 1, ttl_ms=60_000)
    assert client.update("temporary", lambda count: count + 1) == 2
    assert client.touch("temporary", ttl_ms=120_000)
    assert list(client.keys(prefix="temp")) == [b"temporary"]
    assert client.delete("temporary")


@pytest.mark.slow
def test_the_wait_lasts_a_minute_and_the_status_counts_it_down(cluster):
    cut_power(cluster)
    client = start_survivors(cluster)

    cluster.run(55_000)

    assert re.fullmatch(r"waiting for c for another [345] s", awaited(cluster, "a"))
    with pytest.raises(QuorumNotMet):
        client.get("absent")

    cluster.run(5_000)

    assert_serves_every_call(client)


def test_the_last_writes_return_with_the_owner_and_deleted_keys_do_not(cluster, short_wait):
    cut_power(cluster)
    client = start_survivors(cluster)
    cluster.run(WAIT_MS)
    assert (recovering(cluster), client.get("late").value) == ("", "old")
    assert client.delete("deleted")

    cluster.start("c")
    cluster.run(DETECTED_MS)

    assert [client.get(key, r=3).value for key in ("kept", "deleted", "late")] == ["old", None, "new"]


@pytest.mark.slow
@pytest.mark.parametrize(("conflict", "expected"), [("lww", None), ("siblings", "new")])
def test_a_delete_removes_the_survivors_value_but_a_missed_write_only_under_lww(
    cluster, short_wait, conflict, expected
):
    """No survivor knows the dot of that write, so a causal delete cannot supersede it (docs/durability.md)."""
    cluster.client().create_bucket("data", conflict=conflict)
    cut_power(cluster, bucket="data")
    client = start_survivors(cluster)
    cluster.run(WAIT_MS)
    assert client.delete("late", bucket="data")

    cluster.start("c")
    cluster.run(DETECTED_MS)

    assert client.get("late", bucket="data", r=3).value == expected


@pytest.mark.slow
def test_a_rolling_restart_waits_until_the_missing_owner_has_returned(cluster, short_wait):
    def can_stop_a():
        nodes = {
            name: send_request(cluster.simulation, name, DescribeNode(request_id(), ""))
            for name in cluster.simulation.nodes
        }
        snapshot = ClusterSnapshot(client.topology(), {each.id: each for each in nodes.values()}, {})
        return not find_violations("stop", {nodes["a"].id}, snapshot)

    cut_power(cluster)
    client = start_survivors(cluster)
    assert not can_stop_a()
    cluster.run(WAIT_MS)
    assert not can_stop_a()

    cluster.start("c")
    cluster.run(DETECTED_MS)

    assert can_stop_a()


@pytest.mark.slow
def test_the_last_writes_also_return_after_their_partitions_have_moved(cluster, short_wait):
    cut_power(cluster)
    client = start_survivors(cluster)
    for name in "xyz":
        cluster.join(name)
    cluster.run(WAIT_MS + 10_000)
    assert (recovering(cluster), cluster.simulation.newest_layout.step) == ("", "rest")
    assert client.delete("deleted")
    cluster.run(30_000)  # Reaping is attempted.

    cluster.start("c")
    cluster.run(10_000)
    cluster.kill("c")

    assert [client.get(key).value for key in ("kept", "deleted", "late")] == ["old", None, "new"]


@pytest.mark.slow
@pytest.mark.parametrize("w", [1, 2])
def test_one_reset_beside_a_dead_node_ends_in_the_same_way(cluster, short_wait, w):
    cluster.client().create_bucket("cache", w=w)
    cluster.kill("c")
    cluster.cut_power("b")

    cluster.start("b")
    cluster.run(DETECTED_MS + WAIT_MS)

    assert_serves_every_call(cluster.client())


@pytest.fixture
def strict(cluster, short_wait):
    """Return a client of two survivors whose wait has ended, and which lack the last write of a strict bucket."""
    cluster.client().create_bucket("strict", pr=2, pw=2)
    cut_power(cluster, bucket="strict")
    client = start_survivors(cluster)
    cluster.run(WAIT_MS)
    return client


def test_a_bucket_with_pr_fails_instead_of_being_stale_while_the_others_are_served(cluster, strict):
    assert_serves_every_call(strict)
    with pytest.raises(QuorumNotMet):
        strict.get("late", bucket="strict")
    with pytest.raises(QuorumNotMet):
        list(strict.keys(bucket="strict"))
    assert awaited(cluster, "a") == "waiting for c; buckets with pr (strict) wait until all owners are up or replaced"


@pytest.mark.slow
def test_a_bucket_with_pr_is_fresh_when_the_owner_returns(cluster, strict):
    cluster.start("c")

    assert cluster.client().get("late", bucket="strict").value == "new"


@pytest.mark.slow
def test_replacing_the_owner_ends_the_wait_of_a_bucket_with_pr(cluster, strict):
    cluster.replace("c", by="d")
    cluster.wait_until_ready()

    assert strict.get("kept", bucket="strict").value == "old"


@pytest.mark.slow
def test_clearing_pr_briefly_ends_the_wait_and_loses_nothing(cluster, strict):
    cluster.client().set_bucket("strict", pr=0)
    cluster.run_until(lambda: not recovering(cluster), 2_000)
    cluster.client().set_bucket("strict", pr=2)
    assert strict.get("kept", bucket="strict").value == "old"

    cluster.start("c")
    cluster.run(10_000)

    assert strict.get("late", bucket="strict").value == "new"


@pytest.mark.parametrize("fault", ["lost", "old", pytest.param("damaged", marks=pytest.mark.slow)])
def test_the_wait_does_not_end_if_a_survivor_may_lack_fsynced_writes(cluster, short_wait, fault):
    disks = cluster.simulation.disks
    old = disks["b"].copy()
    cut_power(cluster)
    if fault == "old":
        disks["b"] = old
    if fault == "damaged":
        disks["b"].store.salvage(b"", b"\x7f")

    cluster.start("a")
    cluster.start("b", empty=fault == "lost")
    cluster.run(2 * DETECTED_MS + WAIT_MS)

    assert (recovering(cluster), awaited(cluster, "a")) == ("ab", "waiting for c")
    with pytest.raises(QuorumNotMet):
        cluster.client(deadline_ms=300).get("absent")


@pytest.mark.slow
def test_an_owner_that_restarts_late_in_a_long_recovery_gets_a_new_wait(cluster, short_wait):
    cut_power(cluster)
    cluster.simulation.frame_filters.append(
        lambda sender, messages: 3_600_000 * (sender == "c" and PartitionPage in map(type, messages))
    )
    start_survivors(cluster)
    cluster.start("c")
    cluster.run(5 * WAIT_MS)

    cluster.stop("c")
    cluster.run(WAIT_MS - 100)

    assert recovering(cluster) == "ab"


@pytest.mark.slow
def test_another_node_that_keeps_failing_does_not_prolong_the_wait(short_wait):
    with closing(simulate(nodes=5, partitions=4, durability="interval")) as cluster:
        cluster.kill("c")
        cluster.cut_power("b")
        cluster.start("b")
        cluster.run(DETECTED_MS)
        assert recovering(cluster) == "b"

        for _ in range(3):
            cluster.stop("e")
            cluster.wait_until_down("e")
            cluster.start("e")
            cluster.run(WAIT_MS // 3)

        assert recovering(cluster) == ""


def test_survivors_that_are_still_sharing_after_a_loss_stop_waiting_too(short_wait, cluster):
    cluster.client().put("kept", "old", w=3)
    cluster.simulation.withheld = frozenset({CompareRecords})  # No push completes.
    for name in "ab":
        cluster.kill(name)
    for name in "ab":
        cluster.start(name, empty=True)
    cluster.run(3_000)
    states = [cluster.simulation.nodes[name].node.replica.partitions[0] for name in "bc"]
    assert all(each.is_settled for each in states) and any(each.is_unshared for each in states)
    accept_loss(cluster.simulation)

    for name in "abc":
        cluster.cut_power(name)
    for name in "bc":
        cluster.start(name)
    cluster.run(2 * DETECTED_MS + WAIT_MS)

    assert [cluster.client(via=name).get(key).exists for name in "bc" for key in ("kept", "absent")] == [
        True,
        False,
    ] * 2
