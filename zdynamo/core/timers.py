"""When the parts of a node have something to do: each says so itself, and nobody asks them."""

from collections.abc import Callable
from typing import Any

NEVER = 2**63


class Timer:
    """Of one part, whose `callback` is called when it is due. Then it is to be set again."""

    __slots__ = ("_timers", "callback", "due_ms")

    callback: Callable[..., Any]

    def __init__(self, timers: "Timers") -> None:
        self._timers = timers
        self.due_ms = NEVER

    def set(self, due_ms: int) -> None:
        """Replaces what was set before. NEVER: there is nothing to do."""
        before_ms, self.due_ms = self.due_ms, due_ms
        timers = self._timers
        if due_ms < timers.next_due_ms:
            timers.next_due_ms = due_ms
        elif before_ms == timers.next_due_ms:
            timers.next_due_ms = min(timer.due_ms for timer in timers.all)

    def by(self, due_ms: int) -> None:
        """Then at the latest."""
        if due_ms < self.due_ms:
            self.set(due_ms)


class Timers:
    """All of one node. Times are monotonic."""

    def __init__(self) -> None:
        self.all: list[Timer] = []
        self.next_due_ms = NEVER

    def add(self) -> Timer:
        timer = Timer(self)
        self.all.append(timer)
        return timer

    def due(self, now_ms: int) -> list[Timer]:
        """Those that are due; they count as rung."""
        due = [timer for timer in self.all if timer.due_ms <= now_ms]
        for timer in due:
            timer.set(NEVER)
        return due
