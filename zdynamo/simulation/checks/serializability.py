"""Check that a history of transactions is strictly serializable, and that its outcomes are truthful.

Every write appends a unique *label* to some *journal*, which is a key that is never deleted. The final journals thus
show which calls with an unknown outcome took effect. A search in the manner of Wing and Gong then looks for one order
of all calls that respects real time and explains everything that they observed.

Example:
    history = [Call(0, 1, "committed", {"t1": [Access("journal", "append", "t1 ")]})]
    violations = list(check(history, labels=["t1"]))
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import inf
from typing import Any, Literal, NamedTuple

from msgspec import Struct

from zdynamo.simulation.checks.client_invariants import Violation

SHOWN_CALLS = 6  # The most calls in the description of a violation.
SHOWN_CHARACTERS = 40

Value = str | int | None  # None if the key is absent.
Outcome = Literal["committed", "not committed", "unknown"]
State = dict[str, tuple[Value, bool]]  # By key, its value and whether that may expire.

CONDITIONS: dict[str, Callable[[Any, Any], bool]] = {
    "is": lambda found, value: found == value,
    "is not": lambda found, value: found != value,
    "ends with": lambda found, value: (found or "").endswith(value),
    "at least": lambda found, value: (found or 0) >= value,
    "below": lambda found, value: (found or 0) < value,
}
CHANGES: dict[str, Callable[[Any, Any], Value]] = {
    "put": lambda found, value: value,
    "put with a TTL": lambda found, value: value,
    "increment": lambda found, value: (found or 0) + value,
    "append": lambda found, value: (found or "") + value,
}


class Access(NamedTuple):
    """One of the `CONDITIONS` that held for a key, or one of the `CHANGES`. A delete is a put of None."""

    key: str
    action: str
    value: Value


class Call(Struct):
    """A read or a write of any keys, including its repetitions with the same idempotency key."""

    called: float
    returned: float = inf
    outcome: Outcome = "unknown"
    runs: dict[str, list[Access]] = {}  # By label, the alternative writes. At most one of them may take effect.
    observed: list[Access] = []  # The conditions that the response implies. After a commit, they follow the writes.

    @property
    def words(self) -> list[str]:
        """The words of the text values that the call has read. Those of a read of all journals are its labels."""
        return [word for access in self.observed if isinstance(access.value, str) for word in access.value.split()]

    def as_of_backup(self, began: float, ended: float) -> "Call":
        """Return the call as a restored cluster must explain it, if the backup's moment was between the two times."""
        if self.returned < began:
            return self
        return Call(self.called, self.returned, "unknown" if self.called <= ended else "not committed", self.runs)

    def __str__(self) -> str:
        runs = "".join(f" {label} {_format(accesses)};" for label, accesses in self.runs.items())
        return f"[{self.called:.0f}, {self.returned:.0f}]{runs} {self.outcome} {_format(self.observed)}"


class _Entry(NamedTuple):
    """A call that must take effect, at one moment of an interval."""

    called: float
    returned: float
    accesses: list[Access]
    call: Call


class _Node(NamedTuple):
    """A point in the search. All entries before `called`, except those in `ready`, have been ordered."""

    called: int
    ready: tuple[int, ...]  # The entries that may come next, in the order of their return.
    state: State


def check(history: Sequence[Call], labels: Iterable[str]) -> Iterator[Violation]:
    """Check a history in which every key starts absent. `labels` are those of the final journals."""
    counts = Counter(labels)
    last_read = {each.key: each.value for call in history for each in call.observed if each.action == "is"}
    entries = []
    for call in history:
        applied = [label for label in call.runs for _ in range(counts[label])]
        if len(applied) > 1:
            yield Violation("truthful-outcomes", f"a call took effect {len(applied)} times: {call}")
        elif call.runs and call.outcome == ("not committed" if applied else "committed"):
            yield Violation("truthful-outcomes", f"a call {'took' if applied else 'has no'} effect: {call}")
        if accesses := [*_pin_appends(call.runs[applied[0]] if applied else (), last_read), *call.observed]:
            entries.append(_Entry(call.called, inf if call.outcome == "unknown" else call.returned, accesses, call))
    if blocked := _search(sorted(entries, key=lambda entry: entry.called)):
        yield Violation("serializable", blocked)


def _pin_appends(accesses: Iterable[Access], last_read: dict[str, Value]) -> Iterator[Access]:
    """Require each append to follow the labels that precede its own in the last read of its journal.

    That read requires the same, but the search would try every order of concurrent appends before it got there.
    """
    for access in accesses:
        if access.action == "append":
            earlier, label, _ = f" {last_read.get(access.key)}".partition(f" {access.value}")
            if label:
                yield Access(access.key, "is", f"{earlier[1:]} " if earlier else None)
        yield access


def _search(entries: Sequence[_Entry]) -> str:
    """Return "" if the entries, which are in call order, can be ordered. Otherwise describe the furthest attempt."""
    furthest = _advance(entries, 0, [], {})
    stack = [furthest]
    seen = set()
    while stack:
        node = stack.pop()
        if not node.ready:
            return ""
        furthest = max(furthest, node, key=lambda each: each.called - len(each.ready))
        for index, state in _successors(entries, node):
            after = _advance(entries, node.called, [each for each in node.ready if each != index], state)
            if (identity := (after.called, after.ready, frozenset(state.items()))) not in seen:
                seen.add(identity)
                stack.append(after)
    values = ", ".join(f"{key} {_shorten(value)}" for key, (value, _) in sorted(furthest.state.items()))
    calls = (str(entries[index].call) for index in furthest.ready[:SHOWN_CALLS])
    return "\n  ".join([f"no order explains any of these calls after the state {values}:", *calls])


def _advance(entries: Sequence[_Entry], called: int, ready: list[int], state: State) -> _Node:
    """Return a node whose ready entries include all that were called before the first of them returned."""
    while called < len(entries) and all(entries[called].called <= entries[index].returned for index in ready):
        ready.append(called)
        called += 1
    return _Node(called, tuple(sorted(ready, key=lambda index: entries[index].returned)), state)


def _successors(entries: Sequence[_Entry], node: _Node) -> list[tuple[int, State]]:
    """Return the entries that can come next with their resulting states. The most likely one is last."""
    successors = []
    for index in reversed(node.ready):
        accesses = entries[index].accesses
        if (state := _apply(accesses, node.state)) is not None:
            if state == node.state and all(access.action in CONDITIONS for access in accesses):
                return [(index, state)]  # A read that fits now needs no alternative.
            successors.append((index, state))
    return successors


def _apply(accesses: Iterable[Access], before: State) -> State | None:
    """Return the state after the accesses, or None if a condition fails. A value expires only if one requires it."""
    state = dict(before)
    for key, action, value in accesses:
        found, may_expire = state.get(key, (None, False))
        if action in CHANGES:
            state[key] = CHANGES[action](found, value), action == "put with a TTL"
        elif not CONDITIONS[action](found, value):
            if not (may_expire and CONDITIONS[action](None, value)):
                return None
            state[key] = None, False
    return state


def _format(accesses: Iterable[Access]) -> str:
    return ", ".join(f"{key} {action} {_shorten(value)}" for key, action, value in accesses)


def _shorten(value: Value) -> str:
    """Format a value, or the end of a journal."""
    return repr(value)[-SHOWN_CHARACTERS:]
