"""An adaptive rate limit that keeps background work from slowing down client requests (paper 6.5).

Hinted handoff, anti-entropy and partition transfers report the bytes that they move and ask how long to pause. After
each short interval, the p99 client latency is compared with a baseline, measured while background work is idle or at
its minimum rate. If the latency is clearly higher, the rate is halved; otherwise it is raised. High latency at the
minimum rate has another cause and becomes the new baseline, so background work completes even on a node that is always
busy.

Recovery and rebalancing must complete in a known time, so their transfers have a reserved share of the maximum rate.
"""

RECORD_BYTES = 512  # Fixed cost of a record, in addition to its size.
SCAN_DISCOUNT = 8  # Inspecting this many records costs as much as moving one.
SEND_DISCOUNT = 4  # Sending this many records in a transfer costs as much as receiving and merging one.
RATE_RANGE = 64  # The minimum rate is the maximum rate divided by this.
RESERVED_SHARE = 1 / 4  # Transfers may use this share of the maximum rate, whatever the latency.
INTERVAL_MS = 200  # Normal length of a measurement interval.
INTERVAL_MS_MAX = 1_000  # An interval ends after this long, however few responses it has.
RESPONSES_MIN = (
    20  # With fewer responses in `INTERVAL_MS_MAX`, and concurrency below `CONCURRENCY_MIN`, the node counts as idle.
)
CONCURRENCY_MIN = 0.5  # From this average number of concurrent requests, responses are few because they are slow.
SLOWDOWN_FACTOR = 1.4  # The rate is halved when the p99 reaches this multiple of the baseline.
SLOWDOWN_MS_MIN = 3  # Smallest increase that counts as a slowdown, because latencies are whole milliseconds.
BASELINE_WEIGHT = 1 / 16  # Weight of an interval's p99 in the baseline's moving average.
INCREASE_FACTOR = 1.15
LATENCY_MS_MAX = 1_000  # Recorded latencies are capped at this value.
PAUSE_MS_MAX = 1_000  # Longest single pause, because the rate may rise in the meantime.
DEBT_MS_MAX = 10_000  # Cap on the accumulated pause time, which requests from peers can drive up.


class Throttle:
    """The rate limiter shared by all background work of a node."""

    def __init__(self, bytes_per_s_max: int) -> None:
        self._rate_max = float(bytes_per_s_max)
        self._rate_min = self._rate_max / RATE_RANGE
        self.bytes_per_s = self._rate_max
        self.transfers = TransferThrottle(self, bytes_per_s_max)
        self._baseline_ms: float | None = None  # The baseline p99 latency.
        self._latencies = [0] * (LATENCY_MS_MAX + 1)  # This interval's latency histogram, indexed by milliseconds.
        self._began_ms = 0  # Start of this interval.
        self._evaluate_at_ms = 0
        self._debt = 0.0  # Bytes spent beyond the allowance for the elapsed time.
        self._paid_at_ms = 0
        self._worked = False  # Background work ran above the minimum rate in this interval.
        self._worked_before = False  # Likewise for the previous interval, which can still affect latencies.

    def answered(self, latency_ms: int, now_ms: int, count: int = 1) -> None:
        """Record the latency of `count` client requests that this node coordinated."""
        self._latencies[latency_ms if latency_ms < LATENCY_MS_MAX else LATENCY_MS_MAX] += count
        if now_ms >= self._evaluate_at_ms:
            self._evaluate(now_ms)

    def spend(self, size: int) -> None:
        """Charge `size` bytes of background work. The caller includes `RECORD_BYTES` for each record."""
        self._debt += size
        if self.bytes_per_s > self._rate_min:
            self._worked = True

    def pause_ms(self, now_ms: int) -> int:
        """Return how long background work must pause, or 0 if it may continue. Call again after the pause."""
        rate = self.rate(now_ms)
        self._pay(now_ms)
        return min(int(self._debt * 1000 / rate), PAUSE_MS_MAX)

    def rate(self, now_ms: int) -> int:
        """Return the bytes per second that background work may use now."""
        if now_ms >= self._evaluate_at_ms:
            self._evaluate(now_ms)
        return int(self.bytes_per_s)

    def _pay(self, now_ms: int) -> None:
        debt = min(self._debt, self.bytes_per_s * DEBT_MS_MAX / 1000)
        self._debt = max(0.0, debt - self.bytes_per_s * (now_ms - self._paid_at_ms) / 1000)
        self._paid_at_ms = now_ms

    def _evaluate(self, now_ms: int) -> None:
        """End the interval and adjust the rate, if there are enough responses or `INTERVAL_MS_MAX` has passed."""
        responses = sum(self._latencies)
        if responses < RESPONSES_MIN and now_ms < self._began_ms + INTERVAL_MS_MAX:
            self._evaluate_at_ms = min(now_ms + INTERVAL_MS, self._began_ms + INTERVAL_MS_MAX)
            return
        self._pay(now_ms)
        if responses < RESPONSES_MIN and self._concurrency(now_ms) < CONCURRENCY_MIN:
            self.bytes_per_s = self._rate_max
        else:
            self._adapt(_p99(self._latencies, responses), was_active=self._worked or self._worked_before)
        self._latencies = [0] * len(self._latencies)
        self._worked_before, self._worked = self._worked, False
        self._began_ms, self._evaluate_at_ms = now_ms, now_ms + INTERVAL_MS

    def _concurrency(self, now_ms: int) -> float:
        """Return the average number of concurrent requests in this interval (Little's law)."""
        return sum(latency_ms * count for latency_ms, count in enumerate(self._latencies)) / max(
            1, now_ms - self._began_ms
        )

    def _adapt(self, p99_ms: int, *, was_active: bool) -> None:
        """Update the baseline and the rate. `was_active` means that background work may have affected `p99_ms`."""
        baseline_ms = self._baseline_ms
        if baseline_ms is None and was_active:  # Measure a baseline first.
            self.bytes_per_s = self._rate_min
            return
        if baseline_ms is None:
            baseline_ms = self._baseline_ms = float(p99_ms)
        elif not was_active or p99_ms < baseline_ms:
            self._baseline_ms = baseline_ms + (p99_ms - baseline_ms) * BASELINE_WEIGHT
        if p99_ms < max(baseline_ms * SLOWDOWN_FACTOR, baseline_ms + SLOWDOWN_MS_MIN):
            self.bytes_per_s = min(self._rate_max, self.bytes_per_s * INCREASE_FACTOR)
        elif self._worked:
            self.bytes_per_s = max(self._rate_min, self.bytes_per_s / 2)


class TransferThrottle:
    """The rate limit of transfers and catch-up: the shared rate or the reserved one, whichever is higher.

    Transfers also charge the shared rate, so other background work waits while they exceed it.
    """

    def __init__(self, shared: Throttle, bytes_per_s_max: int) -> None:
        self._shared = shared
        self._rate_max = bytes_per_s_max
        self._reserved_rate = bytes_per_s_max * RESERVED_SHARE
        self._debt = 0.0  # Bytes spent beyond the reserved rate since the shared rate last had capacity.
        self._paid_at_ms = 0

    def spend(self, size: int, *, is_sent: bool = False) -> None:
        """Charge `size` bytes. Sending is cheaper, except while the rate is lowered for this node's clients."""
        is_cheap = is_sent and self._shared.bytes_per_s >= self._rate_max
        self._shared.spend(size // SEND_DISCOUNT if is_cheap else size)
        self._debt += size

    def pause_ms(self, now_ms: int) -> int:
        """Return how long transfers must pause, or 0 if they may continue. Call again after the pause."""
        shared_ms, paid = self._shared.pause_ms(now_ms), self._reserved_rate * (now_ms - self._paid_at_ms) / 1000
        self._debt, self._paid_at_ms = max(0.0, self._debt - paid) if shared_ms else 0.0, now_ms
        return min(shared_ms, int(self._debt * 1000 / self._reserved_rate))

    def rate(self, now_ms: int) -> int:
        """Return the bytes per second that transfers may use now."""
        return max(self._shared.rate(now_ms), int(self._reserved_rate))

    def page_bytes(self, bytes_max: int, now_ms: int) -> int:
        """Scale the size of a page to the rate, because clients wait while a page is merged."""
        return bytes_max * self.rate(now_ms) // self._rate_max


def _p99(counts: list[int], total: int) -> int:
    """Return the 99th percentile of a histogram of `total` samples, whose indexes are the values."""
    above = total // 100  # Number of samples that may exceed the result.
    for value in range(len(counts) - 1, -1, -1):
        above -= counts[value]
        if above < 0:
            return value
    return 0
