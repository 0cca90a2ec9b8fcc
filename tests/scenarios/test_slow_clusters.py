"""Work completes although each commit, or each round trip, takes longer than its usual timeout."""

import pytest
from support.scenarios import NAMES, cluster, delete, put, request_id, send_request, stored_record

from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Absent, BucketChanged, ChangeBucket, Get
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.checks.register_invariants import all_vote

SLOW_MS = 6_000


def slow_links(simulation):
    simulation.network.delay_ms = SLOW_MS // 2, SLOW_MS // 2


def slow_disks(simulation):
    for disk in simulation.disks.values():
        disk.slow_ms = SLOW_MS, SLOW_MS


slowly = pytest.mark.parametrize("slow_down", [slow_links, slow_disks])


def small_cluster(**limits):
    simulation = cluster(partitions=2, limits=NodeLimits(**limits))
    put(simulation, "a", b"old", b"v", w=3)
    return simulation


def create_locks(simulation):
    request = ChangeBucket(request_id(), "", 10_000, "locks", "create", consistency="linearizable")
    assert isinstance(send_request(simulation, "a", request), BucketChanged)


def completes(simulation, is_done):
    """Return True if the condition, which must be false at first, holds within five minutes."""
    assert not is_done()
    return any(simulation.run(1_000) or is_done() for _ in range(300))


def holds(simulation, *invariants):
    return not any(True for invariant in invariants for _ in invariant(simulation))


@slowly
def test_hints_are_delivered(slow_down):
    simulation = cluster(names=tuple("abcd"), partitions=4, limits=NodeLimits(repair_interval_ms=0))
    simulation.kill("c")
    simulation.run(3_000)
    for number in range(8):
        put(simulation, "a", b"%d" % number, b"v")

    simulation.start("c")
    slow_down(simulation)

    assert completes(simulation, lambda: holds(simulation, cluster_invariants.hints_drained))


@pytest.mark.slow
def test_anti_entropy_repairs_a_missed_write():
    simulation = small_cluster(hint_count_max=0)
    simulation.kill("c")
    simulation.run(3_000)
    put(simulation, "a", b"new", b"v")

    simulation.start("c")
    slow_links(simulation)

    assert completes(simulation, lambda: stored_record(simulation, "c", b"new"))


@pytest.mark.slow
@slowly
def test_a_node_with_a_new_disk_recovers_its_records_and_votes(slow_down):
    simulation = small_cluster()
    create_locks(simulation)
    simulation.kill("c")
    simulation.lose_disk("c")

    simulation.start("c", "a")
    slow_down(simulation)

    assert completes(simulation, lambda: stored_record(simulation, "c", b"old") and holds(simulation, all_vote))


@pytest.mark.slow
@slowly
def test_a_tombstone_is_reaped(slow_down):
    simulation = small_cluster()
    delete(simulation, "a", b"old", w=3)

    slow_down(simulation)

    assert completes(simulation, lambda: not any(stored_record(simulation, name, b"old") for name in NAMES))


@pytest.mark.slow
@slowly
def test_a_join_completes_and_the_former_owners_drop_their_records(slow_down):
    simulation, keys = cluster(partitions=4), [b"%d" % number for number in range(12)]
    for key in keys:
        put(simulation, "a", key, b"v")

    simulation.start("d", "a")
    slow_down(simulation)

    def is_rebalanced():
        copies = [[name for name in "abcd" if stored_record(simulation, name, key)] for key in keys]
        return {len(names) for names in copies} == {3} and any("d" in names for names in copies)

    assert completes(simulation, is_rebalanced)


@slowly
def test_a_term_is_claimed(slow_down):
    """Each claim needs an fsync, during which the voters answer no pings."""
    simulation, responses = small_cluster(), []
    create_locks(simulation)
    slow_down(simulation)

    def read(response=None):
        responses.append(response)
        request = Get(request_id(), "", 60_000, "locks", b"k")
        simulation.at(simulation.time_ms + 500, simulation.request, "a", request, read)

    read()

    assert completes(simulation, lambda: any(isinstance(response, Absent) for response in responses))
