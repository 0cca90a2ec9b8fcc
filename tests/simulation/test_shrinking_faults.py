"""Faults never shrink a cluster below N nodes, where W would be capped."""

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
