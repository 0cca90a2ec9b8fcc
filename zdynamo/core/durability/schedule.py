"""The schedule of the fsyncs that run outside the event loop under the `interval` durability.

A power failure may lose the acknowledged writes of one flush interval. An fsync starts when the oldest unsynced commit
is half an interval old, which leaves it the other half to finish. If it takes longer, the disk is *behind*, and
`held_effects.py` withholds acknowledgements.

Commits are identified by the monotonic time of their turn.
"""

from collections import deque
from typing import NamedTuple

from zdynamo.core.durations import DurationRecorder
from zdynamo.core.timers import NEVER

FLUSH_INTERVAL_MS = 1_000
SAMPLES = 5
SLOW_SAMPLES = 3  # A disk is slow if this many of the last `SAMPLES` fsyncs took longer than `SLOW_MS`.
SLOW_MS = 100
SAMPLE_AGE_MS_MAX = 60_000  # An idle node takes no samples, and must not report a slow disk indefinitely.
LAGGING_MS = 300  # One fsync of this length is an early warning: write buffers can fill before three have finished.
STALLED_MS = 1_000  # A single fsync that has run for this long also makes the disk slow.
HUNG_MS = 5_000  # Once an fsync has run for this long, writes are refused, because waiting is unlikely to help.


class _Sample(NamedTuple):
    at_ms: int
    duration_ms: int


class SyncSchedule:
    """Tracks the commits that are not on disk yet, and the duration of fsyncs. One fsync runs at a time."""

    def __init__(self, interval_ms: int = FLUSH_INTERVAL_MS) -> None:
        self._interval_ms = interval_ms
        self.now_ms = 0  # The time of the current turn.
        self.due_ms = NEVER  # When to call `Store.advance_sync`.
        self.is_behind = False  # `awaited_ms` was not synced at the last `update`.
        self.slow_ms = 0  # The duration of an fsync at the last `update` if the disk was slow, otherwise 0.
        self.is_lagging = False  # The disk was slow then, or its latest fsync took at least `LAGGING_MS`.
        self.durations = DurationRecorder()
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES)
        self._started_at_ms = NEVER  # Of the running fsync.
        self._syncing_since_ms = NEVER  # The oldest commit that the running fsync covers.
        self._dirty_since_ms = NEVER  # The oldest commit that needs another fsync.
        self._required_ms = -NEVER  # The latest commit that requires an fsync, until it has had one.

    @property
    def awaited_ms(self) -> int:
        """The latest commit that must be on disk before the writes of the current turn are acknowledged."""
        return max(self._required_ms, self.now_ms - self._interval_ms)

    @property
    def running_ms(self) -> int:
        """The age of the running fsync, or 0 if there is none."""
        return max(0, self.now_ms - self._started_at_ms)

    @property
    def is_hung(self) -> bool:
        return self.running_ms >= HUNG_MS

    @property
    def should_start(self) -> bool:
        return self._started_at_ms == NEVER and self.now_ms >= self._start_at_ms()

    def is_synced(self, commit_ms: int) -> bool:
        """Return True if all commits up to and including this time are on disk."""
        return commit_ms < self._syncing_since_ms and commit_ms < self._dirty_since_ms

    def require(self) -> None:
        """Make acknowledgements wait until the current turn's commit is on disk."""
        self._required_ms = self.due_ms = self.now_ms

    def on_written(self) -> None:
        """Record a commit that was not fsynced."""
        if self._dirty_since_ms == NEVER:
            self._dirty_since_ms = self.now_ms
            self.due_ms = min(self.due_ms, self._start_at_ms())

    def on_started(self) -> None:
        """Record the start of an fsync, which covers only the commits so far."""
        self._started_at_ms = self.now_ms
        self._syncing_since_ms = self._dirty_since_ms
        self._dirty_since_ms = NEVER

    def on_finished(self, duration_us: int) -> None:
        self._started_at_ms = self._syncing_since_ms = NEVER
        self.durations.add(duration_us)
        self._samples.append(_Sample(self.now_ms, duration_us // 1_000))

    def update(self, poll_ms: int = 0) -> None:
        """Recompute the state of the disk and `due_ms`. A running fsync is checked again within `poll_ms`."""
        if self.is_synced(self._required_ms):
            self._required_ms = -NEVER
        self.is_behind = not self.is_synced(self.awaited_ms)
        self.slow_ms = self._measure_slowness()
        latest_ms = max(self.running_ms, self._samples[-1].duration_ms if self._samples else 0)
        self.is_lagging = self.slow_ms > 0 or latest_ms >= LAGGING_MS
        if self._started_at_ms == NEVER:
            self.due_ms = self._start_at_ms()
        elif self.is_behind:
            self.due_ms = self.now_ms + poll_ms
        else:
            self.due_ms = min(self.now_ms + poll_ms, self._syncing_since_ms + self._interval_ms)
        if self.slow_ms:
            self.due_ms = min(self.due_ms, self.now_ms + SAMPLE_AGE_MS_MAX)

    def notices(self) -> tuple[str, ...]:
        if self.is_hung:
            return (f"slow disk: an fsync has been running for {self.running_ms // 1_000} s",)
        return (f"slow disk: fsync takes {self.slow_ms} ms",) if self.slow_ms else ()

    def _start_at_ms(self) -> int:
        if self._dirty_since_ms <= self._required_ms:
            return self.now_ms
        return min(NEVER, self._dirty_since_ms + self._interval_ms // 2)

    def _measure_slowness(self) -> int:
        oldest_ms = self.now_ms - SAMPLE_AGE_MS_MAX
        slow = [each.duration_ms for each in self._samples if each.duration_ms > SLOW_MS and each.at_ms > oldest_ms]
        typical_ms = sorted(slow)[-SLOW_SAMPLES] if len(slow) >= SLOW_SAMPLES else 0
        return max(typical_ms, self.running_ms) if self.running_ms >= STALLED_MS else typical_ms
