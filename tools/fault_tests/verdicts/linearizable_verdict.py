"""The checks of the linearizable workload: linearizability, counters, locks and progress."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise

from msgspec import Struct

from fault_tests.experiment.history import (
    LINEARIZABLE,
    REDIS,
    SENTINEL,
    Convergence,
    FaultRecord,
    Line,
    LinearizableCall,
    LinearizableHeader,
    LockCall,
    split_at_restore,
)
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.linearizability import Operation, check

GUARANTEES = ("linearizable", "counters", "tokens-rise", "mutual-exclusion", "progress")
# A run that misses either limit is too sparse to support a verdict.
SUCCESSES_MIN = 10  # For each kind of operation in the mix.
FAILED_SHARE_MAX = 0.5


class CounterTotals(Struct):
    """The increments of one counter, and its final value or None if the final read failed."""

    acknowledged: int = 0
    unknown: int = 0
    final: int | None = None


class LinearizableSummary(Struct):
    """The statistics of the linearizable workload."""

    calls: int
    succeeded: dict[str, int]  # By kind of operation. Excludes failed conditions and locks that were taken.
    failed: dict[str, int]  # By kind of operation and exception class.
    counters: dict[str, CounterTotals]
    longest_without_write_s: float
    direct_reads: int  # Excludes the final reads and those of Redis gateways.


def operations_in(lines: Sequence[Line]) -> list[Operation]:
    """Return the operations on registers and counters, which are the input of the linearizability checker."""
    return [line.operation for line in split_at_restore(lines)[0] if isinstance(line, LinearizableCall)]


def judge_linearizable(
    lines: Sequence[Line], *, is_restored: bool = False
) -> tuple[LinearizableSummary | None, list[Violation]]:
    """Return the statistics and violations of the linearizable workload, or (None, []) if the run had none.

    A restored cluster receives only the final reads, so `is_restored` omits the check for progress.
    """
    header = next((line for line in lines if isinstance(line, LinearizableHeader)), None)
    if header is None:
        return None, []
    calls = [line for line in lines if isinstance(line, LinearizableCall)]
    locks = [line for line in lines if isinstance(line, LockCall)]
    clock_faults = [line for line in lines if isinstance(line, FaultRecord) and line.kind == "clock"]
    summary = _summarize(calls, locks)
    violations = [
        *(
            Violation("linearizable", str(each), (LINEARIZABLE, each.key.encode()))
            for each in check(operations_in(calls))
        ),
        *_counters(summary.counters),
        *(() if is_restored else _progress(header, summary)),
        *_unread(lines),
    ]
    holds = defaultdict[str, list[LockCall]](list)
    for lock in sorted((lock for lock in locks if lock.token), key=lambda lock: lock.token):
        holds[lock.key].append(lock)
    for of_key in holds.values():
        violations += _locks(of_key, clock_faults)
    return summary, violations


def _summarize(calls: Sequence[LinearizableCall], locks: Sequence[LockCall]) -> LinearizableSummary:
    succeeded = Counter(kind_of(call.operation) for call in calls if call.operation.outcome == "ok")
    succeeded.update("lock" for lock in locks if lock.token)
    failed = Counter(f"{kind_of(call.operation)} {call.error}" for call in calls if call.error)
    failed.update(f"lock {lock.error}" for lock in locks if lock.error)
    counters = defaultdict[str, CounterTotals](CounterTotals)
    for call in calls:
        operation = call.operation
        if operation.action == "increment":
            counters[operation.key].acknowledged += operation.outcome == "ok"
            counters[operation.key].unknown += operation.outcome == "unknown"
        elif call.is_final and operation.outcome == "ok" and operation.key in counters:
            counters[operation.key].final = int(operation.result or 0)
    written = sorted(call.operation.returned for call in calls if call.operation.creates_version)
    return LinearizableSummary(
        calls=len(calls) + len(locks),
        succeeded=dict(sorted(succeeded.items())),
        failed=dict(sorted(failed.items())),
        counters=dict(sorted(counters.items())),
        longest_without_write_s=round(max((b - a for a, b in pairwise(written)), default=0) / 1000, 3),
        direct_reads=sum(call.is_direct and not call.is_final for call in calls),
    )


def kind_of(operation: Operation) -> str:
    """Return the operation's name in `LinearizableMix`, or a name such as "redis put" or "sentinel put"."""
    if operation.key.startswith(REDIS):
        return f"{SENTINEL if operation.client.startswith(SENTINEL) else 'redis'} {operation.action}"
    if operation.if_version is None:
        return operation.action
    return "compare_and_set" if operation.action == "put" else "compare_and_delete"


def _counters(counters: dict[str, CounterTotals]) -> Iterator[Violation]:
    for key, each in counters.items():
        if each.final is not None and not each.acknowledged <= each.final <= each.acknowledged + each.unknown:
            increments = f"{each.acknowledged} acknowledged and {each.unknown} unknown increments"
            yield Violation("counters", f"{key} is {each.final} after {increments}", (LINEARIZABLE, key.encode()))


def _locks(holds: Sequence[LockCall], clock_faults: Sequence[FaultRecord]) -> Iterator[Violation]:
    """Check the acquisitions of one lock, which are sorted by token. A wrong clock may end a lease early."""
    last_called = holds[0]  # Of the acquisitions with lower tokens.
    for earlier, later in pairwise(holds):
        last_called = max(last_called, earlier, key=lambda hold: hold.called_ms)
        if later.token == earlier.token:
            yield Violation("tokens-rise", f"{later.key} issued token {later.token} twice")
        elif later.returned_ms < last_called.called_ms:
            yield Violation("tokens-rise", f"{later.key} issued token {last_called.token} after {later.token}")
        elif later.returned_ms < earlier.held_until_ms and not any(
            fault.at_ms <= earlier.held_until_ms and earlier.called_ms <= fault.ended_ms + 1 for fault in clock_faults
        ):
            what = f"{later.key} was held under tokens {earlier.token} and {later.token} at {later.returned_ms:.0f} ms"
            yield Violation("mutual-exclusion", what)


def _progress(header: LinearizableHeader, summary: LinearizableSummary) -> Iterator[Violation]:
    for kind in header.kinds:
        if (count := summary.succeeded.get(kind, 0)) < SUCCESSES_MIN:
            yield Violation("progress", f"only {count} {kind} calls succeeded, but a verdict needs {SUCCESSES_MIN}")
    if header.must_read_directly and summary.direct_reads < SUCCESSES_MIN:
        yield Violation("progress", f"only {summary.direct_reads} direct reads, but a verdict needs {SUCCESSES_MIN}")
    failed = sum(summary.failed.values())
    if failed > (0 if header.must_not_fail else FAILED_SHARE_MAX * summary.calls):
        yield Violation("progress", f"{failed} of {summary.calls} calls failed: {', '.join(summary.failed)}")


def _unread(lines: Sequence[Line]) -> Iterator[Violation]:
    """Require a final read of each key before the convergence check, and another if a blackout follows that."""
    for _, period in groupby(lines, key=lambda line: isinstance(line, Convergence)):
        calls = [line for line in period if isinstance(line, LinearizableCall)]
        read = {call.operation.key for call in calls if call.is_final and call.operation.outcome == "ok"}
        for key in sorted({call.operation.key for call in calls} - read):
            what = f"{key} could not be read after the faults were cleared"
            yield Violation("progress", what, (LINEARIZABLE, key.encode()))
