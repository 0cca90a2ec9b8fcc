"""Runs with transactions, and their invariants."""

import pytest

from zdynamo.simulation.faults.steps import STEP_KINDS
from zdynamo.simulation.runs import RunPlan, run, story

pytestmark = pytest.mark.slow


def plan(seed: int, *faults: str) -> RunPlan:
    return RunPlan(seed=seed, kind="transactions", nodes=3, faults=faults, seconds=6)


def is_violated(invariant: str, *faults: str) -> bool:
    results = (run(plan(seed, *faults)) for seed in range(1, 20))  # A few are enough.
    return any(violation.promise == invariant for result in results for violation in result.violations)


def test_a_run_commits_both_spellings_beside_reads_and_single_writes() -> None:
    result = run(RunPlan(seed=1, kind="transactions", nodes=3, faults=tuple(STEP_KINDS)))

    assert result.violations == []
    assert {kind for kind, outcome in result.operations if outcome in ("committed", "ok")} >= {
        *("transact", "run_transaction", "single write", "atomic read", "get", "key of a range")
    }


def test_the_trace_shows_calls_and_held_keys() -> None:
    lines = "\n".join(story(plan(1), None))

    assert "increment" in lines and "held by" in lines


def test_a_long_wait_for_a_dead_coordinator_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zdynamo.core.transactions.coordinator.PATIENCE_MS", 2_000)

    assert is_violated("bounded-wait", "kill-after-step")


def test_a_get_that_starves_behind_transactions_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zdynamo.simulation.transactions.run.CONTENTION_RATIO", 1)
    monkeypatch.setattr("zdynamo.core.linearizable.steps.HOLD_RANK", b"0~")  # Holds precede the single calls.

    result = run(RunPlan(seed=2, kind="transactions", nodes=3, faults=(), seconds=1))

    assert {violation.promise for violation in result.violations} == {"bounded-wait"}


def test_a_transaction_that_no_sweep_finishes_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zdynamo.core.linearizable.steps.SWEEP_DELAY_MS", 3_600_000)
    monkeypatch.setattr("zdynamo.simulation.transactions.run.CONVERGENCE_MS", 10_000)

    assert is_violated("transactions-finish", "kill-after-step")
