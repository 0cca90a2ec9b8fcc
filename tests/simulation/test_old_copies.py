"""Runs start copies of every age, revert recent snapshots and erase sole owners, and their checks notice the damage."""

from functools import partial
from random import Random

import pytest

from zdynamo.core.events import LogEvent
from zdynamo.protocol.background import PartitionPage
from zdynamo.simulation.faults.copies import BEFORE_JOIN, ISOLATED_COPY, isolated_copy, keep_copies
from zdynamo.simulation.faults.growth import ALONE_MS, grow
from zdynamo.simulation.faults.kinds import KINDS
from zdynamo.simulation.faults.schedule import FaultSchedule, FaultSkipped
from zdynamo.simulation.runs import RandomRun, RunPlan
from zdynamo.testkit import simulate


def schedule(sim, seed=0):
    return FaultSchedule(sim.simulation, Random(seed), {}, losses=1)


def with_copy_before_the_first_join(seed):
    sim = simulate(nodes=1, n=3, partitions=2)
    faults = schedule(sim, seed)
    faults.copies_of("a").append((0, sim.simulation.disks["a"].copy(snapshot=True)))
    for name in "bc":
        sim.join(name, via="a")
    sim.run(2_000)
    sim.wait_until_ready()
    return sim, faults


@pytest.mark.slow
def test_a_lone_copy_serves_deletes_and_recovers_whatever_its_layout_number():
    leads = set()
    for seed in range(4):
        sim, faults = with_copy_before_the_first_join(seed)
        _, end = faults.inject(ISOLATED_COPY, partial(isolated_copy, is_idle=True))
        copy = sim.simulation.nodes["a"]
        sim.run(4_000)
        assert not sim.simulation.network.connects("a", "b")
        leads.add(copy.view.layout.number >= sim.simulation.nodes["b"].view.layout.number)

        end()
        sim.run(3_000)
        sim.wait_until_ready()

        assert faults.coverage[f"isolated copies made {BEFORE_JOIN}"] and faults.coverage["deletes on isolated copies"]
        assert sim.simulation.ended == []
        assert copy.view.layout == sim.simulation.nodes["b"].view.layout
    assert leads == {False, True}


def test_a_copy_that_would_serve_the_workload_alone_is_not_isolated():
    _, faults = with_copy_before_the_first_join(0)

    with pytest.raises(FaultSkipped):
        isolated_copy(faults)


def test_nodes_are_copied_during_a_removal():
    sim = simulate(nodes=4, n=2, partitions=4)
    faults = schedule(sim)
    sim.simulation.withheld = frozenset({PartitionPage})
    sim.kill("d")
    sim.remove("d")
    sim.run(2_000)

    keep_copies(faults, Random(0), until_ms=0, seen=set())
    sim.simulation.withheld = frozenset()
    sim.run(2_000)
    sim.simulation.lose_disk("d")

    assert isolated_copy(faults).what.endswith("during a removal")


@pytest.mark.parametrize("has_written", [True, False])
def test_a_snapshot_is_restored_whatever_its_peers_have_heard(has_written):
    sim = simulate(partitions=2)
    sim.run(3_000)
    faults = schedule(sim, seed=0)
    processes = set(sim.simulation.nodes.values())
    fault = KINDS["snapshot"](faults)
    assert set(sim.simulation.nodes.values()) == processes

    if has_written:
        sim.client().put("cart", 1)
    sim.run(fault.for_ms)

    assert faults.coverage["snapshots since the last start"] == 1
    assert any(event.name == "member.old_copy" for _, _, event in sim.simulation.notes) == has_written


def test_a_sole_owner_loses_its_disk_after_it_has_rolled_its_join_back():
    sim = simulate(nodes=1, n=3, partitions=2, buckets={"stock": {"consistency": "linearizable"}})
    faults = schedule(sim)
    disk = sim.simulation.disks["a"]

    grow(faults, ["b", "c"], Random(1), may_erase=True)
    sim.run(ALONE_MS + 1)

    assert faults.coverage["sole owners erased"] == 1 and sim.simulation.disks["a"] is not disk
    assert disk.kept.layout.step == "rest" and sim.simulation.disks["b"].kept.layout.step == "taking"


def test_an_intact_node_that_takes_itself_for_an_old_copy_is_reported():
    run = RandomRun(RunPlan(seed=3, nodes=3, faults=()))

    run.simulation.note("a", LogEvent("member.old_copy", {}))

    assert [each.promise for each in run._false_detections()] == ["intact-is-trusted"]
