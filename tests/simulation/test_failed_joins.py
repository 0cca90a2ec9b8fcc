"""Each failing join rolls back its rebalance, without the help of another fault."""

from functools import partial
from random import Random

import pytest
from support.scenarios import cluster

from zdynamo.simulation.faults import growth
from zdynamo.simulation.faults.members import FAILED_JOINS
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.linearizable.run import LinearizableRun
from zdynamo.simulation.runs import RunPlan


class RunWithFailedJoin(LinearizableRun):
    failed_join_ratio = 1


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "rollbacks"), [("join", 0), *((name, 1) for name in FAILED_JOINS)])
def test_only_a_failing_join_counts_as_a_rollback(fault, rollbacks):
    run = RunWithFailedJoin(RunPlan(seed=1, nodes=3, faults=(fault,), seconds=12, kind="linearizable"))

    result = run.result()

    assert result.violations == []
    assert result.coverage["rebalances rolled back"] == rollbacks


def test_an_abandoned_join_kills_no_node_after_its_end():
    simulation = cluster(names=("a",), partitions=2)
    faults = FaultSchedule(simulation, Random(1), {}, losses=1)
    for name in "bc":
        simulation.start(name, "a")
    _, end = faults.inject("abandoned-join", partial(growth._abandon_join, names=["b", "c"]))
    simulation.run_until(lambda: len(simulation.newest_view.layout.members) > 1, 10_000)
    simulation.run(growth.CATCH_UP_MS // 2)

    end()
    simulation.run(growth.CATCH_UP_MS)

    assert sorted(simulation.nodes) == ["a", "b", "c"]
