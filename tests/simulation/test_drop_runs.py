"""Runs with drops pass, and their checks have something to verify."""

from collections import Counter

import pytest

from zdynamo.simulation.drops.workload import TYPES
from zdynamo.simulation.runs import RunPlan, run


@pytest.mark.slow
def test_runs_pass_and_drop_every_type_of_bucket_under_faults() -> None:
    results = [run(RunPlan(seed=seed, kind="drops")) for seed in range(1, 9)]

    assert [result.violations for result in results] == [[]] * len(results)
    assert {kind for result in results for kind, _ in result.operations} >= {f"drop {kind}" for kind in TYPES}
    reached = sum((result.coverage for result in results), Counter[str]())
    assert reached.keys() >= {
        "drops completed during a fault", "kept writes verified", "kept writes verified, sloppy",
        "stale partitions quarantined", "versions compared", "ranges, keys returned", "ranges, keys omitted",
    }  # fmt: skip
