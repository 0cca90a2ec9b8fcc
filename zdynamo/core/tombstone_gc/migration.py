"""Moves the tombstone index from key order to time order, once the feature level excludes a rollback.

Each entry is removed and added in the same commit, and sweeps read both orders. The migration therefore needs no stored
state: after a crash, or the restore of an older backup, it continues with the entries that remain.
"""

from zdynamo.core.background.slices import Slice
from zdynamo.core.background.throttle import RECORD_BYTES
from zdynamo.core.background.timing import PAUSE_MS
from zdynamo.core.context import NodeContext
from zdynamo.core.replica.tombstones import Entry
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tasks.job import Job
from zdynamo.protocol.levels import TIME_INDEX_LEVEL

FULL_DISK_MS = 1_000  # The interval between checks while the disk has no room for the new entries.


class IndexMigration(Job):
    """Moves the entries of one partition after another, in throttled slices."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._index = context.replica.tombstones
        self._after = b""  # The position of the last entry moved. Partitions are visited in ascending order.

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        if not placement.forming:  # A node may still abandon a forming cluster for one at a lower level.
            self._index.is_by_time |= placement.level >= TIME_INDEX_LEVEL
        if self._index.is_by_time and self._index.by_key:
            self.wake()

    def statistics(self) -> dict[str, int]:
        return {"tombstones.migrating": len(self._index.by_key) if self._index.is_by_time else 0}

    async def run(self) -> None:
        """Move slices until no partition has entries in key order."""
        while True:
            await self.wait_for_throttle()
            if self._store.disk_space != "enough":
                await self.sleep(FULL_DISK_MS)
                continue
            self._move_slice(min(self._index.by_key))
            if not self._index.by_key:
                return
            await self.sleep(PAUSE_MS)

    def _move_slice(self, partition: int) -> None:
        batch: Slice[Entry] = Slice()
        for entry in batch.limit(self._index.entries_by_key(partition, self._after)):
            self._after = entry.position
            batch.bytes += RECORD_BYTES
            if entry.due_ms:
                self._index.migrate(entry)
            else:  # The queue of deleted records needs the time of the last write.
                copy = self._replica.load(entry.key)
                self._index.renew(entry, copy.record)
                batch.bytes += len(copy.encoded)
        if batch.resume_at is None:
            self._index.by_key.remove(partition)
        self._account.spend(batch.bytes)
