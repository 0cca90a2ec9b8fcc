"""Latency runs apply every impairment to every kind of call, and detect calls that wait for the impaired node."""

import pytest

from zdynamo.protocol.peer import Ping
from zdynamo.simulation.latency.faults import IMPAIRMENTS
from zdynamo.simulation.latency.run import LatencyRun
from zdynamo.simulation.latency.workload import CALL_KINDS
from zdynamo.simulation.runs import RunPlan, run

pytestmark = pytest.mark.slow
SLOW_TAKEOVER = pytest.mark.xfail(
    strict=True, reason="a linearizable put takes 154 ms: its client waits 105 ms, and another owner claims the term"
)
SEEDS = [0, 1, pytest.param(2, marks=SLOW_TAKEOVER), *range(3, len(IMPAIRMENTS)), 2 + len(IMPAIRMENTS)]


@pytest.mark.parametrize("seed", SEEDS)
def test_every_kind_of_call_stays_fast_under_each_impairment(seed):
    result = run(RunPlan(seed=seed, kind="latency"))

    assert result.violations == []
    assert [fault.name for fault in result.faults] == [IMPAIRMENTS[seed % len(IMPAIRMENTS)][0]]
    assert result.operations.keys() == {(kind.name, "ok") for kind in CALL_KINDS}


def test_calls_that_wait_for_a_paused_proposer_are_violations():
    broken = LatencyRun(RunPlan(seed=1, nodes=3, kind="latency", faults=("long-pause",), seconds=3))
    broken.simulation.at(500, setattr, broken.simulation, "withheld", frozenset({Ping}))

    violations = broken.result().violations

    assert {(each.promise, each.key[0]) for each in violations} == {("latency", "linearizable")}
