"""An adaptive rate limit that keeps background work from slowing down client requests (paper 6.5).

Hinted handoff, anti-entropy and partition transfers report the bytes that they move and ask how long to pause. After
each short interval, the p99 client latency is compared with a baseline, measured while background work is idle or at
its minimum rate. If the latency is clearly higher, the rate is halved; otherwise it is raised. High latency at the
minimum rate has another cause and becomes the new baseline, so background work completes even on a node that is always
busy.
"""

RECORD_BYTES = 512  # Fixed cost of a record, in addition to its size.
LOOKS = 8  # Inspecting this many records costs as much as moving one.
GIFTS = 4  # Sending this many records in a transfer costs as much as receiving and merging one.
FLOOR = 64  # The minimum rate is the maximum rate divided by this.
INTERVAL_MS = 200  # Normal length of a measurement interval.
QUIET_MS = 1_000  # An interval ends after this long, however few responses it has.
ANSWERS_MIN = 20  # With fewer responses in `QUIET_MS`, and concurrency below `WAITING_MIN`, the node counts as idle.
WAITING_MIN = 0.5  # From this average number of concurrent requests, responses are few because they are slow.
SLOWER = 1.4  # The rate is halved when the p99 reaches this multiple of the baseline.
SLOWER_MS = 3  # Smallest increase that counts as a slowdown, because latencies are whole milliseconds.
LEARN = 1 / 16  # Weight of an interval's p99 in the baseline's moving average.
RAISE = 1.15
TOOK_MS_MAX = 1_000  # Recorded latencies are capped at this value.
REST_MS_MAX = 1_000  # Longest single pause, because the rate may rise in the meantime.
DEBT_MS_MAX = 10_000  # Cap on the accumulated pause time, which requests from peers can drive up.


class Throttle:
    """The rate limiter shared by all background work of a node."""

    def __init__(self, bytes_per_s_max: int) -> None:
        self._most = float(bytes_per_s_max)
        self._least = self._most / FLOOR
        self.bytes_per_s = self._most
        self._usual_ms: float | None = None  # The baseline p99 latency.
        self._took = [0] * (TOOK_MS_MAX + 1)  # This interval's latency histogram, indexed by milliseconds.
        self._began_ms = 0  # Start of this interval.
        self._look_at_ms = 0
        self._debt = 0.0  # Bytes spent beyond the allowance for the elapsed time.
        self._paid_at_ms = 0
        self._worked = False  # Background work ran above the minimum rate in this interval.
        self._worked_before = False  # Likewise for the previous interval, which can still affect latencies.

    def answered(self, took_ms: int, now_ms: int, count: int = 1) -> None:
        """Record the latency of `count` client requests that this node coordinated."""
        self._took[took_ms if took_ms < TOOK_MS_MAX else TOOK_MS_MAX] += count
        if now_ms >= self._look_at_ms:
            self._look(now_ms)

    def spend(self, size: int) -> None:
        """Charge `size` bytes of background work. The caller includes `RECORD_BYTES` for each record."""
        self._debt += size
        if self.bytes_per_s > self._least:
            self._worked = True

    def pause_ms(self, now_ms: int) -> int:
        """Return how long background work must pause, or 0 if it may continue. Call again after the pause."""
        if now_ms >= self._look_at_ms:
            self._look(now_ms)
        self._pay(now_ms)
        return min(int(self._debt * 1000 / self.bytes_per_s), REST_MS_MAX)

    def _pay(self, now_ms: int) -> None:
        debt = min(self._debt, self.bytes_per_s * DEBT_MS_MAX / 1000)
        self._debt = max(0.0, debt - self.bytes_per_s * (now_ms - self._paid_at_ms) / 1000)
        self._paid_at_ms = now_ms

    def _look(self, now_ms: int) -> None:
        """End the interval and adjust the rate, if there are enough responses or `QUIET_MS` has passed."""
        answers = sum(self._took)
        if answers < ANSWERS_MIN and now_ms < self._began_ms + QUIET_MS:
            self._look_at_ms = min(now_ms + INTERVAL_MS, self._began_ms + QUIET_MS)
            return
        self._pay(now_ms)
        if answers < ANSWERS_MIN and self._waiting(now_ms) < WAITING_MIN:
            self.bytes_per_s = self._most
        else:
            self._adapt(_p99(self._took, answers), felt=self._worked or self._worked_before)
        self._took = [0] * len(self._took)
        self._worked_before, self._worked = self._worked, False
        self._began_ms, self._look_at_ms = now_ms, now_ms + INTERVAL_MS

    def _waiting(self, now_ms: int) -> float:
        """Return the average number of concurrent requests in this interval (Little's law)."""
        return sum(took_ms * count for took_ms, count in enumerate(self._took)) / max(1, now_ms - self._began_ms)

    def _adapt(self, p99_ms: int, *, felt: bool) -> None:
        """Update the baseline and the rate. `felt` means that background work may have affected `p99_ms`."""
        usual_ms = self._usual_ms
        if usual_ms is None and felt:  # Measure a baseline first.
            self.bytes_per_s = self._least
            return
        if usual_ms is None:
            usual_ms = self._usual_ms = float(p99_ms)
        elif not felt or p99_ms < usual_ms:
            self._usual_ms = usual_ms + (p99_ms - usual_ms) * LEARN
        if p99_ms < max(usual_ms * SLOWER, usual_ms + SLOWER_MS):
            self.bytes_per_s = min(self._most, self.bytes_per_s * RAISE)
        elif self._worked:
            self.bytes_per_s = max(self._least, self.bytes_per_s / 2)


def _p99(counts: list[int], total: int) -> int:
    """Return the 99th percentile of a histogram of `total` samples, whose indexes are the values."""
    above = total // 100  # Number of samples that may exceed the result.
    for value in range(len(counts) - 1, -1, -1):
        above -= counts[value]
        if above < 0:
            return value
    return 0
