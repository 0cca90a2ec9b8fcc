"""The schedule of the store's fsyncs, which run outside the event loop.

Fsyncs are numbered, and start only at the end of a commit. Number `started + 1` therefore covers the current turn's
writes. `held_effects.py` withholds an effect until its number has finished. An fsync has one of three causes:

- A write that must not be revealed before it is on disk *requests* it: a register, a promise, or any write under the
  `always` durability.
- A handoff or a reaping round *requires* it. All acknowledgements then wait.
- Under the `interval` durability, the oldest unsynced commit is half a flush interval old. If the fsync takes longer
  than the other half, it is *overdue*, and all acknowledgements wait. A power failure thus loses at most one interval.

A slow disk delays acknowledgements before it refuses writes, so that a brief stall of a shared volume causes no errors.

A backup *pauses* the schedule (`core/admin/checkpoints.py`). Every write then requests an fsync, as under `always`.
Fsyncs still run, but none counts as finished until the pause ends.
"""

from collections import deque
from typing import NamedTuple

from zdynamo.core.durations import DurationRecorder
from zdynamo.core.timers import NEVER

FLUSH_INTERVAL_MS = 1_000
SAMPLES = 5
SLOW_SAMPLES = 3  # A disk is slow if this many of the last `SAMPLES` fsyncs took longer than `SLOW_MS`.
SLOW_MS = 100  # A running fsync is also checked at this interval.
SAMPLE_AGE_MS_MAX = 60_000  # An idle node takes no samples, and must not report a slow disk indefinitely.
PROMPT_MS = 20  # With longer fsyncs, another owner proposes, and also coordinates writes while one is awaited.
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
        self.due_ms = NEVER  # When the store must commit, even without a write, to start or check an fsync.
        self.started = self.finished = self.requested = self.required = 0  # The number of the latest such fsync.
        self.last_commit = 0  # The fsync of the latest commit under the `always` durability, or during a pause.
        self.unsynced: dict[bytes, int] = {}  # The keys whose requested fsync has not finished, with its number.
        # The latest mark (`replica/marks.py`) that is staged, that the running fsync covers, and that is on disk.
        self.staged_mark = self.syncing_mark = self.durable_mark = 0
        self.is_running = False
        self.is_paused = False
        self.resumed_at_ms = -NEVER  # When the last pause ended.
        self.is_behind = False  # At the last `update`, effects waited for a slow fsync.
        self.is_hung = False
        self.slow_ms = 0  # The duration of an fsync at the last `update` if the disk was slow, otherwise 0.
        self.is_lagging = False  # The disk was slow then, or its latest fsync took at least `LAGGING_MS`.
        self.durations = DurationRecorder()
        self._latest = _Sample(at_ms=0, duration_ms=0)
        self._slow_samples: deque[_Sample | None] = deque(maxlen=SAMPLES)  # None for an fsync that was not slow.
        self.started_at_ms = NEVER  # Of the running fsync.
        self._is_dirty = False  # A commit has followed the start of the latest fsync.
        self._syncing_since_ms = NEVER  # The oldest commit that the running fsync covers, if it can become overdue.
        self._dirty_since_ms = NEVER  # Likewise for the next fsync.
        self._resume_at_ms = NEVER  # When the current pause reaches its limit.

    @property
    def awaited(self) -> int:
        """The latest fsync that is required or overdue."""
        overdue_ms = self.now_ms - self._interval_ms
        if self._dirty_since_ms <= overdue_ms:
            return self.started + 1
        return max(self.required, self.started) if self._syncing_since_ms <= overdue_ms else self.required

    @property
    def running_ms(self) -> int:
        """The age of the running fsync, or 0 if there is none."""
        return max(0, self.now_ms - self.started_at_ms)

    @property
    def pong_delay_ms(self) -> int:
        """How long a pong may wait for this disk: for the running fsync and the next one, or not at all."""
        latest_ms = self._latest_ms(self.running_ms)
        return 2 * latest_ms if latest_ms > PROMPT_MS else 0

    @property
    def should_start(self) -> bool:
        return self._is_dirty and not self.is_running and self.now_ms >= self._start_at_ms()

    def request(self, key: bytes) -> None:
        """Request an fsync for a key that the current turn writes."""
        self.unsynced[key] = self.requested = self.started + 1
        self.due_ms = self.now_ms

    def require(self) -> None:
        """Make acknowledgements wait until all commits so far, and that of the current turn, are on disk."""
        self.required = self.started + 1
        self.due_ms = self.now_ms

    def pause(self, limit_ms: int) -> None:
        """Count no fsync as finished until `resume` or the limit. Call this only while no write is staged."""
        self.is_paused = True
        self._resume_at_ms = self.now_ms + limit_ms
        self.due_ms = min(self.due_ms, self._resume_at_ms)

    def resume(self) -> None:
        """End any pause, and count the fsyncs that have finished during it."""
        self.resumed_at_ms = self.now_ms
        self.is_paused = False
        self.finished = self.started - 1 if self.is_running else self.started
        self.unsynced = {key: number for key, number in self.unsynced.items() if number > self.finished}

    def on_written(self, durability: str) -> None:
        """Record a commit."""
        self._is_dirty = True
        if durability == "always":
            self.last_commit = self.started + 1
        elif durability == "interval" and self._dirty_since_ms == NEVER:
            self._dirty_since_ms = self.now_ms
            self.due_ms = min(self.due_ms, self._start_at_ms())

    def on_started(self) -> None:
        """Record the start of an fsync, which covers only the commits so far."""
        self.started += 1
        self.syncing_mark = self.staged_mark
        self.is_running = True
        self._is_dirty = False
        self.started_at_ms = self.now_ms
        self._syncing_since_ms = self._dirty_since_ms
        self._dirty_since_ms = NEVER

    def on_finished(self, duration_us: int) -> None:
        if not self.is_paused:
            self.finished = self.started
        self.durable_mark = self.syncing_mark
        self.is_running = False
        if self.requested > self.finished:
            self.unsynced = {key: fsync for key, fsync in self.unsynced.items() if fsync > self.finished}
        else:
            self.unsynced = {}
        self.started_at_ms = self._syncing_since_ms = NEVER
        self.durations.add(duration_us)
        self._latest = _Sample(self.now_ms, duration_us // 1_000)
        self._slow_samples.append(self._latest if self._latest.duration_ms > SLOW_MS else None)

    def update(self) -> None:
        """Recompute the state of the disk and `due_ms`. Call this only at the end of a commit."""
        awaited = self.awaited
        needed = max(self.requested, awaited)
        if needed > self.started and not (self._is_dirty or self.is_running):  # There is nothing to fsync.
            self.started = needed
            if not self.is_paused:
                self.finished = needed
                self.unsynced.clear()
        is_idle = not (self.is_running or self.is_paused)
        if is_idle and self._latest.duration_ms <= PROMPT_MS and not any(self._slow_samples):
            self.slow_ms = 0  # The common case of what follows: the disk is idle and fast.
            self.is_behind = self.is_hung = self.is_lagging = False
            self.due_ms = self._start_at_ms()
            return
        running_ms = self.running_ms
        latest_ms = self._latest_ms(running_ms)
        typical_ms = self._typical_slow_ms() if any(self._slow_samples) else 0
        self.slow_ms = max(typical_ms, running_ms) if running_ms >= STALLED_MS else typical_ms
        is_slow = running_ms >= SLOW_MS or self.slow_ms > 0
        delays_all_writes = awaited > self.finished and latest_ms > PROMPT_MS
        self.is_behind = delays_all_writes or (needed > self.finished and is_slow)
        self.is_hung = running_ms >= HUNG_MS
        self.is_lagging = self.slow_ms > 0 or latest_ms >= LAGGING_MS
        self.due_ms = self.now_ms + SLOW_MS - running_ms % SLOW_MS if self.is_running else self._start_at_ms()
        if self.slow_ms:
            self.due_ms = min(self.due_ms, self.now_ms + SAMPLE_AGE_MS_MAX)
        if self.is_paused:
            self._update_pause()

    def notices(self) -> tuple[str, ...]:
        if self.is_hung:
            return (f"slow disk: an fsync has been running for {self.running_ms // 1_000} s",)
        return (f"slow disk: fsync takes {self.slow_ms} ms",) if self.slow_ms else ()

    def _update_pause(self) -> None:
        if self.now_ms >= self._resume_at_ms:
            self.resume()
        else:
            self.last_commit = self.requested
            self.due_ms = min(self.due_ms, self._resume_at_ms)

    def _latest_ms(self, running_ms: int) -> int:
        at_ms, duration_ms = self._latest
        return duration_ms if duration_ms > running_ms and at_ms > self.now_ms - SAMPLE_AGE_MS_MAX else running_ms

    def _start_at_ms(self) -> int:
        if self.requested > self.started or self.required > self.started:
            return self.now_ms
        return min(NEVER, self._dirty_since_ms + self._interval_ms // 2)

    def _typical_slow_ms(self) -> int:
        oldest_ms = self.now_ms - SAMPLE_AGE_MS_MAX
        slow = [each.duration_ms for each in self._slow_samples if each and each.at_ms > oldest_ms]
        return sorted(slow)[-SLOW_SAMPLES] if len(slow) >= SLOW_SAMPLES else 0
