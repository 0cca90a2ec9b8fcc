"""The timers of calls. Calls that start together are due in the same millisecond, and share one heap entry."""

from heapq import heappop, heappush

from zdynamo.client.engine.calls import Timed

STALE_MAX = 1024  # Unused times are removed when the heap has grown by this many entries, and has also doubled.


class Timers:
    """The timers of pending client calls.

    Invariant: no finished submission is referenced, because a large batch may have a distant deadline.
    """

    def __init__(self) -> None:
        self._heap: list[int] = []  # The keys of `_waiting`.
        self._waiting: dict[int, dict[Timed, None]] = {}  # Ordered sets by due time. A set may have become empty.
        self._length_max = STALE_MAX

    def __len__(self) -> int:
        return len(self._heap)

    def wake(self, submission: Timed, at_ms: int) -> None:
        """Set the submission's timer, replacing any earlier timer."""
        if submission.timer:
            self.forget(submission)
        if at_ms not in self._waiting:
            self._add_time(at_ms)
        timer = submission.timer = self._waiting[at_ms]
        timer[submission] = None

    def forget(self, submission: Timed) -> None:
        if submission.timer:
            del submission.timer[submission]
        submission.timer = None

    def due(self, now_ms: int) -> list[Timed]:
        """Remove and return the submissions whose timers are due."""
        found: list[Timed] = []
        while self._heap and self._heap[0] <= now_ms:
            found += self._waiting.pop(heappop(self._heap))
        for submission in found:
            submission.timer = None
        return found

    @property
    def next_due_ms(self) -> int | None:
        """The time of the next timer, or None if no timer is set."""
        heap = self._heap
        while heap and not self._waiting[heap[0]]:
            del self._waiting[heappop(heap)]
        return heap[0] if heap else None

    def _add_time(self, at_ms: int) -> None:
        if len(self._heap) >= self._length_max:
            self._waiting = {due_ms: timer for due_ms, timer in self._waiting.items() if timer}
            self._heap = sorted(self._waiting)
            self._length_max = 2 * len(self._heap) + STALE_MAX
        self._waiting[at_ms] = {}
        heappush(self._heap, at_ms)
