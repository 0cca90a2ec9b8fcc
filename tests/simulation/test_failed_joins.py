"""Each failing join rolls back its rebalance, without the help of another fault."""

import pytest

from zdynamo.simulation.faults.members import FAILED_JOINS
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
