"""Every kind of run supports the cluster sizes that `zdynamo simulate` accepts. `.ci/run` completes such runs."""

import pytest

from zdynamo.cli.commands.simulate import NODES_MAX, NODES_MIN
from zdynamo.simulation.runs import RUNS, RunPlan


@pytest.mark.parametrize("kind", RUNS)
def test_a_run_has_a_partition_replica_for_each_node(kind):
    for nodes in range(NODES_MIN, NODES_MAX + 1):
        for seed in range(3):
            simulation = RUNS[kind](RunPlan(seed=seed, nodes=nodes, kind=kind), None).simulation

            assert simulation.n <= nodes <= simulation.partitions * simulation.n
