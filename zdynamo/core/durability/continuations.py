"""Calls that a node makes to itself in a later step, once an fsync has finished.

`held_effects.py` withholds only messages. A component that receives a response from its own node must wait in the same
way, or it could act on a write that a power cut then removes.
"""

from collections.abc import Callable

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.core.events import Effect
from zdynamo.core.timers import Timer

Continuation = Callable[[], list[Effect]]


class Continuations:
    """The waiting calls, by fsync. Each belongs to an admitted request, which bounds their number."""

    def __init__(self, syncs: SyncSchedule, timer: Timer) -> None:
        self._syncs = syncs
        self.timer = timer
        timer.callback = self._run
        self.waiting: dict[int, list[Continuation]] = {}

    def add(self, continuation: Continuation, *, after: int = 0) -> None:
        """Schedule a call for the first tick at which the fsync with the number `after` has finished."""
        self.waiting.setdefault(after, []).append(continuation)
        if after <= self._syncs.finished:
            self.timer.by(0)

    def wake(self) -> None:
        """Request a tick if an awaited fsync has finished. Call this after a commit, if any call is waiting."""
        if min(self.waiting) <= self._syncs.finished:
            self.timer.by(0)

    def _run(self) -> list[Effect]:
        due = [self.waiting.pop(fsync) for fsync in sorted(self.waiting) if fsync <= self._syncs.finished]
        return [effect for continuations in due for continuation in continuations for effect in continuation()]
