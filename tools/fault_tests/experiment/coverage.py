"""Counts of acknowledged and verified operations by kind, and the check that every kind made progress.

Without this check, a workload whose calls all fail would violate no guarantee.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import asdict

from fault_tests.experiment.history import (
    ARCHIVE,
    BANK,
    COUNTER,
    GROUPED,
    GROUPED_LINEARIZABLE,
    GROUPED_SLOPPY,
    LINEARIZABLE,
    LWW,
    MAP,
    MERGE,
    REDIS,
    SENTINEL,
    SET,
    SLOPPY,
    STRICT,
    BackupSpan,
    BankCall,
    Call,
    DropCheck,
    Failover,
    FaultRecord,
    GroupCall,
    Line,
    LinearizableCall,
    LoadSpan,
    LockCall,
    TypeCall,
    UnreadableKey,
    UpgradeSpan,
    WatchCheck,
    split_at_restore,
)
from fault_tests.experiment.plan import KEEP_MAJORITY, Plan
from fault_tests.verdicts import bank_verdict, drop_verdict
from fault_tests.verdicts.linearizable_verdict import SUCCESSES_MIN, kind_of
from fault_tests.verdicts.type_verdict import certain_removals
from zdynamo.simulation.checks.client_invariants import Violation

GAP_SECONDS_MAX = 120.0  # A kind of operation that does not succeed for this long has stalled.
ARCHIVED, UPGRADING = "archive put", "write during the upgrade"
OLD = "old client"
DURING = " during "  # A kind with this word occurs only in some periods, so it may have gaps.
STORM = "retried write during retry-storm"
SLOPPY_CALL = f"{GROUPED_SLOPPY} call"  # A put, delete or get.
WATCHED, DROPS = "watch comparison", "bucket drop"
TYPE_KINDS = (
    f"{COUNTER} increment", f"{COUNTER} increment with ID", f"{COUNTER} get", f"{MERGE} increment", f"{MERGE} get",
    *(f"{bucket} {action}" for bucket in (SET, MAP) for action in ("add", "remove", "get")),
)  # fmt: skip


class Coverage(Struct):
    """The operations of one kind."""

    acknowledged: int = 0
    failed: int = 0
    verified: int = 0  # Acknowledged, and the key passed every check.
    restored: int | None = None  # Writes that ended before the last backup, on keys that passed after the restore.
    longest_gap_s: float | None = None  # Between two acknowledgements, while faults were injected.


class _Outcome(NamedTuple):
    kind: str
    key: tuple[str, bytes]
    end_ms: float
    is_acknowledged: bool
    is_stored: bool  # Whether a backup must reflect the operation.
    is_checked: bool = True


def required_kinds(plan: Plan) -> list[str]:
    """Return the kinds of operation that must make progress. Only plans with certain workloads have any."""
    if not (plan.upgrade_from or plan.types or plan.watches or plan.drops or plan.groups or plan.bank):
        return []
    load, kinds = plan.load, list[str]()
    workers = {STRICT: round(load.strict * load.workers), LWW: round(load.lww * load.workers)}
    workers[SLOPPY] = max(0, load.workers - sum(workers.values()))
    weights = {"put": load.mix.new + load.mix.register + load.mix.blind, "get": load.mix.get, "delete": load.mix.delete}
    kinds += [ARCHIVED] if load.archive else []
    kinds += [UPGRADING] if plan.upgrade_from else []
    kinds += [f"{bucket} {kind}" for bucket in workers for kind in weights if workers[bucket] and weights[kind]]
    if plan.linearizable:
        kinds += [f"linearizable {kind}" for kind, weight in asdict(plan.linearizable.mix).items() if weight]
        for client in ("redis", SENTINEL):
            if getattr(plan.linearizable, f"{client}_workers"):
                kinds += [f"{client} {action}" for action in ("get", "put", "delete", "increment")]
    if plan.old_clients:
        kinds += [f"{OLD} {UPGRADING}", *(f"{OLD} {kind}" for kind in weights if weights[kind])]
    kinds += _group_kinds(plan) if plan.groups else []
    kinds += [DROPS] if plan.drops else []
    kinds += [f"{BANK} {kind}" for kind in ("transact", "run_transaction", "atomic read") if plan.bank]
    return [*kinds, *(TYPE_KINDS if plan.types else ()), *([WATCHED] if plan.watches else ())]


def _group_kinds(plan: Plan) -> Iterator[str]:
    for bucket in (GROUPED, GROUPED_LINEARIZABLE, *([GROUPED_SLOPPY] if plan.has_sloppy_groups else [])):
        yield from (f"{bucket} {action}" for action in ("put", "delete", "get", "range"))
    yield from (f"range{DURING}{fault}" for fault in plan.faults)
    if plan.has_sloppy_groups:
        yield from (f"{SLOPPY_CALL}{DURING}{fault}" for fault in plan.faults if fault in KEEP_MAJORITY)
    if "retry-storm" in plan.faults:
        yield STORM
    if plan.old_clients:
        yield from (f"{OLD} {GROUPED} {action}" for action in ("put", "get"))


def judge_coverage(
    required: Sequence[str], lines: Sequence[Line], violations: Iterable[Violation], after_restore: Iterable[Violation]
) -> tuple[dict[str, Coverage], list[Violation]]:
    """Count the operations of the required kinds, and return the counts and the violations of progress.

    `violations` and `after_restore` are the other checks' results for the original and the restored cluster.
    """
    if not required:
        return {}, []
    failed = {each.key for each in violations}
    failed |= {(line.bucket, line.key.encode()) for line in lines if isinstance(line, UnreadableKey)}
    not_restored = {each.key for each in after_restore}
    original, restored = split_at_restore(lines)
    backup_ms = max((line.from_ms for line in original if isinstance(line, BackupSpan)), default=0)
    coverage, ends = {kind: Coverage() for kind in required}, defaultdict[str, list[float]](list)
    for outcome in _outcomes(original):
        each = coverage.get(outcome.kind, Coverage())
        each.failed += not outcome.is_acknowledged
        if outcome.is_acknowledged:
            each.acknowledged += 1
            each.verified += outcome.is_checked and outcome.key not in failed
            ends[outcome.kind].append(outcome.end_ms)
            if restored and outcome.is_stored:
                is_restored = outcome.is_checked and outcome.end_ms < backup_ms and outcome.key not in not_restored
                each.restored = (each.restored or 0) + is_restored
    for load in (line for line in original if isinstance(line, LoadSpan)):
        for kind in (kind for kind in coverage if kind != ARCHIVED and DURING not in kind):
            times = [load.from_ms, *sorted(ms for ms in ends[kind] if load.from_ms < ms < load.until_ms), load.until_ms]
            coverage[kind].longest_gap_s = round(max(later - earlier for earlier, later in pairwise(times)) / 1000, 1)
    problems = [what for kind, each in coverage.items() for what in _problems(kind, each)]
    if any(kind.startswith(SENTINEL) for kind in required) and not any(isinstance(line, Failover) for line in lines):
        problems.append("no Sentinel client changed its gateway, so failover was not tested")
    return coverage, [Violation("progress", what) for what in problems]


def _problems(kind: str, each: Coverage) -> Iterator[str]:
    if each.verified < SUCCESSES_MIN:
        yield f"{kind}: only {each.verified} were verified, but a verdict needs {SUCCESSES_MIN}"
    elif each.restored == 0:
        yield f"{kind}: none was verified in the restored cluster"
    if each.failed > each.acknowledged:
        yield f"{kind}: {each.failed} failed, and only {each.acknowledged} were acknowledged"
    if (each.longest_gap_s or 0) > GAP_SECONDS_MAX:
        yield f"{kind}: none succeeded for {each.longest_gap_s:.0f} s"


def _outcomes(lines: Sequence[Line]) -> Iterator[_Outcome]:
    upgrade = next((line for line in lines if isinstance(line, UpgradeSpan)), UpgradeSpan("", 0, 0))
    removals = {id(call) for call, _ in certain_removals([line for line in lines if isinstance(line, TypeCall)])}
    faults = [line for line in lines if isinstance(line, FaultRecord) and not line.skipped]
    for line in lines:
        if isinstance(line, Call):
            for kind in _kinds_of_call(line, upgrade):
                key = line.bucket, line.key.encode()
                yield _Outcome(kind, key, line.end_ms, line.outcome == "ok", line.kind != "get")
        elif isinstance(line, GroupCall) and not line.is_final:
            for kind in _kinds_of_group_call(line, faults):
                key = line.bucket, line.group.encode()
                yield _Outcome(kind, key, line.end_ms, line.outcome == "ok", line.is_write)
        elif isinstance(line, LinearizableCall) and line.operation.outcome != "condition_failed" and not line.is_final:
            call, kind = line.operation, kind_of(line.operation)
            kind = kind if call.key.startswith(REDIS) else f"linearizable {kind}"
            yield _Outcome(kind, (LINEARIZABLE, call.key.encode()), call.returned, not line.error, call.action != "get")
        elif isinstance(line, LockCall) and (line.token or line.error):
            key = LINEARIZABLE, line.key.encode()
            yield _Outcome("linearizable lock", key, line.returned_ms, bool(line.token), False)
        elif isinstance(line, TypeCall) and not line.is_final:
            kind = f"{line.bucket} {line.action}" + (" with ID" if line.action == "increment" and line.names else "")
            key, is_checked = (line.bucket, line.key.encode()), line.action != "remove" or id(line) in removals
            yield _Outcome(kind, key, line.end_ms, line.outcome == "ok", line.action != "get", is_checked)
        elif isinstance(line, BankCall) and not line.is_final:
            is_stored = bool(line.call.runs) and line.call.outcome == "committed"
            yield _Outcome(f"{BANK} {line.kind}", bank_verdict.KEY, line.call.returned, line.is_answered, is_stored)
        elif isinstance(line, WatchCheck):
            yield _Outcome(WATCHED, ("", b""), line.end_ms, not line.problems, False)
        elif isinstance(line, DropCheck):
            yield _Outcome(DROPS, drop_verdict.KEY, line.end_ms, True, True)


def _kinds_of_call(call: Call, upgrade: UpgradeSpan) -> Iterator[str]:
    yield ARCHIVED if call.key.startswith(ARCHIVE) else f"{OLD if call.is_old_client else call.bucket} {call.kind}"
    if call.kind != "get" and upgrade.at_ms < call.begin_ms < upgrade.ended_ms:
        yield f"{OLD} {UPGRADING}" if call.is_old_client else UPGRADING


def _kinds_of_group_call(call: GroupCall, faults: Sequence[FaultRecord]) -> Iterator[str]:
    yield f"{OLD} {GROUPED} {call.action}" if call.is_old_client else f"{call.bucket} {call.action}"
    for fault in (fault for fault in faults if fault.at_ms < call.begin_ms and call.end_ms < fault.ended_ms):
        yield f"{'retried write' if call.is_retried else call.action}{DURING}{fault.kind}"
        if call.bucket == GROUPED_SLOPPY and call.action != "range":
            yield f"{SLOPPY_CALL}{DURING}{fault.kind}"
