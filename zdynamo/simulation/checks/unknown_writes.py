"""The writes of one key whose outcome is unknown, and the ways in which they can explain an answer.

An unknown write may take effect at any time after its call, or never. Trying every subset at every point is
exponential, so the search applies these writes only immediately before an answered operation that depends on them.
Each such sequence is reduced to at most one removal, then at most one put, then increments or appends.

These approximations keep the sequences short. Each accepts more histories, so none can report a false violation:

- After an unknown touch, no value of the key is required to expire. If it replaces the expiry, every value may
  expire from that expiry on.
- An unknown increment has no bounds.
- After an unknown put that keeps the expiry, the value may expire at any time.
- A condition on a version that no answer reports is assumed to hold if that version can still occur.
- Versions are compared only by order, so any number of unknown writes fit between two versions.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from math import inf

from msgspec.structs import replace

from zdynamo.simulation.checks.register_model import Operation, State, Value, execute

Branch = tuple[State, int]  # a state, and the bit set of the unknown writes that have been applied


@dataclass(slots=True)
class _Group:
    """Unknown writes that no answer can tell apart. They are applied in call order."""

    write: Operation
    is_read: bool  # whether a get returned the written text
    calls: list[tuple[float, int]] = field(default_factory=list)  # the call time and the bit of each write

    def next_bit(self, used: int, now: float) -> int:
        """Return the bit of the first unused write that was called by `now`, or 0."""
        return next((bit for called, bit in self.calls if called <= now and not used & bit), 0)


class UnknownWrites:
    """The unknown writes of one key. `tried` counts the steps taken, for the search budget."""

    def __init__(self, unknown: Sequence[Operation], answered: Sequence[Operation]) -> None:
        """Group the writes, using `answered` to determine the values and versions that clients observed."""
        self.tried = 0
        gets = [each for each in answered if each.action == "get"]
        self._values = {each.version: each.result for each in gets if each.version}
        self._created = {each.version for each in answered if each.creates_version and each.version}
        self._reported = {0, *(each.version for each in answered), *(each.version_found for each in answered)}
        self._first_touch = min((each.called for each in unknown if each.action == "touch"), default=inf)
        shortened = (each.expires_after for each in unknown if each.replaces_expiry and each.expires_after is not None)
        self._first_expiry = min(shortened, default=inf)
        texts = "\0".join({each.result for each in gets if isinstance(each.result, str)}) if unknown else ""
        groups: dict[Operation, _Group] = {}
        for index, write in enumerate(sorted(unknown, key=lambda each: each.called)):
            is_read = isinstance(write.value, str) and write.value in texts
            value = "\0" * len(write.value) if isinstance(write.value, str) and not is_read else write.value
            identical = replace(write, called=0, returned=0, value=value, expires_by=None, client="")
            if write.keeps_expiry:
                identical = replace(identical, keeps_expiry=False, expires_after=0)
            groups.setdefault(identical, _Group(identical, is_read)).calls.append((write.called, 1 << index))
        # Prefer the writes that later answers are least likely to need, and then the most recent ones.
        ordered = sorted(groups.values(), key=lambda each: (each.is_read, not each.write.if_version, -each.calls[0][0]))
        self._puts = [each for each in ordered if each.write.action == "put"]
        self._modifiers = [each for each in ordered if each.write.action in {"increment", "append"}]
        self._removers = [each for each in ordered if each.write.action == "delete"] + [
            each for each in self._puts if each.write.expires_after is not None
        ]
        self._only_adds = all(not isinstance(each.value, int) or each.value >= 0 for each in unknown)

    def is_overdue(self, state: State, operation: Operation) -> bool:
        """Return whether the value must have expired before the operation was called."""
        return state.expires_by < operation.called and state.expires_by < self._first_touch

    def shortened(self, state: State) -> State:
        """Return the state with the earliest expiry that an unknown touch may have given it."""
        is_affected = state.value is not None and self._first_expiry < state.expires_after
        return state._replace(expires_after=self._first_expiry) if is_affected else state

    def branches(self, state: State, used: int, goal: Operation, now: float) -> Iterator[Branch]:
        """Yield the states that expiry and the unknown writes called by `now` can produce just before `goal`."""
        version = goal.version_found
        if version == 0:
            yield from self._removals(state, used, now)
            return
        is_blind = goal.action in {"put", "delete"} and goal.result is None and not goal.keeps_expiry
        if version is None and is_blind and goal.outcome == "ok":
            return  # The goal overwrites any state.
        if version is not None and (version <= state.highest or version in self._created):
            return
        yield from self._writes(state, used, goal, now)
        for cleared, now_used in self._removals(state, used, now):
            yield cleared, now_used
            yield from self._writes(cleared, now_used, goal, now)

    def _removals(self, state: State, used: int, now: float) -> Iterator[Branch]:
        if state.value is None:
            return
        if min(state.expires_after, self._first_expiry) <= now:
            yield state.cleared(), used
            return
        for group in self._removers:
            self.tried += 1
            is_due = group.write.action == "delete" or (group.write.expires_after or 0) <= now
            if is_due and self._may_apply(group.write, state) and (bit := group.next_bit(used, now)):
                yield state.cleared(), used | bit

    def _writes(self, state: State, used: int, goal: Operation, now: float) -> Iterator[Branch]:
        target = self._target(goal)
        yield from self._modifications(state, used, goal, now)
        for group in self._puts:
            self.tried += 1
            if not self._may_apply(group.write, state) or not self._may_reach(group.write.value, target, goal):
                continue
            if (bit := group.next_bit(used, now)) and (written := execute(state, group.write)):
                yield written, used | bit
                if _depends_on_value(goal, target):
                    yield from self._modifications(written, used | bit, goal, now)

    def _modifications(self, state: State, used: int, goal: Operation, now: float) -> Iterator[Branch]:
        """Yield the results of increments or appends, shortest sequence first."""
        target = self._target(goal)
        queue = [(state, used, 0)]
        for before, was_used, first in queue:
            for index in range(first, len(self._modifiers)):
                self.tried += 1
                group = self._modifiers[index]
                bit = group.next_bit(was_used, now)
                after = execute(before, group.write) if bit else None
                if after is None or not self._may_reach(after.value, target, goal):
                    continue
                yield after, was_used | bit
                if _depends_on_value(goal, target):
                    commutes = group.write.action == "increment" and before.value is not None
                    queue.append((after, was_used | bit, index if commutes else 0))

    def _may_apply(self, write: Operation, state: State) -> bool:
        if write.if_version is None or write.if_version == state.version:
            return True
        return write.if_version not in self._reported and write.if_version > state.highest

    def _target(self, goal: Operation) -> Value | None:
        """Return the value that `goal` must find, or None if it is unknown. For an append, only its length counts."""
        if goal.action == "get":
            return goal.result
        if goal.outcome == "ok" and isinstance(goal.result, int):
            if isinstance(goal.value, int) and goal.action == "increment":
                return goal.result - goal.value
            if isinstance(goal.value, str) and goal.action == "append":
                return " " * (goal.result - len(goal.value))
        return self._values.get(goal.version_found or 0)

    def _may_reach(self, value: Value | None, target: Value | None, goal: Operation) -> bool:
        """Return whether increments or appends might turn `value` into `target`."""
        if isinstance(value, int) and isinstance(target, int):
            return value <= target or not self._only_adds
        if isinstance(value, str) and isinstance(target, str):
            return len(value) <= len(target) if goal.action == "append" else target.startswith(value)
        return target is None


def _depends_on_value(goal: Operation, target: Value | None) -> bool:
    """Return whether an answer constrains the value. Otherwise, further writes can wait for an answer that does."""
    return target is not None or (goal.action == "increment" and goal.outcome == "condition_failed")
