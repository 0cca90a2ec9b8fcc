"""The checks of counters, sets, maps and merged values.

Every read uses a strict quorum, so it must reflect each earlier acknowledged strict write. A final read must also
reflect the sloppy writes. Members and fields have unique names, which are added once. The simulator's checks do
not apply here, because they need each coordinator's version vector.
"""

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from fault_tests.experiment.history import MAP, SET, Line, Reaping, TypeCall
from fault_tests.verdicts.linearizable_verdict import CounterTotals
from zdynamo.simulation.checks.client_invariants import Violation

GUARANTEES = ("counters", "no-lost-add", "no-undone-remove", "reaping")


class TypeSummary(Struct):
    """The statistics of the workload."""

    counters: dict[str, CounterTotals]  # Sums over the keys that were not deleted, by kind of counter.
    reaping: Reaping | None


def judge_types(lines: Sequence[Line]) -> tuple[TypeSummary | None, list[Violation]]:
    """Return the statistics and violations of the workload, or (None, []) if the run had none."""
    by_key = defaultdict[tuple[str, str], list[TypeCall]](list)
    for line in lines:
        if isinstance(line, TypeCall) and line.outcome != "nothing":
            by_key[line.bucket, line.key].append(line)
    if not by_key:
        return None, []
    reaping = next((line for line in lines if isinstance(line, Reaping)), None)
    violations = [Violation("reaping", what) for what in reaping.left] if reaping else []
    for (bucket, key), calls in by_key.items():
        reads = sorted((call for call in calls if call.action == "get"), key=lambda read: read.begin_ms)
        problems = list(_check_members(calls, reads) if bucket in (SET, MAP) else _check_counter(calls, reads))
        if not any(read.is_final for read in reads):
            problems.append(("convergence", "the key cannot be read from all its owners"))
        violations += [Violation(guarantee, what, (bucket, key.encode())) for guarantee, what in problems]
    return TypeSummary(_counter_totals(by_key.values()), reaping), violations


def certain_removals(calls: Sequence[TypeCall]) -> Iterator[tuple[TypeCall, str]]:
    """Yield each acknowledged remove with each name whose add it must have observed, because their quorums overlap."""
    strict = [call for call in calls if call.strict and call.outcome == "ok"]
    added_ms = {name: call.end_ms for call in strict if call.action == "add" for name in call.names}
    for call in strict:
        if call.action == "remove":
            yield from ((call, name) for name in call.names if added_ms.get(name, math.inf) < call.begin_ms)


def _increments(calls: Iterable[TypeCall]) -> list[list[TypeCall]]:
    """Group the calls of each increment. Calls with the same ID are one increment."""
    groups = defaultdict[object, list[TypeCall]](list)
    for number, call in enumerate(calls):
        if call.action == "increment":
            groups[call.names or number].append(call)
    return list(groups.values())


def _check_counter(calls: Sequence[TypeCall], reads: Sequence[TypeCall]) -> Iterator[tuple[str, str]]:
    increments = _increments(calls)
    began = sorted(min(call.begin_ms for call in group) for group in increments)
    acknowledged = list(filter(None, ([call for call in group if call.outcome == "ok"] for group in increments)))
    visible = sorted(min(call.end_ms if call.strict else math.inf for call in group) for group in acknowledged)
    deleted_ms = min((call.begin_ms for call in calls if call.action == "delete"), default=math.inf)
    for read in reads:
        least = len(acknowledged) if read.is_final else bisect_left(visible, read.begin_ms)
        if deleted_ms <= read.end_ms:
            least = 0
        most = bisect_right(began, read.end_ms)
        if not least <= read.total <= most:
            yield "counters", f"{_name(read)} shows {read.total}, but the increments allow {least} to {most}"


def _check_members(calls: Sequence[TypeCall], reads: Sequence[TypeCall]) -> Iterator[tuple[str, str]]:
    adds = {name: call for call in calls if call.action == "add" for name in call.names}
    removing_ms = _earliest((name, call.begin_ms) for call in calls if call.action == "remove" for name in call.names)
    removed_ms = _earliest((name, call.end_ms) for call, name in certain_removals(calls))
    acknowledged = (
        (call.end_ms if call.strict else math.inf, name) for name, call in adds.items() if call.outcome == "ok"
    )
    upcoming, required = deque(sorted(acknowledged)), set[str]()
    for read in reads:
        while upcoming and (read.is_final or upcoming[0][0] < read.begin_ms):
            required.add(upcoming.popleft()[1])
        required = {name for name in required if removing_ms.get(name, math.inf) > read.begin_ms}
        for name in sorted(required.difference(read.names)):
            if removing_ms.get(name, math.inf) > read.end_ms:
                required.remove(name)  # Report each loss once.
                yield "no-lost-add", f"{_name(read)} lacks {name}, which was added at {adds[name].end_ms:.0f} ms"
        for name in read.names:
            if name not in adds or adds[name].begin_ms > read.end_ms:
                yield "one-answer", f"{_name(read)} shows {name}, which was not added"
            elif removed_ms.get(name, math.inf) < read.begin_ms:
                yield "no-undone-remove", f"{_name(read)} shows {name}, which was removed at {removed_ms[name]:.0f} ms"


def _earliest(times: Iterable[tuple[str, float]]) -> dict[str, float]:
    return dict(sorted(times, reverse=True))


def _name(read: TypeCall) -> str:
    return "the final read" if read.is_final else f"the read at {read.begin_ms:.0f} ms"


def _counter_totals(keys: Iterable[Sequence[TypeCall]]) -> dict[str, CounterTotals]:
    totals = defaultdict[str, CounterTotals](CounterTotals)
    for calls in keys:
        if (increments := _increments(calls)) and not any(call.action == "delete" for call in calls):
            each = totals[calls[0].bucket + (" with IDs" if increments[0][0].names else "")]
            acknowledged = sum(any(call.outcome == "ok" for call in group) for group in increments)
            each.acknowledged += acknowledged
            each.unknown += len(increments) - acknowledged
            each.final = (each.final or 0) + sum(call.total for call in calls if call.is_final)
    return dict(sorted(totals.items()))
