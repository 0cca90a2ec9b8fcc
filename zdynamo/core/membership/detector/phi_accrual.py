"""The phi accrual failure detector, which derives a timeout from recent heartbeat intervals (Hayashibara 2004).

phi is -log10 of the probability that the next heartbeat is still to come, using a logistic approximation of the normal
distribution's tail. The inverse is computed once, so each check needs only one comparison.
"""

import math
from collections import deque

WINDOW = 100  # Number of recent intervals to keep.
DEVIATION_MIN_MS = 100.0  # Keeps a briefly busy machine from appearing dead.
PHI_MAX = 300.0
LINEAR, CUBIC = 1.5976, 0.070566  # Coefficients of the approximation.


def phi(silence_ms: float, mean_ms: float, deviation_ms: float) -> float:
    """Return the suspicion level after `silence_ms` without a heartbeat."""
    y = (silence_ms - mean_ms) / deviation_ms
    exponent = y * (LINEAR + CUBIC * y * y)
    if abs(exponent) > PHI_MAX * math.log(10):  # `exp` would overflow.
        return PHI_MAX if exponent > 0 else 0.0
    late = math.exp(-exponent)
    return -math.log10(late / (1.0 + late)) if silence_ms > mean_ms else -math.log10(1.0 - 1.0 / (1.0 + late))


def deviations_at(threshold: float) -> float:
    """Return the number of standard deviations above the mean at which phi reaches `threshold` (a cubic's root)."""
    log_threshold = min(threshold, PHI_MAX) * math.log(10)
    exponent = log_threshold if log_threshold > 40 else math.log(math.expm1(log_threshold))
    half, third = exponent / CUBIC / 2, LINEAR / CUBIC / 3
    root = math.sqrt(half * half + third**3)
    return math.cbrt(half + root) + math.cbrt(half - root)


class ArrivalWindow:
    """The intervals between the last heartbeats of one member."""

    def __init__(self, expected_ms: int) -> None:
        """Assume an interval of `expected_ms` until one has been measured."""
        self.mean_ms = float(expected_ms)
        self.deviation_ms = max(DEVIATION_MIN_MS, expected_ms / 4)
        self._intervals: deque[int] = deque()
        self._sum = self._sum_of_squares = 0
        self._last_at_ms: int | None = None

    def add(self, now_ms: int, *, learn: bool) -> None:
        """Record a heartbeat. Sample its interval only if `learn` is true, meaning that the member is alive."""
        if learn and self._last_at_ms is not None and now_ms > self._last_at_ms:
            added = now_ms - self._last_at_ms
            dropped = self._intervals.popleft() if len(self._intervals) == WINDOW else 0
            self._intervals.append(added)
            self._sum += added - dropped
            self._sum_of_squares += added * added - dropped * dropped
            count = len(self._intervals)
            mean_ms = self.mean_ms = self._sum / count
            variance = self._sum_of_squares / count - mean_ms * mean_ms
            self.deviation_ms = max(math.sqrt(max(0.0, variance)), DEVIATION_MIN_MS, mean_ms / 4)
        self._last_at_ms = now_ms

    def shift(self, stalled_ms: int) -> None:
        """Exclude a pause of this node from the current interval."""
        if self._last_at_ms is not None:
            self._last_at_ms += stalled_ms

    def silence_ms(self, deviations: float) -> int:
        """Return the mean interval plus the given number of standard deviations."""
        return math.ceil(self.mean_ms + deviations * self.deviation_ms)

    def phi(self, silence_ms: int) -> float:
        return phi(silence_ms, self.mean_ms, self.deviation_ms)
