"""Check all invariants on clusters of 3 to 9 nodes with two concurrent faults. `.ci/run` runs more seeds."""

import pytest

from zdynamo.simulation.runs import RunPlan, run


@pytest.mark.parametrize("seed", range(12))
def test_all_invariants_hold_under_random_faults(seed: int) -> None:
    assert run(RunPlan(seed=seed)).violations == []
