"""A timer heap for calls. Stale entries are skipped and periodically removed."""

from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any

from zdynamo.client.engine.calls import Batch, Call

STALE_MAX = 1024  # The heap is rebuilt when it exceeds twice the active timers by this many entries.


class Timers:
    """The timers of pending client calls.

    Invariant: no finished submission is referenced, because a large batch may have a distant deadline.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[int, int]] = []  # (due time, timer ID)
        self._waiting: dict[int, Call[Any] | Batch[Any]] = {}  # By active timer ID.
        self._numbers = count(1)

    def __len__(self) -> int:
        return len(self._heap)

    def wake(self, submission: Call[Any] | Batch[Any], at_ms: int) -> None:
        """Set the submission's timer, replacing any earlier timer."""
        self._waiting.pop(submission.timer, None)
        number = submission.timer = next(self._numbers)
        self._waiting[number] = submission
        heappush(self._heap, (at_ms, number))
        if len(self._heap) > 2 * len(self._waiting) + STALE_MAX:
            self._heap = [entry for entry in self._heap if entry[1] in self._waiting]
            heapify(self._heap)

    def forget(self, submission: Call[Any] | Batch[Any]) -> None:
        self._waiting.pop(submission.timer, None)

    def due(self, now_ms: int) -> list[Call[Any] | Batch[Any]]:
        """Remove and return the submissions whose timers are due."""
        found = []
        while self._heap and self._heap[0][0] <= now_ms:
            submission = self._waiting.pop(heappop(self._heap)[1], None)
            if submission is not None:
                found.append(submission)
        return found

    @property
    def next_due_ms(self) -> int | None:
        """The time of the next timer, or None if no timer is set."""
        heap = self._heap
        while heap and heap[0][1] not in self._waiting:
            heappop(heap)
        return heap[0][0] if heap else None
