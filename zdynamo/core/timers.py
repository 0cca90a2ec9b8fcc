"""Timers with which the components of a node schedule their own work, so that none needs polling."""

from collections.abc import Callable
from typing import Any

NEVER = 2**63


class Timer:
    """A one-shot timer that calls `callback` when due. Its component must then set it again."""

    __slots__ = ("_timers", "callback", "due_ms")

    callback: Callable[[], Any]

    def __init__(self, timers: "Timers") -> None:
        self._timers = timers
        self.due_ms = NEVER

    def set(self, due_ms: int) -> None:
        """Replace the due time. `NEVER` cancels the timer."""
        before_ms, self.due_ms = self.due_ms, due_ms
        timers = self._timers
        if due_ms < timers.next_due_ms:
            timers.next_due_ms = due_ms
        elif before_ms == timers.next_due_ms:
            timers.next_due_ms = min(timer.due_ms for timer in timers.all)

    def by(self, due_ms: int) -> None:
        """Ensure that the timer is due no later than `due_ms`."""
        if due_ms < self.due_ms:
            self.set(due_ms)


class Timers:
    """All timers of one node. Times are monotonic."""

    def __init__(self) -> None:
        self.all: list[Timer] = []
        self.next_due_ms = NEVER

    def add(self, callback: Callable[[], Any] | None = None) -> Timer:
        """Create a timer. If `callback` is omitted, assign it before the timer is due."""
        timer = Timer(self)
        if callback:
            timer.callback = callback
        self.all.append(timer)
        return timer

    def due(self, now_ms: int) -> list[Timer]:
        """Return the timers that are due, and clear them."""
        due = [timer for timer in self.all if timer.due_ms <= now_ms]
        for timer in due:
            timer.set(NEVER)
        return due
