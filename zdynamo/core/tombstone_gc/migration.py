"""Moves the tombstone index from key order to time order, once the feature level excludes a rollback.

Each entry is removed and added in the same commit, and sweeps read both orders. The migration therefore needs no stored
state: after a crash, or the restore of an older backup, it continues with the entries that remain.
"""

from zdynamo.core.background.throttle import RECORD_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now
from zdynamo.core.replica.merkle import SLICE_BYTES, SLICE_RECORDS
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tombstone_gc.reindexing import PAUSE_MS
from zdynamo.protocol.levels import TIME_INDEX_LEVEL

FULL_DISK_MS = 1_000  # The interval between checks while the disk has no room for the new entries.


class IndexMigration(Service):
    """Moves the entries of one partition after another, in throttled batches."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._index = context.replica.tombstones
        self._timer = context.timers.add(self._move_batch)
        self._after = b""  # The position of the last entry moved. Partitions are visited in ascending order.

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        if not placement.forming:  # A node may still abandon a forming cluster for one at a lower level.
            self._index.is_by_time |= placement.level >= TIME_INDEX_LEVEL
        if self._index.is_by_time and self._index.by_key:
            self._timer.by(now.monotonic_ms)

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        return {"tombstones.migrating": len(self._index.by_key) if self._index.is_by_time else 0}

    def _move_batch(self, placement: Placement, now: Now) -> list[Effect]:
        if self._store.disk_space != "enough":
            self._timer.set(now.monotonic_ms + FULL_DISK_MS)
            return []
        partition, size = min(self._index.by_key), 0
        for count, entry in enumerate(self._index.entries_by_key(partition, self._after)):
            if count >= SLICE_RECORDS or size >= SLICE_BYTES:
                break
            self._after = entry.position
            size += RECORD_BYTES
            if entry.due_ms:
                self._index.migrate(entry)
            else:  # The queue of deleted records needs the time of the last write.
                copy = self._replica.load(entry.key)
                self._index.renew(entry, copy.record)
                size += len(copy.encoded)
        else:
            self._index.by_key.remove(partition)
        self._throttle.spend(size)
        if self._index.by_key:
            self._timer.set(now.monotonic_ms + max(PAUSE_MS, self._throttle.pause_ms(now.monotonic_ms)))
        return []
