"""Tombstone GC's stored index of records that are *dead* (have no visible value) or will expire.

Every dead record has an entry. An entry may be stale, so the record is read again before any action.

In an `lww` bucket, a record is dead once its last written sibling is, even if that sibling hides values. Removing the
whole record is as safe as removing a single tombstone. Its clock also covers the hidden dots, so the proof that no
superseded copy remains applies to them too. The record alone determines the last sibling, and all owners store the same
bytes; a record merged with another write has different bytes and is kept.

Each owner uses its own bucket table, both when it reports a record and when it removes one. If the tables differ, an
owner that sees a value keeps the record, which is then replicated to all owners again. Merging never applies
last-write-wins, so hidden values reappear if the bucket is switched back to siblings before they are reaped.
"""

from collections.abc import Iterator

from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.records.record import Record
from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.core.timers import NEVER, Timer
from zdynamo.keyspace import PREFIX_BYTES, partition_of_storage_key

KEY = OWN_KEYS + b"dead"


class Tombstones:
    """The tombstone index, and the set of partitions with new entries."""

    def __init__(self, store: Store, buckets: Buckets, *, timer: Timer) -> None:
        """Find the partitions that have entries. `timer` wakes tombstone GC."""
        self._store = store
        self._timer = timer
        self._buckets = buckets
        self.dirty: set[int] = set()  # Partitions that may have gained entries since the reaper cleared this set.
        start = KEY
        while (found := next(store.scan(start, KEY + b"\xff\xff"), None)) is not None:
            partition = partition_of_storage_key(found[0][len(KEY) :])
            self.dirty.add(partition)
            start = KEY + (partition + 1).to_bytes(PREFIX_BYTES, "big")
        self.expiring = dict.fromkeys(self.dirty, 0)  # By partition, a wall time before which no value expires.

    def add(self, key: bytes, record: Record) -> None:
        """Stage an entry for a record that is being stored, if it is deleted or has an expiry time."""
        due_ms = self._buckets.type_of_key(key).dead_at_ms(record)
        if due_ms is not None:
            self._stage(key, due_ms)

    def on_scanned(self, key: bytes, record: Record) -> None:
        """Index a record found by a scan, in case its bucket's type changed after it was stored."""
        if len(record.siblings) > 1:
            due_ms = self._buckets.type_of_key(key).dead_at_ms(record)
            if due_ms is not None and self._store.get(KEY + key) != due_ms.to_bytes(8, "big"):
                self._stage(key, due_ms)

    def on_owned(self, partition: int) -> None:
        """Wake tombstone GC if a newly owned partition already has entries."""
        if next(self.entries(partition, b""), None) is not None:
            self.dirty.add(partition)
            self._timer.by(0)

    def forget(self, key: bytes) -> None:
        """Stage the removal of an entry."""
        self._store.delete(KEY + key)

    def renew(self, key: bytes, record: Record) -> None:
        """Update or remove an entry to match the current record."""
        if self._buckets.type_of_key(key).dead_at_ms(record) is None:
            self.forget(key)
        else:
            self.add(key, record)

    def _stage(self, key: bytes, due_ms: int) -> None:
        self._store.put(KEY + key, due_ms.to_bytes(8, "big"))
        if not self.dirty:
            self._timer.by(0)
        partition = partition_of_storage_key(key)
        self.dirty.add(partition)
        if 0 < due_ms < self.expiring.get(partition, NEVER):
            self.expiring[partition] = due_ms

    def entries(self, partition: int, after: bytes) -> Iterator[tuple[bytes, int]]:
        """Iterate in order over a partition's (storage key, `dead_at_ms`) entries with keys greater than `after`."""
        start = after + b"\0" if after else partition.to_bytes(PREFIX_BYTES, "big")
        return self.between(start, (partition + 1).to_bytes(PREFIX_BYTES, "big"))

    def between(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, int]]:
        """Yield the (storage key, `dead_at_ms`) entries with start <= key < end, in order."""
        for key, due in self._store.scan(KEY + start, KEY + end):
            yield key[len(KEY) :], int.from_bytes(due, "big")
