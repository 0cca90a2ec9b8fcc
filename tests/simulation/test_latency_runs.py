"""Latency runs apply every impairment to every kind of call, and detect calls that wait for the impaired node."""

import pytest

from zdynamo.protocol.peer import Ping
from zdynamo.simulation.latency.faults import IMPAIRMENTS
from zdynamo.simulation.latency.run import LatencyRun
from zdynamo.simulation.latency.workload import CALL_KINDS
from zdynamo.simulation.runs import RunPlan, run

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [*range(len(IMPAIRMENTS)), 65])  # In 2 and 65, a term moves between slow disks.
def test_every_kind_of_call_stays_fast_under_each_impairment(seed):
    result = run(RunPlan(seed=seed, kind="latency"))

    assert result.violations == []
    assert [fault.name for fault in result.faults] == [IMPAIRMENTS[seed % len(IMPAIRMENTS)][0]]
    assert result.operations.keys() == {(kind.name, "ok") for kind in CALL_KINDS}


@pytest.mark.parametrize("seed", [19, 21])  # Both sides hold stalled calls; a new client first asks a non-owner.
def test_every_kind_of_call_stays_fast_while_five_nodes_are_split(seed):
    assert run(RunPlan(seed=seed, nodes=5, kind="latency", faults=("long-halves",))).violations == []


def test_calls_that_wait_for_a_paused_proposer_are_violations():
    broken = LatencyRun(RunPlan(seed=1, nodes=3, kind="latency", faults=("long-pause",), seconds=3))
    broken.simulation.at(500, setattr, broken.simulation, "withheld", frozenset({Ping}))

    violations = broken.result().violations

    assert {(each.promise, each.key[0]) for each in violations} == {("latency", "linearizable")}
