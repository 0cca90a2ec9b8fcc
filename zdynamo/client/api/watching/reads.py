"""The keys that a watch has yet to read."""

from collections import OrderedDict

BACKOFF_MS = 100  # The delay before failed reads are retried. It doubles until all of them have succeeded.
BACKOFF_MAX_MS = 2_000
BURST_KEYS_MIN = 8  # Fewer waiting keys are read separately.
SEPARATE_MS = 60_000  # So are all keys for this long after a failure, because a batch waits for its slowest key.
PROMPT_READS_MIN = 32  # So are the first keys of a burst, until this many reads have shown that the link is fast.
PROMPT_MS = 200  # A slower read restarts that count, because a batch that misses its deadline still occupies the link.
IDLE_MS = 1_000  # So does this long without a read, because the next values may be larger.


class ReadQueue:
    """Orders the reads of a watch.

    Invariant: a key has at most one read in flight, and a key that is added during its read is read again afterwards.
    """

    def __init__(self) -> None:
        self.failing_since_ms: dict[bytes, int] = {}  # The keys whose last read failed, longest failing first.
        self.retry_at_ms: int | None = None  # When the delayed keys are queued again.
        self.overlapping: set[bytes] | None = None  # While pages are in flight, the keys whose reads overlap them.
        self._queued: OrderedDict[bytes, None] = OrderedDict()
        self._in_flight: dict[bytes, bool] = {}  # Whether each key must be read again.
        self._delayed: dict[bytes, None] = {}
        self._backoff_ms = BACKOFF_MS
        self._separate_until_ms = 0
        self._prompt_reads = 0
        self._read_at_ms = 0
        self._required: set[bytes] = set()  # Keys that need a new read before the watch is in sync.
        self._required_in_flight: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._queued) + len(self._in_flight) + len(self._delayed)

    @property
    def in_flight(self) -> int:
        return len(self._in_flight)

    @property
    def has_required(self) -> bool:
        return bool(self._required or self._required_in_flight)

    @property
    def backlog(self) -> int:
        """The number of reads that resyncs still require, excluding keys whose last read failed."""
        return len(self._required) + len(self._required_in_flight) - len(self.failing_since_ms)

    def can_share_batch(self, now_ms: int) -> bool:
        """Return True if enough keys are waiting, the link is fast, and no read has failed recently."""
        is_fast = self._prompt_reads >= PROMPT_READS_MIN and now_ms - self._read_at_ms <= IDLE_MS
        return is_fast and len(self._queued) >= BURST_KEYS_MIN and now_ms >= self._separate_until_ms

    def record_latency(self, sent_at_ms: int, now_ms: int) -> None:
        """Count a prompt read. Unless other keys are waiting, it may have had the link to itself."""
        if now_ms - sent_at_ms > PROMPT_MS or now_ms - self._read_at_ms > IDLE_MS:
            self._prompt_reads = 0
        elif self._queued:
            self._prompt_reads += 1
        self._read_at_ms = now_ms

    def add(self, key: bytes, *, is_required: bool = False) -> None:
        if is_required:
            self._required.add(key)
        if key in self._in_flight:
            self._in_flight[key] = True
        else:
            self._delayed.pop(key, None)
            self._queued[key] = None

    def begin_pages(self) -> None:
        self.overlapping = set(self._in_flight)

    def repeat_in_flight(self) -> None:
        """Read the keys in flight again, because their results may predate a gap."""
        for key in self._in_flight:
            self.add(key, is_required=True)

    def start_next(self, now_ms: int) -> bytes | None:
        """Return the next key to read, which is then in flight, or None."""
        if self.retry_at_ms is not None and now_ms >= self.retry_at_ms:
            self._queued.update(self._delayed)
            self._delayed, self.retry_at_ms = {}, None
        if not self._queued:
            return None
        key, _ = self._queued.popitem(last=False)
        self._in_flight[key] = False
        if self.overlapping is not None:
            self.overlapping.add(key)
        if key in self._required:
            self._required.remove(key)
            self._required_in_flight.add(key)
        return key

    def on_success(self, key: bytes) -> None:
        self._required_in_flight.discard(key)
        self.failing_since_ms.pop(key, None)
        if not self.failing_since_ms:
            self._backoff_ms = BACKOFF_MS
        if self._in_flight.pop(key):
            self._queued[key] = None

    def on_failure(self, key: bytes, started_at_ms: int, now_ms: int) -> None:
        del self._in_flight[key]
        self._required_in_flight.discard(key)
        self._required.add(key)
        self.failing_since_ms.setdefault(key, started_at_ms)
        self._delayed[key] = None
        self._separate_until_ms = now_ms + SEPARATE_MS
        if self.retry_at_ms is None:
            self.retry_at_ms = now_ms + self._backoff_ms
            self._backoff_ms = min(2 * self._backoff_ms, BACKOFF_MAX_MS)

    def retry_first(self, keys: list[bytes]) -> None:
        """Read those of the keys that have just failed before all others, and without a delay."""
        for key in filter(self._delayed.__contains__, reversed(keys)):
            self.add(key)
            self._queued.move_to_end(key, last=False)
