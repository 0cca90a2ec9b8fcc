"""An adaptive rate limit that keeps background work from slowing down client requests (paper 6.5).

Each kind of work has an *account*. It charges the bytes that it moves, and pauses until that debt is paid. Each account
is paid at least at its *floor*, so that no work starves another. Accounts in debt share the rest of the rate equally.

After each short interval, the p99 client latency is compared with a baseline, measured while background work is idle or
at its minimum rate. If the latency is clearly higher, the rate is halved; otherwise it is raised. High latency at the
minimum rate has another cause and becomes the new baseline. Pages shrink with the rate, so that clients wait less
behind each.
"""

from collections import defaultdict

RECORD_BYTES = 512  # Fixed cost of a record, in addition to its size.
SCAN_DISCOUNT = 8  # Inspecting this many records costs as much as moving one.
SEND_DISCOUNT = 4  # Sending this many records in a transfer costs as much as receiving and merging one.
RATE_RANGE = 64  # The minimum rate is the maximum rate divided by this.
TRANSFER_FLOOR = 1 / 4  # Recovery and rebalancing must complete in a known time, so they have a higher floor.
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
        self.rate_max = float(bytes_per_s_max)
        self._rate_min = self.rate_max / RATE_RANGE
        self.bytes_per_s = self.rate_max
        self.transfers = Account(self, floor=TRANSFER_FLOOR)  # Shared by the stages of recovery and rebalancing.
        self._baseline_ms: float | None = None  # The baseline p99 latency.
        self._latencies = defaultdict[int, int](int)  # This interval's responses, by their latency in milliseconds.
        self._began_ms = 0  # Start of this interval.
        self._evaluate_at_ms = 0
        self._debts: dict[Account, float] = {}  # The bytes that are spent but not paid yet.
        self._paid_at_ms = 0
        self._worked = False  # Background work ran above the minimum rate in this interval.
        self._worked_before = False  # Likewise for the previous interval, which can still affect latencies.

    def answered(self, latency_ms: int, now_ms: int, count: int = 1) -> None:
        """Record the latency of `count` client requests that this node coordinated."""
        self._latencies[latency_ms if latency_ms < LATENCY_MS_MAX else LATENCY_MS_MAX] += count
        if now_ms >= self._evaluate_at_ms:
            self._evaluate(now_ms)

    def charge(self, account: "Account", size: int) -> None:
        self._debts[account] = self._debts.get(account, 0.0) + size
        if self.bytes_per_s > self._rate_min:
            self._worked = True

    def debt_of(self, account: "Account", now_ms: int) -> float:
        self._pay(now_ms)
        return self._debts.get(account, 0.0)

    def rate(self, now_ms: int) -> int:
        """Return the bytes per second that background work may use now."""
        if now_ms >= self._evaluate_at_ms:
            self._evaluate(now_ms)
        return int(self.bytes_per_s)

    def _pay(self, now_ms: int) -> None:
        """Pay each account its floor for the elapsed time, and divide the rest of the rate among the debts."""
        seconds = (now_ms - self._paid_at_ms) / 1000
        self._paid_at_ms = now_ms
        spare = self.bytes_per_s * seconds
        debts = self._debts
        for account in debts:
            debt = min(debts[account], max(self.bytes_per_s, account.rate_min) * DEBT_MS_MAX / 1000)
            paid = min(debt, account.rate_min * seconds)
            debts[account] = debt - paid
            spare = max(0.0, spare - paid)
        for index, account in enumerate(sorted(debts, key=debts.__getitem__)):  # Small debts leave more for large ones.
            paid = min(debts[account], spare / (len(debts) - index))
            debts[account] -= paid
            spare -= paid
        self._debts = {account: debt for account, debt in debts.items() if debt}

    def _evaluate(self, now_ms: int) -> None:
        """End the interval and adjust the rate, if there are enough responses or `INTERVAL_MS_MAX` has passed."""
        responses = sum(self._latencies.values())
        if responses < RESPONSES_MIN and now_ms < self._began_ms + INTERVAL_MS_MAX:
            self._evaluate_at_ms = min(now_ms + INTERVAL_MS, self._began_ms + INTERVAL_MS_MAX)
            return
        self._pay(now_ms)
        if responses < RESPONSES_MIN and self._concurrency(now_ms) < CONCURRENCY_MIN:
            self.bytes_per_s = self.rate_max
        else:
            self._adapt(_p99(self._latencies, responses), was_active=self._worked or self._worked_before)
        self._latencies.clear()
        self._worked_before, self._worked = self._worked, False
        self._began_ms, self._evaluate_at_ms = now_ms, now_ms + INTERVAL_MS

    def _concurrency(self, now_ms: int) -> float:
        """Return the average number of concurrent requests in this interval (Little's law)."""
        total_ms = sum(latency_ms * count for latency_ms, count in self._latencies.items())
        return total_ms / max(1, now_ms - self._began_ms)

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
            self.bytes_per_s = min(self.rate_max, self.bytes_per_s * INCREASE_FACTOR)
        elif self._worked:
            self.bytes_per_s = max(self._rate_min, self.bytes_per_s / 2)


class Account:
    """One kind of work's part of the throttle."""

    def __init__(self, throttle: Throttle, *, floor: float = 1 / RATE_RANGE) -> None:
        """Create an account that may always use the share `floor` of the maximum rate."""
        self._throttle = throttle
        self.rate_min = throttle.rate_max * floor
        self.spent = 0  # The bytes that have ever been charged.

    def spend(self, size: int, *, is_sent: bool = False) -> None:
        """Charge `size` bytes, which include `RECORD_BYTES` for each record.

        Sending a transfer is cheaper, except while the rate is lowered for this node's clients.
        """
        is_cheap = is_sent and self._throttle.bytes_per_s >= self._throttle.rate_max
        cost = size // SEND_DISCOUNT if is_cheap else size
        self.spent += cost
        self._throttle.charge(self, cost)

    def pause_ms(self, now_ms: int, *, ignored_bytes: int = 0) -> int:
        """Return how long this work must pause at least, or 0 if it may continue. Call again after the pause."""
        rate = self.rate(now_ms)
        debt = max(0.0, self._throttle.debt_of(self, now_ms) - ignored_bytes)
        return min(int(debt * 1000 / rate), PAUSE_MS_MAX)

    def rate(self, now_ms: int) -> int:
        """Return the bytes per second that this work may use now, if no other work is waiting."""
        return max(self._throttle.rate(now_ms), int(self.rate_min))

    def page_bytes(self, bytes_max: int, now_ms: int) -> int:
        """Scale the size of a page to the rate, because clients wait while a page is merged."""
        return bytes_max * self.rate(now_ms) // int(self._throttle.rate_max)


def _p99(counts: dict[int, int], total: int) -> int:
    """Return the 99th percentile of a histogram of `total` samples, whose keys are the values."""
    above = total // 100  # Number of samples that may exceed the result.
    for value in sorted(counts, reverse=True):
        above -= counts[value]
        if above < 0:
            return value
    return 0
