"""Layout votes complete although each of their messages takes seconds."""

import pytest
from support.scenarios import all_own, cluster, request_id

from zdynamo.protocol.client import BucketChanged, ChangeBucket
from zdynamo.protocol.layouts import LayoutAccept, PaxosMessage
from zdynamo.testkit import simulate

DELAY_MS = 3_000


def slow_cluster():
    simulation = cluster()
    simulation.tick_ms = 500
    simulation.frame_filters.append(
        lambda sender, messages: DELAY_MS * any(isinstance(each, PaxosMessage) for each in messages)
    )
    return simulation


@pytest.mark.parametrize("proposers", ["a", pytest.param("abc", marks=pytest.mark.slow)])
def test_bucket_changes_complete(proposers):
    simulation, responses = slow_cluster(), []

    for name in proposers:
        request = ChangeBucket(request_id(), "", 60_000, name, "create", conflict="lww")
        simulation.request(name, request, responses.append)
    simulation.run_until(lambda: len(responses) == len(proposers), 61_000)

    assert {type(response) for response in responses} == {BucketChanged}


@pytest.mark.slow
def test_a_join_completes_although_other_owners_try_to_take_over():
    simulation = slow_cluster()

    simulation.start("d", "a")
    simulation.run_until(lambda: simulation.all_see("abcd") and all_own(simulation), 120_000)

    assert simulation.nodes["d"].view.layout.step == "rest"


def test_a_voter_that_lost_its_disk_recalls_its_votes():
    simulation = slow_cluster()
    simulation.kill("c")
    simulation.lose_disk("c")

    simulation.start("c", "a")
    simulation.run_until(lambda: simulation.disks["c"].kept.vote.recalled > 0, 20_000)

    assert simulation.messages[LayoutAccept] == 0


@pytest.mark.slow
def test_partitions_move_to_a_node_whose_fsyncs_take_seconds():
    sim = simulate(nodes=4, partitions=8)
    sim.client().put_many(dict.fromkeys(map(str, range(20)), "value"))
    sim.simulation.disks["c"].sync_ms = 2_000
    sim.simulation.tick_ms = 500
    sim.run(5_000)

    sim.leave("b")
    sim.run_until(lambda: len(sim.simulation.nodes["a"].view.layout.voters) == 3, at_most_ms=120_000)

    assert {name for key in range(20) for name in sim.owners(str(key))} == set("acd")


@pytest.mark.slow
@pytest.mark.parametrize("sync_ms", [1_000, 2_000])
def test_a_slow_receiver_keeps_its_transfers_if_writes_need_all_owners(sync_ms):
    sim = simulate(nodes=3, partitions=8, w=3)
    sim.client().put_many(dict.fromkeys(map(str, range(60)), "v" * 1_000))
    sim.join("d")
    sim.simulation.disks["d"].sync_ms = sync_ms

    sim.run_until(lambda: len(sim.simulation.nodes["a"].view.layout.voters) == 4, at_most_ms=200_000)

    steps = [event.fields["step"] for _, _, event in sim.simulation.notes if event.name == "layout.decided"]
    assert steps.count("taking") == 1
