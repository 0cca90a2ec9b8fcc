"""Copying to a node whose peers are 80 and 150 ms away is not bound by round trips."""

import pytest
from support.scenarios import BUCKET, cluster, request_id, send_request

from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.background import FetchPartition
from zdynamo.protocol.client import ChangeBucket, Done, Put
from zdynamo.protocol.linearizable import FetchRegisters
from zdynamo.simulation.network import between


def stop_distant_node(simulation):
    simulation.stop("c")
    simulation.run_until(lambda: simulation.all_see("c", "down"))
    for peer, one_way_ms in (("a", 40), ("b", 75)):
        simulation.network.slow |= dict.fromkeys(between("c", peer), (one_way_ms, one_way_ms + 4))


def fill(simulation, count):
    answers = []
    puts = [Put(request_id(), "", 10_000, BUCKET, b"%d" % number, b"value", "") for number in range(count)]
    for at in range(0, count, 500):
        simulation.request_all("a", puts[at : at + 500], answers.append)
        simulation.run(100)
    assert [type(answer) for answer in answers] == [Done] * count


@pytest.mark.parametrize(("partitions", "ms_max"), [(32, 2_500), pytest.param(256, 6_000, marks=pytest.mark.slow)])
def test_a_lost_disk_is_refilled_many_partitions_at_a_time(partitions, ms_max):
    """One partition at a time would take 230 ms each."""
    simulation = cluster(partitions=partitions)
    fill(simulation, partitions)
    stop_distant_node(simulation)
    simulation.lose_disk("c")

    replica = simulation.start("c", "a").node.replica
    simulation.run_until(lambda: bool(replica.partitions.recovering))
    simulation.run_until(lambda: not replica.partitions.recovering, ms_max)

    assert replica.keys == partitions
    assert simulation.messages[FetchPartition] == 2 * partitions


@pytest.mark.slow
def test_registers_are_copied_from_the_nearest_owner_first_and_many_partitions_at_a_time():
    simulation = cluster(partitions=256)
    send_request(simulation, "a", ChangeBucket(request_id(), "", 10_000, "locks", "create", "linearizable"))
    stop_distant_node(simulation)
    simulation.network.slow |= dict.fromkeys(between("c", "a"), (150, 150))
    simulation.lose_disk("c")
    sources = []
    simulation.on_send = lambda _, target, message: type(message) is FetchRegisters and sources.append(target)

    node = simulation.start("c", "a").node
    simulation.run_until(lambda: bool(sources))
    simulation.run_until(lambda: not node.replica.votes.incomplete(node.placement), 10_000)  # 15 s with a window of 8.

    assert sources[0] == "b"


@pytest.mark.slow
def test_hints_are_delivered_a_thousand_at_a_time():
    simulation = cluster(limits=NodeLimits(repair_interval_ms=0))
    stop_distant_node(simulation)
    fill(simulation, 4_000)

    replica = simulation.start("c", "a").node.replica
    simulation.run_until(lambda: replica.keys > 0)

    simulation.run_until(lambda: replica.keys == 4_000, 1_000)  # A window of 64 would take 4 s.
