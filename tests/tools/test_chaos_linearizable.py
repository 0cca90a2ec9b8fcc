"""The linearizable workload of the chaos tool, and its verdicts."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from fault_tests.experiment import plan as plans
from fault_tests.experiment.history import FaultRecord, Line, LinearizableCall, LinearizableHeader, LockCall, read
from fault_tests.experiment.plan import PlanError
from fault_tests.experiment.verdict import judge

from zdynamo.simulation.checks.linearizability import Operation, read_history

CHAOS = Path(__file__).parents[2] / "tools" / "chaos.py"
HEADER = LinearizableHeader([])


def increment(at_ms: float, result: int | None = None, outcome: Any = "ok") -> LinearizableCall:
    operation = Operation("counter", "increment", at_ms, at_ms + 1, outcome, value=1, result=result)
    return LinearizableCall(operation, "" if outcome == "ok" else "DeadlineExceeded")


def final(value: int) -> LinearizableCall:
    return LinearizableCall(Operation("counter", "get", 1_000, 1_001, result=value), is_final=True)


def hold(token: int, at_ms: float, until_ms: float) -> LockCall:
    return LockCall(key="lock", client="", called_ms=at_ms, returned_ms=at_ms + 1, token=token, held_until_ms=until_ms)


def broken(*lines: Line) -> set[str]:
    return {guarantee for guarantee, count in judge(lines).promises.items() if count}


@pytest.mark.parametrize(
    ("outcome", "value", "is_valid"),
    [
        ("unknown", 0, False),
        ("unknown", 1, True),
        ("unknown", 2, True),
        ("unknown", 3, False),
        ("not_applied", 2, False),
    ],
)
def test_counter_may_include_only_acknowledged_and_unknown_increments(outcome: str, value: int, is_valid: bool) -> None:
    lines = HEADER, increment(0, 1), increment(10, outcome=outcome), final(value)

    assert broken(*lines) == (set() if is_valid else {"counters", "linearizable"})


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ((hold(1, 0, 5), hold(2, 10, 15)), set()),
        ((hold(2, 0, 5), hold(1, 10, 15)), {"tokens-rise"}),
        ((hold(1, 0, 5), hold(1, 10, 15)), {"tokens-rise"}),
        ((hold(1, 0, 20), hold(2, 10, 15)), {"mutual-exclusion"}),
        ((hold(1, 0, 20), hold(2, 10, 15), FaultRecord(kind="clock", what="", at_ms=5, ended_ms=9)), set()),
        (
            (hold(1, 0, 20), hold(2, 10, 15), FaultRecord(kind="clock", what="", at_ms=30, ended_ms=40)),
            {"mutual-exclusion"},
        ),
    ],
)
def test_tokens_must_rise_and_holders_overlap_only_during_clock_faults(lines: tuple[Line], expected: set[str]) -> None:
    assert broken(HEADER, *lines) == expected


def test_run_without_enough_successes_or_final_reads_fails() -> None:
    header, calls = LinearizableHeader(["increment"]), [increment(2 * count, count) for count in range(1, 11)]
    failures = [increment(500, outcome="not_applied")] * 12

    assert broken(header, *calls, failures[0], final(10)) == set()
    assert broken(header, *calls[:-1], final(9)) == {"progress"}
    assert broken(header, *calls, *failures, final(10)) == {"progress"}
    assert broken(header, *calls) == {"progress"}
    assert broken(LinearizableHeader([], must_not_fail=True), *calls, failures[0], final(10)) == {"progress"}


@pytest.mark.parametrize(("count", "expected"), [(0, {"progress"}), (9, {"progress"}), (10, set())])
def test_a_plan_can_require_direct_reads(count: int, expected: set[str]) -> None:
    get = Operation("counter", "get", 2, 3, result=1)
    gets = [LinearizableCall(get, is_direct=number < count) for number in range(10)]

    assert broken(LinearizableHeader([], must_read_directly=True), increment(0, 1), *gets, final(1)) == expected


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("[linearizable]\nlokcs = 1", "linearizable.lokcs is unknown; use one of: consistency, counters"),
        ("[linearizable.mix]\nlokc = 1", "linearizable.mix.lokc is unknown; use one of: compare_and_delete"),
        ("[linearizable]\ncounters = 0", "linearizable.counters is 0"),
        ("[linearizable]\nregisters = 0", "linearizable.registers is 0"),
    ],
)
def test_invalid_workload_is_rejected(tmp_path: Path, text: str, complaint: str) -> None:
    file = tmp_path / "plan.toml"
    file.write_text(f"[faults.kill]\n{text}")

    with pytest.raises(PlanError, match=complaint):
        plans.load(file)


@pytest.mark.slow
def test_no_call_fails_during_a_kill_and_the_history_is_exported(tmp_path: Path) -> None:
    plan, history, export = tmp_path / "plan.toml", tmp_path / "history.jsonl", tmp_path / "export.jsonl"
    plan.write_text(
        "steps = 1\ncalm_s = [0.5, 0.5]\nfault_s = [1, 1]\ndetect_s = 0\nquiet_s = 0\nconverge_s = 0\n[faults.kill]\n"
        "[load]\nworkers = 1\nrate = 10\n[linearizable]\nrate = 200\nregisters = 30\nlocks = 10\nmust_not_fail = true\n"
        "[linearizable.mix]\nput = 15\ncompare_and_delete = 20\n"
    )

    command = [sys.executable, CHAOS, "--plan", plan, "--json", "--history", history, "--export", export]
    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert all(
        each["final"] == each["acknowledged"] for each in json.loads(done.stdout)["linearizable"]["counters"].values()
    )
    assert read_history(export) == [line.operation for line in read(history) if isinstance(line, LinearizableCall)]


def test_redis_increments_stay_linearizable_while_an_owner_is_cut_off(tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    export = tmp_path / "export.jsonl"
    plan.write_text(
        "steps = 1\ncalm_s = [0.5, 0.5]\nfault_s = [2, 2]\ndetect_s = 0\nquiet_s = 0\nconverge_s = 0\n"
        "[faults.isolate]\n[load]\nworkers = 1\nrate = 10\n[linearizable]\nredis_workers = 6\nredis_rate = 200\n"
    )

    command = [sys.executable, CHAOS, "--plan", plan, "--seed", "1", "--json", "--export", export]
    verdict = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)

    increments = [each for each in read_history(export) if each.action == "increment" and each.key.startswith("redis:")]
    assert (verdict["faults"], verdict["promises"]["linearizable"]) == ({"isolate": 1}, 0)
    assert any(each.outcome == "ok" for each in increments)
