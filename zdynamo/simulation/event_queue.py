"""The event queue that drives virtual time."""

import heapq
from collections.abc import Callable
from typing import Any


class EventQueue:
    """Runs actions in order of their due time. Simultaneous actions run in the order in which they were scheduled."""

    def __init__(self) -> None:
        self.time_ms = 0
        self._entries: list[tuple[int, int, Callable[..., object], tuple[Any, ...]]] = []
        self._sequence = 0

    def at(self, time_ms: int, action: Callable[..., object], *arguments: Any) -> None:
        self._sequence += 1
        heapq.heappush(self._entries, (time_ms, self._sequence, action, arguments))

    def run_to(self, end_ms: int) -> None:
        """Advance to `end_ms`, running every action due by then, including newly scheduled ones."""
        entries, pop = self._entries, heapq.heappop
        while entries and entries[0][0] <= end_ms:
            self.time_ms, _, action, arguments = pop(entries)
            action(*arguments)
        self.time_ms = end_ms
