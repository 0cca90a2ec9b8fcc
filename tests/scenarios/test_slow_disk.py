"""A slow disk delays only its own acknowledgements, and a power cut loses at most one flush interval of them."""

import pytest
from support.scenarios import BUCKET, cluster, delete, get, put, request_id, send_request, stored_values, values

from zdynamo.core.durability.schedule import HUNG_MS
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import (
    DescribeNode,
    Done,
    Found,
    Get,
    NodeDescription,
    OutcomeUnknown,
    Overloaded,
    Put,
    QuorumNotMet,
)
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.simulation.checks.register_invariants import all_vote
from zdynamo.simulation.simulator import Simulation

FOREVER_MS = 10**9


def small_cluster(names="abc", **limits):
    simulation = cluster(names=tuple(names), partitions=2, limits=NodeLimits(repair_interval_ms=0, **limits))
    simulation.run(1_000)
    return simulation


def hang(simulation, names):
    for name in names:
        simulation.disks[name].sync_ms = FOREVER_MS
    put(simulation, "a", b"old", b"v", w=3)
    simulation.run(1_100)


def new_put(key, **fields):
    return Put(request_id(), "", 2_000, BUCKET, key, b"v", "", **fields)


def status(simulation):
    return send_request(simulation, "a", DescribeNode(request_id(), ""))


@pytest.mark.parametrize(
    ("names", "via", "batch", "condition"),
    [("a", "a", 1, ""), ("abc", "b", 1, ""), ("abc", "b", 4, ""), ("abc", "a", 4, "absent")],
    ids=["alone", "replica", "replica of a batch", "coordinator"],
)
def test_a_power_cut_loses_at_most_one_second_of_acknowledged_writes(names, via, batch, condition):
    simulation = small_cluster(names)
    simulation.disks["a"].sync_ms = 1_500
    sent, responses = {}, []

    for step in range(22):
        puts = [new_put(b"%d %d" % (step, n), w=3, condition=condition) for n in range(batch)]
        sent |= {each.request: (each.key, simulation.time_ms) for each in puts}
        simulation.request_all(via, puts, responses.append)
        simulation.run(150)
    simulation.cut_power("a")

    acknowledged = [sent[each.request] for each in responses if isinstance(each, Done)]
    lost_at_ms = [at_ms for key, at_ms in acknowledged if not stored_values(simulation, "a", key)]
    assert 800 < max(lost_at_ms) - min(lost_at_ms) <= 1_000


@pytest.mark.parametrize("hung_ms", [0, HUNG_MS], ids=["behind", "hung"])
@pytest.mark.parametrize("via", "ab")
def test_no_read_and_no_quorum_write_waits_for_one_disk(via, hung_ms):
    simulation = small_cluster()
    hang(simulation, "a")
    simulation.run(hung_ms)
    responses = []

    gets = [Get(request_id(), "", 2_000, BUCKET, b"old", r=3) for _ in range(3)]
    simulation.request_all(via, [*gets, new_put(b"new")], responses.append)
    simulation.run(30)

    assert sorted(map(type, responses), key=str) == [Done, Found, Found, Found]


def test_if_all_disks_are_behind_a_write_waits_and_is_coordinated_once():
    simulation = small_cluster()
    hang(simulation, "abc")
    responses = []

    simulation.request("a", new_put(b"new"), responses.append)
    simulation.run(1_000)
    assert responses == []
    assert values(get(simulation, "a", b"old", r=3)) == {b"v"}
    for disk in simulation.disks.values():
        disk.sync_ms = 0
    simulation.run(500)

    assert list(map(type, responses)) == [Done]
    assert sum(each.node.counters["puts"] for each in simulation.nodes.values()) == 2, "one for each key"


def test_a_hung_disk_stores_no_more_records_and_receives_them_later():
    simulation = small_cluster()
    hang(simulation, "a")
    simulation.run(HUNG_MS)

    put(simulation, "b", b"new", b"v")
    get(simulation, "a", b"new", r=3)
    simulation.run(100)

    assert stored_values(simulation, "a", b"new") == set()
    simulation.disks["a"].sync_ms = 0
    simulation.run_until(lambda: stored_values(simulation, "a", b"new"))


def test_a_sole_node_with_a_hung_disk_sheds_writes_and_names_the_cause():
    simulation = small_cluster("a")
    hang(simulation, "a")
    simulation.run(HUNG_MS)

    assert isinstance(send_request(simulation, "a", new_put(b"new")), Overloaded)
    assert "slow disk: an fsync has been running for 5 s" in status(simulation).notices


def test_reaping_waits_for_a_slow_disk_without_delaying_reads():
    simulation = small_cluster(reap_interval_ms=500)
    put(simulation, "a", b"k", b"v", w=3)
    delete(simulation, "a", b"k", w=3)
    simulation.disks["a"].sync_ms = 800
    counters = simulation.nodes["a"].node.counters

    for _ in range(100):
        began_ms = simulation.time_ms
        get(simulation, "a", b"absent", r=3)
        assert simulation.time_ms - began_ms < 30
        simulation.run(300)
        if counters["tombstones.reaped"]:
            break

    assert counters["tombstones.reaped"] == 1


def test_a_put_does_not_wait_for_the_reaping_round_of_its_coordinator():
    simulation = small_cluster(reap_interval_ms=500)
    simulation.disks["a"].sync_ms = 80
    syncs = simulation.disks["a"].store.syncs
    put(simulation, "a", b"k", b"v", w=3)
    simulation.run(600)
    delete(simulation, "a", b"k", w=3)
    while syncs.required <= syncs.finished:
        simulation.run(1)
    responses = []

    simulation.request("a", new_put(b"new"), responses.append)
    simulation.run(30)

    assert syncs.required > syncs.finished
    assert [type(response) for response in responses] == [Done]


def test_status_names_a_slow_disk_until_it_recovers():
    simulation = small_cluster("a")
    notices = []

    for sync_ms in (400, 400, 400, 0, 0, 0):
        simulation.disks["a"].sync_ms = sync_ms
        put(simulation, "a", b"k", b"v")
        simulation.run(1_000)
        notices.append("slow disk: fsync takes 400 ms" in status(simulation).notices)

    assert notices == [False, False, True, True, True, False]
    assert status(simulation).statistics.syncs.sum_us == 1_200_000


@pytest.mark.parametrize(("names", "w", "batch"), [("c", 3, 1), ("bc", 2, 1), ("bc", 2, 4), ("bc", 3, 1)])
def test_a_write_waits_for_the_saturated_replicas_that_its_quorum_needs(names, w, batch):
    simulation = small_cluster()
    hang(simulation, names)
    simulation.run(HUNG_MS)
    responses = []

    simulation.request_all("a", [new_put(b"%d" % number, w=w) for number in range(batch)], responses.append)
    simulation.run(700)
    for name in names:
        simulation.disks[name].sync_ms = 0
    simulation.run(1_300)

    assert simulation.nodes["c"].node.counters["replica.refused"]
    assert [type(response) for response in responses] == [Done] * batch


def test_a_write_to_saturated_replicas_ends_at_its_deadline():
    simulation = small_cluster()
    hang(simulation, "bc")
    simulation.run(HUNG_MS)
    responses = []

    simulation.request("a", new_put(b"new"), responses.append)
    simulation.run(2_100)

    assert [type(response) for response in responses] == [OutcomeUnknown]
    assert simulation.nodes["c"].node.counters["replica.refused"] <= 12


@pytest.mark.slow
def test_many_owners_with_slow_disks_do_not_compete_for_each_layout():
    simulation = cluster(names=tuple("abcdefghijkl"), partitions=16)
    sync_ms = 4_000
    for disk in simulation.disks.values():
        disk.sync_ms = sync_ms
    node = simulation.nodes["a"]
    first = node.view.layout.number

    simulation.start("z", "a")
    simulation.run(60 * sync_ms)

    assert node.view.layout.number >= first + 3


def linearizable_cluster(names):
    """Return a cluster with one partition, and its owners in order. The first one holds the term."""
    simulation = Simulation(1, n=len(names), partitions=1, min_members=len(names))
    simulation.buckets = (ClusterBucket(Bucket("exact"), "linearizable", state="creating"),)
    simulation.start("a")
    for name in names[1:]:
        simulation.start(name, "a")
    simulation.run_until(
        lambda: all(node.view and node.view.layout.has_linearizable("active") for node in simulation.nodes.values())
    )
    simulation.run_until(lambda: not any(all_vote(simulation)))
    simulation.run(200)  # An owner forwards nothing to a peer until their handshake is complete.
    node = simulation.nodes["a"]
    owners = [node.members[owner] for owner in node.node.placement.readers[0]]
    assert type(send_request(simulation, owners[0], exact_put(simulation))) is Done
    return simulation, owners


def exact_put(simulation):
    return Put(request_id(), "", 2_000, "exact", request_id(), b"v", "", issued_ms=simulation.now("a").wall_ms)


@pytest.mark.parametrize("sync_ms", [400, FOREVER_MS])
def test_another_owner_takes_over_from_a_proposer_with_a_slow_disk(sync_ms):
    simulation, (first, second, _) = linearizable_cluster("abc")
    simulation.disks[first].sync_ms = sync_ms
    responses = []

    simulation.request(second, exact_put(simulation), responses.append)
    simulation.run(150)

    assert list(map(type, responses)) == [Done]


def test_no_owner_takes_over_if_its_own_disk_is_as_slow():
    simulation, (first, second, _) = linearizable_cluster("abc")
    for name in (first, second):
        simulation.disks[name].sync_ms = 80
    responses = []

    for _ in range(8):
        simulation.request(second, exact_put(simulation), responses.append)
        simulation.run(50)
    simulation.run(200)

    assert list(map(type, responses)) == [Done] * 8
    assert simulation.nodes[second].node.counters["linearizable.claims"] == 0


def test_a_sole_owner_with_a_hung_disk_proposes_nothing():
    simulation, _ = linearizable_cluster("a")
    simulation.disks["a"].sync_ms = FOREVER_MS
    simulation.request("a", exact_put(simulation), lambda _: None)
    simulation.run(HUNG_MS + 100)

    assert type(send_request(simulation, "a", exact_put(simulation))) is QuorumNotMet


def test_a_node_whose_write_waits_for_a_hung_disk_ignores_health_checks_until_it_recovers():
    simulation, _ = linearizable_cluster("a")
    simulation.disks["a"].sync_ms = FOREVER_MS
    simulation.request("a", exact_put(simulation), lambda _: None)
    simulation.run(HUNG_MS + 100)
    responses = []

    simulation.request("a", DescribeNode(request_id(), ""), responses.append)
    simulation.run(1_000)
    assert responses == []
    simulation.disks["a"].sync_ms = 0
    simulation.run(200)

    assert list(map(type, responses)) == [NodeDescription]
