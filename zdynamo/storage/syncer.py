"""Fsyncs of RocksDB's write-ahead log, in the store's thread or in the background.

All state belongs to the store's thread. A worker thread makes only the call to `flush_wal`, which releases the GIL and
does not block writes.
"""

import time
from collections.abc import Callable
from threading import Thread

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.storage.watermark import Watermark

PATIENCE_S = 0.02  # The event loop waits this long for an fsync that it needs, which suffices on a healthy disk.
POLL_MS = 10


class _Fsync:
    """One fsync, which covers the writes up to the sequence number that was read before it began."""

    def __init__(self, flush: Callable[[], None], sequence: int) -> None:
        self._flush = flush
        self.sequence = sequence
        self.started_at_s = time.monotonic()
        self.duration_us = 0
        self.error: Exception | None = None

    def run(self) -> None:
        try:
            self._flush()
        except Exception as error:  # rocksdict raises nothing narrower.
            self.error = error
        self.duration_us = int((time.monotonic() - self.started_at_s) * 1e6)


class Syncer:
    """Runs one fsync at a time, and records it in the schedule and the watermark. Methods raise the fsync's error."""

    def __init__(
        self, schedule: SyncSchedule, watermark: Watermark, *, flush: Callable[[], None], sequence: Callable[[], int]
    ) -> None:
        """Create a syncer. `flush` fsyncs the log, and `sequence` returns the number of the latest write."""
        self._schedule = schedule
        self._watermark = watermark
        self._flush = flush
        self._sequence = sequence
        self._synced_sequence = sequence()  # RocksDB flushes the log that it recovers.
        self._running: tuple[_Fsync, Thread] | None = None

    @property
    def is_dirty(self) -> bool:
        return self._sequence() > self._synced_sequence

    def sync(self) -> None:
        """Block until all writes are on disk."""
        self.join()  # The kernel reports a write error only once, so a concurrent fsync could miss it.
        if self.is_dirty:
            fsync = self._begin()
            fsync.run()
            self._finish(fsync)
        self._schedule.update()

    def advance(self) -> None:
        """Collect a finished fsync and start one that is due."""
        self._collect()
        if self._schedule.should_start:
            self._start()
            self._collect()
        self._schedule.update(POLL_MS)

    def join(self, timeout_s: float | None = None) -> None:
        """Wait for the running fsync, if any, and record its result if it has finished."""
        if self._running is not None:
            fsync, worker = self._running
            worker.join(timeout_s)
            if not worker.is_alive():
                self._running = None
                self._finish(fsync)

    def _collect(self) -> None:
        if self._running is not None:
            fsync, _ = self._running
            is_awaited = not self._schedule.is_synced(self._schedule.awaited_ms)
            should_wait = is_awaited and not self._schedule.slow_ms
            self.join(fsync.started_at_s + PATIENCE_S - time.monotonic() if should_wait else 0)

    def _start(self) -> None:
        fsync = self._begin()
        worker = Thread(target=fsync.run, name="fsync", daemon=True)  # A hung disk must not prevent the exit.
        try:
            worker.start()
        except RuntimeError:  # The process has reached its limit of threads.
            fsync.run()
            self._finish(fsync)
        else:
            self._running = fsync, worker

    def _begin(self) -> _Fsync:
        self._schedule.on_started()
        return _Fsync(self._flush, self._sequence())

    def _finish(self, fsync: _Fsync) -> None:
        if fsync.error is not None:
            raise fsync.error
        self._watermark.record(self._sequence(), synced=fsync.sequence)
        self._synced_sequence = fsync.sequence
        self._schedule.on_finished(fsync.duration_us)
