"""Check all invariants on clusters of 3 to 9 nodes with two concurrent faults. `.ci/run` runs more seeds."""

import pytest
from support.selection import split

from zdynamo.simulation.runs import RunPlan, run


@pytest.mark.slow
@pytest.mark.parametrize("seed", split(range(12), every_change=range(3)))
def test_all_invariants_hold_under_random_faults(seed: int) -> None:
    assert run(RunPlan(seed=seed)).violations == []
