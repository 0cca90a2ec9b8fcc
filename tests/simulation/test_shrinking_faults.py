"""Faults never shrink a cluster below N nodes, where W would be capped, or discard a node that it still needs."""

from random import Random

import pytest

from zdynamo.simulation.faults.kinds import KINDS
from zdynamo.simulation.faults.schedule import FaultSchedule, FaultSkipped
from zdynamo.testkit import simulate


def test_no_node_leaves_while_the_only_spare_node_awaits_its_removal():
    faults = FaultSchedule(simulate(nodes=4, partitions=2).simulation, Random(0), KINDS, losses=2, lanes=2)
    KINDS["remove"](faults)

    with pytest.raises(FaultSkipped):
        KINDS["leave"](faults)


def test_a_leaving_node_keeps_its_disk_although_a_second_cluster_does_not_list_it():
    simulation = simulate(nodes=4, partitions=2).simulation
    faults = FaultSchedule(simulation, Random(0), KINDS, losses=1)
    emptied, leaving, *_ = names = sorted(simulation.nodes)
    faults.leaving.add(leaving)
    for name in names:
        faults.kill(name)
    simulation.disks[emptied] = simulation.make_disk(emptied)
    faults.up(emptied, first=True)
    simulation.run(10_000)
    assert [len(view.members) for view in simulation.views] == [1]

    faults.up(leaving)

    assert leaving in simulation.nodes


def test_a_machine_that_has_left_and_joined_again_keeps_its_new_disk():
    simulation = simulate(nodes=4, partitions=2).simulation
    faults = FaultSchedule(simulation, Random(0), KINDS, losses=1)
    names = sorted(simulation.nodes)
    name = KINDS["leave"](faults).what
    simulation.run_until(lambda: name not in simulation.disks)
    simulation.start(name, *simulation.nodes)
    simulation.run_until(lambda: simulation.all_see(names))
    faults.kill(name)

    faults.up(name)

    assert name in simulation.nodes
