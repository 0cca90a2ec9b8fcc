"""Which call is due next: a heap of times. Entries of what has ended are skipped, and swept out before they pile up."""

from heapq import heapify, heappop, heappush
from itertools import count
from typing import Any

from zdynamo.client.engine.calls import Batch, Call

STALE_MAX = 1024  # entries beyond two for each that waits; then the heap is swept


class Timers:
    """Invariant: nothing is kept here that has ended. A batch may be large, and its deadline far away."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, int]] = []  # due, number
        self._waiting: dict[int, Call[Any] | Batch[Any]] = {}  # by the number of the entry that counts
        self._numbers = count(1)

    def __len__(self) -> int:
        return len(self._heap)

    def wake(self, submission: Call[Any] | Batch[Any], at_ms: int) -> None:
        """Replaces the time set before."""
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
        """Take out what is due."""
        found = []
        while self._heap and self._heap[0][0] <= now_ms:
            submission = self._waiting.pop(heappop(self._heap)[1], None)
            if submission is not None:
                found.append(submission)
        return found

    @property
    def next_due_ms(self) -> int | None:
        """None: not before something else has happened."""
        heap = self._heap
        while heap and heap[0][1] not in self._waiting:
            heappop(heap)
        return heap[0][0] if heap else None
