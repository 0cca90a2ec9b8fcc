"""Histograms of durations."""

from bisect import bisect_left

from zdynamo.protocol.statistics import Histogram

BOUNDS_US = (
    250, 500, 1_000, 1_500, 2_000, 3_000, 4_000, 6_000, 8_000, 12_000, 16_000, 24_000, 32_000, 50_000, 100_000, 250_000,
    500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
)  # fmt: skip  # Inclusive upper bounds of the histogram buckets. An extra bucket counts longer durations.


class DurationRecorder:
    """Accumulates a histogram of durations."""

    __slots__ = ("counts", "sum_us")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_US) + 1)
        self.sum_us = 0

    def add(self, duration_us: int) -> None:
        self.counts[bisect_left(BOUNDS_US, duration_us)] += 1
        self.sum_us += duration_us

    def add_many(self, duration_us: int, count: int) -> None:
        self.counts[bisect_left(BOUNDS_US, duration_us)] += count
        self.sum_us += count * duration_us

    def histogram(self) -> Histogram:
        return Histogram(self.sum_us, tuple(self.counts))
