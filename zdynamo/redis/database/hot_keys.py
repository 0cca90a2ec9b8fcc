"""Keeps the writers of a hot key from starving the compare-and-set of another gateway.

A compare-and-set succeeds only if no write occurs between it and its read. A gateway that writes continuously leaves no
such gap, and cannot see that others are failing. Every gateway therefore delays new writes to its hot keys at the start
of each period of the cluster's time. Only batches that have had a conflict continue in this *quiet window*.
"""

from collections import Counter

PERIOD_MS = 250
HOT_WRITES = 8  # A key is hot if this process wrote it this many times in the previous period.
WINDOW_MS_MIN, WINDOW_MS_MAX = 10, 100
WINDOW_ROUNDS = 4  # Enough for the writes in flight, a failed compare-and-set, a read and a successful one.


class HotKeys:
    """Counts the writes of the current period, whose length bounds the tables. Keys are identified by their hashes."""

    def __init__(self) -> None:
        self._period = 0
        self._writes: Counter[int] = Counter()
        self._elapsed_ms = 0  # The total latency of those writes.
        self._hot: set[int] = set()
        self._window_ms = 0

    def record(self, key: int, elapsed_ms: int, now_ms: int) -> None:
        """Count a write that took `elapsed_ms` and completed at `now_ms` of the cluster's time."""
        self._advance(now_ms)
        self._writes[key] = self._writes.get(key, 0) + 1
        self._elapsed_ms += elapsed_ms

    def delay_ms(self, key: int, now_ms: int) -> int:
        """Return the time for which a new write must wait, which is zero outside the key's quiet window."""
        self._advance(now_ms)
        return max(0, self._window_ms - now_ms % PERIOD_MS) if key in self._hot else 0

    def _advance(self, now_ms: int) -> None:
        period = now_ms // PERIOD_MS
        if period == self._period:
            return
        writes = self._writes if period == self._period + 1 else Counter()
        self._hot = {key for key, count in writes.items() if count >= HOT_WRITES}
        rounds_ms = WINDOW_ROUNDS * self._elapsed_ms // max(1, writes.total())
        self._window_ms = min(WINDOW_MS_MAX, max(WINDOW_MS_MIN, rounds_ms))
        self._period, self._writes, self._elapsed_ms = period, Counter(), 0
