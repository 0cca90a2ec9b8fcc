"""How long may a member be silent? As the intervals between its last heartbeats say (phi accrual, Hayashibara 2004).

phi = -log10(chance that the next heartbeat comes even later than now), by a logistic approximation of the normal
distribution's tail. Its inverse is worked out once: a silence is then judged by one comparison.
"""

import math
from collections import deque

WINDOW = 100  # intervals remembered; the oldest is forgotten
DEVIATION_MIN_MS = 100.0  # a machine that is busy for a moment is not dead
PHI_MAX = 300.0
LINEAR, CUBIC = 1.5976, 0.070566  # of the approximation


def phi(silence_ms: float, mean_ms: float, deviation_ms: float) -> float:
    """The suspicion after a silence."""
    y = (silence_ms - mean_ms) / deviation_ms
    exponent = y * (LINEAR + CUBIC * y * y)
    if exponent > PHI_MAX * math.log(10):
        return PHI_MAX
    late = math.exp(-exponent)
    return -math.log10(late / (1.0 + late)) if silence_ms > mean_ms else -math.log10(1.0 - 1.0 / (1.0 + late))


def deviations_at(threshold: float) -> float:
    """How many deviations beyond the mean a silence is when phi reaches the threshold: the real root of the cubic."""
    wanted = min(threshold, PHI_MAX) * math.log(10)
    exponent = wanted if wanted > 40 else math.log(math.expm1(wanted))
    half, third = exponent / CUBIC / 2, LINEAR / CUBIC / 3
    root = math.sqrt(half * half + third**3)
    return math.cbrt(half + root) + math.cbrt(half - root)


class ArrivalWindow:
    """The intervals between the last heartbeats of one member."""

    def __init__(self, expected_ms: int) -> None:
        """`expected_ms`: between two heartbeats, until there are some."""
        self.mean_ms = float(expected_ms)
        self.deviation_ms = max(DEVIATION_MIN_MS, expected_ms / 4)
        self._intervals: deque[int] = deque(maxlen=WINDOW)
        self._last_at_ms: int | None = None

    def add(self, now_ms: int, *, learn: bool) -> None:
        """A heartbeat has come. `learn`: the member was alive since the last one, so the interval is a usual one."""
        if learn and self._last_at_ms is not None and now_ms > self._last_at_ms:
            self._intervals.append(now_ms - self._last_at_ms)
            count = len(self._intervals)
            mean_ms = self.mean_ms = sum(self._intervals) / count
            variance = sum([each * each for each in self._intervals]) / count - mean_ms * mean_ms
            self.deviation_ms = max(math.sqrt(max(0.0, variance)), DEVIATION_MIN_MS, mean_ms / 4)
        self._last_at_ms = now_ms

    def shift(self, stalled_ms: int) -> None:
        """This node stood still for so long."""
        if self._last_at_ms is not None:
            self._last_at_ms += stalled_ms

    def silence_ms(self, deviations: float) -> int:
        """The longest silence that is at most so many deviations beyond the mean."""
        return math.ceil(self.mean_ms + deviations * self.deviation_ms)

    def phi(self, silence_ms: int) -> float:
        return phi(silence_ms, self.mean_ms, self.deviation_ms)
