"""Seeded runs: form a cluster, apply a workload under faults, heal the faults, and check every invariant."""

from collections.abc import Callable

from zdynamo.simulation.accidents.run import AccidentRun
from zdynamo.simulation.checks.digest import EffectsDigest
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.convergent.run import ConvergentRun
from zdynamo.simulation.drops.run import DropRun
from zdynamo.simulation.eventual.run import RandomRun
from zdynamo.simulation.latency.run import LatencyRun
from zdynamo.simulation.linearizable.run import LinearizableRun
from zdynamo.simulation.run_base import ProductionRun, Run, RunKind, RunPlan, RunResult
from zdynamo.simulation.sequential.run import SequentialRun
from zdynamo.simulation.transactions.run import TransactionRun

__all__ = ["RandomRun", "RunPlan", "RunResult", "run", "story"]

RUNS: dict[RunKind, Callable[[RunPlan, Key | None], Run | ProductionRun]] = {
    "eventual": RandomRun,
    "linearizable": LinearizableRun,
    "convergent": ConvergentRun,
    "drops": DropRun,
    "sequential": SequentialRun,
    "latency": LatencyRun,
    "accidents": AccidentRun,
    "transactions": TransactionRun,
}


def run(plan: RunPlan) -> RunResult:
    """Perform the run that a plan describes, and return its result."""
    planned = RUNS[plan.kind](plan, None)
    digest = EffectsDigest(planned.simulation) if plan.with_digest else None
    result = planned.result()
    result.digest = digest.hex() if digest else ""
    return result


def story(plan: RunPlan, key: Key | None) -> list[str]:
    """Repeat a run and return the event trace of `key`. If `key` is None, the trace contains only faults."""
    repeated = RUNS[plan.kind](plan, key)
    repeated.result()
    return repeated.trace(key)
