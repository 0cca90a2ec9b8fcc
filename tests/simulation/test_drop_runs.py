"""Runs with drops pass, and their checks have something to verify."""

from collections import Counter

import pytest

from zdynamo.simulation.drops.workload import TYPES
from zdynamo.simulation.runs import RunPlan, run


@pytest.mark.slow
def test_runs_pass_and_drop_every_type_of_bucket_under_faults() -> None:
    wanted = {
        "drops completed during a fault", "kept writes verified", "kept writes verified, sloppy",
        "stale partitions quarantined", "versions compared", "ranges, keys returned", "ranges, keys omitted",
        *(f"drop {kind}" for kind in TYPES),
    }  # fmt: skip
    reached = Counter[str]()

    for seed in range(1, 40):  # About ten are enough.
        result = run(RunPlan(seed=seed, kind="drops"))
        assert result.violations == []
        reached += result.coverage + Counter(kind for kind, _ in result.operations)
        if wanted <= reached.keys():
            break

    assert wanted <= reached.keys()
