"""Check that a history of client operations is linearizable, and store histories as JSON Lines.

Keys are independent, so each is checked separately. The search is that of Wing and Gong with Lowe's memoization: it
repeatedly selects an operation that no remaining operation precedes in real time, and backtracks if the model cannot
produce the operation's answer. Versions determine most of the order, so the search rarely backtracks.

Example:
    history = [Operation("k", "put", 0, 1, value="a", version=7), Operation("k", "get", 2, 3, version=0)]
    for finding in check(history):
        print(finding)
"""

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from zdynamo.simulation.checks.register_model import Action, Operation, State, step
from zdynamo.simulation.checks.unknown_writes import UnknownWrites

__all__ = ["Finding", "Operation", "check", "describe", "read_history", "write_history"]

BUDGET_STEPS = 200_000  # The search gives up on a key after this many steps without progress.
SUFFIX_DISTANCES = (1, 4, 16, 64, 256)
SHOWN_OPERATIONS = 4  # the most operations of each kind in a finding


@dataclass(frozen=True, slots=True)
class Finding:
    """A key whose history is not linearizable, or for which the search ran out of budget. Neither is a success."""

    key: str
    verdict: Literal["violation", "undecided"]
    reason: str
    operations: tuple[Operation, ...]  # the few operations that show the problem, in call order

    def __str__(self) -> str:
        """Return the verdict and the reason, followed by one line for each operation."""
        verdict = "is not linearizable" if self.verdict == "violation" else "is undecided"
        return "\n  ".join([f"key {self.key!r} {verdict}: {self.reason}", *map(describe, self.operations)])


def check(history: Iterable[Operation], budget_steps: int = BUDGET_STEPS) -> list[Finding]:
    """Check a history in which every key starts absent.

    A write with an unknown outcome may take effect at any time after its call. A write that was not applied must never
    take effect. Two operations are concurrent unless one returned strictly before the other was called.

    Args:
        history: The operations, in any order.
        budget_steps: The most search steps without progress before a key is reported as undecided.

    Returns:
        One finding for each key that is not shown to be linearizable. An empty list means success.
    """
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    findings = (_check_key(operations, budget_steps) for _, operations in sorted(by_key.items()))
    return [finding for finding in findings if finding]


def write_history(path: Path, history: Iterable[Operation]) -> None:
    """Write one JSON object per operation. Fields that have their default value are omitted."""
    with path.open("wb") as file:
        file.writelines(msgspec.json.encode(operation) + b"\n" for operation in history)


def read_history(path: Path) -> list[Operation]:
    """Read a file in the format of `write_history`. Raise ValueError if a line is not a valid operation."""
    history, decoder = [], msgspec.json.Decoder(Operation)
    with path.open("rb") as file:
        for number, line in enumerate(file, 1):
            try:
                history.append(decoder.decode(line))
            except msgspec.DecodeError as error:
                raise ValueError(f"line {number} of {path} is not an operation: {error}") from None
    return history


def _check_key(operations: Sequence[Operation], budget_steps: int) -> Finding | None:
    key = operations[0].key
    answered = [each for each in operations if each.outcome not in {"unknown", "not_applied"}]
    answered.sort(key=lambda each: each.called)
    if conflict := _version_conflict(answered) or _missed_write(answered):
        return Finding(key, "violation", conflict[0], _in_call_order(conflict[1:]))
    unknown = [each for each in operations if each.outcome == "unknown" and each.action != "get"]
    search = _Search(answered, unknown)
    is_linearizable = search.run(budget_steps)
    if is_linearizable:
        return None
    evidence = search.evidence(operations)
    # Backtracking through a long history can exhaust the budget. A suffix that cannot be ordered is a shorter proof.
    suffixes = _suffixes(answered, unknown, before=search.blocked()[0].called)
    if is_linearizable is False or any(suffix.run(budget_steps) is False for suffix in suffixes):
        return Finding(key, "violation", "no order of the operations explains these answers", evidence)
    return Finding(key, "undecided", f"the search made no progress in {budget_steps} steps at these answers", evidence)


def _suffixes(answered: Sequence[Operation], unknown: Sequence[Operation], before: float) -> Iterator["_Search"]:
    """Yield searches of ever longer suffixes of a history. Each starts at an operation that determines the value."""
    expires = any(each.expires_after is not None for each in (*answered, *unknown))
    anchors = [
        each
        for each in answered
        if each.returned < before and each.outcome == "ok" and each.action in {"get", "put", "increment"}
        if not each.keeps_expiry
    ]
    for anchor in (anchors[-distance] for distance in SUFFIX_DISTANCES if distance <= len(anchors)):
        first = replace(anchor, if_version=None)
        if anchor.action != "put":
            action: Action = "delete" if anchor.result is None else "put"
            expiry = anchor.called if expires else None
            first = replace(
                first, action=action, value=anchor.result, result=None, expires_after=expiry, expires_by=None
            )
        overlapping = [
            replace(each, outcome="unknown")
            for each in answered
            if each.called <= anchor.returned and anchor.called <= each.returned
            if each is not anchor and not each.is_read_only
        ]
        yield _Search([first, *(each for each in answered if each.called > anchor.returned)], [*unknown, *overlapping])


def _version_conflict(answered: Sequence[Operation]) -> tuple[str, Operation, Operation] | None:
    """Return two operations whose versions contradict each other, if any. `answered` must be in call order."""
    writers: dict[int, Operation] = {}
    readers: dict[int, Operation] = {}
    by_return = sorted((each for each in answered if each.version), key=lambda each: each.returned, reverse=True)
    newest = None  # of the operations that have returned, the one with the highest version
    for operation in answered:
        while by_return and by_return[-1].returned < operation.called:
            returned = by_return.pop()
            if newest is None or _lowest_version(returned, after=True) > _lowest_version(newest, after=True):
                newest = returned
        if newest and _lowest_version(operation) < _lowest_version(newest, after=True):
            return "the version decreased", newest, operation
        if not operation.version:
            continue
        if operation.creates_version and (other := writers.setdefault(operation.version, operation)) is not operation:
            return "two writes received the same version", other, operation
        if (
            operation.action == "get"
            and (other := readers.setdefault(operation.version, operation)).result != operation.result
        ):
            return "one version has two values", other, operation
    return None


def _missed_write(answered: Sequence[Operation]) -> tuple[str, Operation, Operation] | None:
    """Return a write, and a put that succeeded afterwards although it required an unchanged key, if any."""
    writes = [each for each in answered if each.creates_version]
    for put in writes:
        if put.unchanged_since is not None:
            start = bisect_right(writes, put.unchanged_since, key=lambda each: each.called)
            for write in writes[start : bisect_left(writes, put.called, key=lambda each: each.called)]:
                if write.returned < put.called:
                    return "a watch missed a write", write, put
    return None


def _lowest_version(operation: Operation, *, after: bool = False) -> float:
    """Return the answer's lowest nonzero version, or infinity. With `after`, ignore the version that it found."""
    return (None if after else operation.version_found) or operation.version or inf


class _Node(NamedTuple):
    """A point in the search. All operations before `called`, except those in `pending`, have been ordered."""

    called: int
    pending: tuple[int, ...]  # the ranks of the operations that may come next, in ascending order
    state: State
    used: int  # the bit set of the unknown writes that have been applied


class _Search:
    """A depth-first search for a valid order of the answered operations on one key."""

    def __init__(self, answered: Sequence[Operation], unknown: Sequence[Operation]) -> None:
        self._answered = answered
        self._unknown = UnknownWrites(unknown, answered)
        order = sorted(range(len(answered)), key=lambda index: _likely_order(answered[index]))
        self._ranks = {index: rank for rank, index in enumerate(order)}
        self._ranked = [answered[index] for index in order]
        self._returns = [each.returned for each in self._ranked]
        self._versions = [_lowest_version(each) for each in self._ranked]
        self._is_read_only = [each.is_read_only for each in self._ranked]
        self._deepest = self._advance(0, [], State(), 0)

    def run(self, budget_steps: int) -> bool | None:
        """Return whether a valid order exists, or None if the budget is exhausted."""
        seen: set[_Node] = set()
        stack: list[Iterator[_Node | None]] = [iter([self._deepest])]
        steps, deepest, limit = 0, 0, budget_steps
        while stack:
            for node in stack[-1]:
                steps += 1
                if steps + self._unknown.tried > limit:
                    return None
                if node is None or node in seen:
                    continue
                if not node.pending:
                    return True
                seen.add(node)
                if len(stack) > deepest:
                    deepest, self._deepest = len(stack), node
                    limit = steps + self._unknown.tried + budget_steps
                stack.append(self._children(node))
                break
            else:
                stack.pop()
        return False

    def blocked(self) -> list[Operation]:
        """Return the operations that were pending at the deepest point of the search, in the order of their return."""
        return sorted((self._ranked[rank] for rank in self._deepest.pending), key=lambda each: each.returned)

    def evidence(self, operations: Sequence[Operation]) -> tuple[Operation, ...]:
        """Return the operations at which the search failed, their predecessors, and the unanswered writes involved."""
        pending = self.blocked()
        stuck = pending[:SHOWN_OPERATIONS]
        ordered = [each for each in self._answered[: self._deepest.called] if each not in pending]
        writes = [each for each in ordered if not each.is_read_only]
        sources = [
            each
            for each in operations
            if each.action != "get" and each.called <= stuck[0].returned and _may_be_source(each, stuck[0])
        ]
        return _in_call_order([*stuck, *writes[-2:], *ordered[-1:], *sources[-SHOWN_OPERATIONS:]])

    def _children(self, node: _Node) -> Iterator[_Node | None]:
        """Yield the nodes that follow `node`, the most likely first, and None for each attempt that fails."""
        state = node.state
        for rank in node.pending:
            # A read that matches the current state can be ordered now, without considering alternatives.
            is_candidate = self._is_read_only[rank] and self._versions[rank] in (state.version, inf)
            if is_candidate and self._step(state, rank) == state:
                yield self._after(node, rank, state, node.used)
                return
        lowest = self._versions[node.pending[0]]  # A higher version cannot precede this one.
        candidates = [rank for rank in node.pending if self._versions[rank] in (lowest, inf)]
        for rank in candidates:
            if after := self._step(state, rank):
                yield self._after(node, rank, after, node.used)
        now = min(map(self._returns.__getitem__, node.pending))
        for rank in candidates:
            for before, used in self._unknown.branches(state, node.used, self._ranked[rank], now):
                after = self._step(before, rank)
                yield after and self._after(node, rank, after, used)

    def _step(self, state: State, rank: int) -> State | None:
        operation = self._ranked[rank]
        if self._unknown.is_overdue(state, operation):
            state = state.cleared()
        return step(self._unknown.shortened(state), operation)

    def _after(self, node: _Node, rank: int, state: State, used: int) -> _Node:
        pending = list(node.pending)
        pending.remove(rank)
        return self._advance(node.called, pending, state, used)

    def _advance(self, called: int, pending: list[int], state: State, used: int) -> _Node:
        """Return a node whose pending operations include all that were called before the first of them returned."""
        now = min(map(self._returns.__getitem__, pending), default=inf)
        while called < len(self._answered) and self._answered[called].called <= now:
            insort(pending, self._ranks[called])
            now = min(now, self._answered[called].returned)
            called += 1
        return _Node(called, tuple(pending), state, used)


def _likely_order(operation: Operation) -> tuple[float, float, float]:
    counted = operation.result if operation.action in {"increment", "append", "get"} else None
    return _lowest_version(operation), counted if isinstance(counted, int) else inf, operation.returned


def _may_be_source(write: Operation, reader: Operation) -> bool:
    """Return whether `write` may be the origin of the value or version that `reader` reports."""
    if isinstance(write.value, str) and isinstance(reader.result, str):
        return write.value in reader.result
    if write.outcome in {"unknown", "not_applied"}:
        return isinstance(write.value, int) and isinstance(reader.result, int)
    return write.creates_version and write.version is not None and write.version == reader.version_found


def _in_call_order(operations: Iterable[Operation]) -> tuple[Operation, ...]:
    return tuple(sorted(dict.fromkeys(operations), key=lambda each: (each.called, each.returned)))


def describe(operation: Operation) -> str:
    """Format an operation as one line."""

    def shown(*names: str) -> list[str]:
        values = ((name, getattr(operation, name)) for name in names)
        return [f"{name}={_shorten(repr(value))}" for name, value in values if value is not None]

    times = "expires_after", "expires_by", "unchanged_since"
    arguments = ", ".join(shown("value", "if_version", "minimum", "maximum", *times))
    arguments += ", keeps_expiry" * operation.keeps_expiry + ", replaces_expiry" * operation.replaces_expiry
    is_absent = operation.action == "get" and operation.outcome == "ok" and operation.result is None
    answer = " ".join(["absent" if is_absent else operation.outcome, *shown("result", "version", "expires_at")])
    client = f" client {operation.client!r}" if operation.client else ""
    return f"[{operation.called}, {operation.returned}]{client} {operation.action}({arguments}) -> {answer}"


def _shorten(text: str, characters: int = 30) -> str:
    return text if len(text) <= 2 * characters else f"{text[:characters]}...{text[-characters:]}"
