"""Estimates the remaining time of work that proceeds partition by partition."""

from collections import deque

SAMPLES = 48  # The estimate uses the pace of this many latest partitions, which is more than are copied concurrently.


class Countdown:
    """The recent history of a number of remaining partitions. Hashing makes partitions about equal in size."""

    def __init__(self, gauge: str) -> None:
        self._gauge = gauge
        self._samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES)  # The time and the number, at each change.

    def update(self, remaining: int, now_ms: int) -> None:
        """Record the number of remaining partitions. An increase begins a new estimate."""
        if self._samples and remaining > self._samples[-1][1]:
            self._samples.clear()
        if not self._samples or remaining < self._samples[-1][1]:
            self._samples.append((now_ms, remaining))

    def statistics(self, now_ms: int) -> dict[str, int]:
        """Return the remaining milliseconds as a gauge, once a partition is complete. They grow while work is stuck."""
        if len(self._samples) < 2 or not (remaining := self._samples[-1][1]):
            return {}
        since_ms, before = self._samples[0]
        return {self._gauge: remaining * (now_ms - since_ms) // (before - remaining)}
