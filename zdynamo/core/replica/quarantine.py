"""Quarantine for the records of a partition whose local copy was found to be stale.

Tombstones may have been purged since the copy was made, so its records must not be returned, merged or sent. They are
moved under `OWN_KEYS` in batches, or individually when a key is accessed first. A record that only this process has
written is not part of the stale copy, and stays in place.

A stale copy may itself contain an older quarantine, into which its records are then merged. Each entry stores the
tombstone GC round in which it was moved, so that an entry of the older quarantine is not mistaken for a completed move.
"""

from zdynamo.core.background.slices import SLICE_BYTES, SLICE_RECORDS
from zdynamo.core.records.dots import BIRTH_BYTES, Dots
from zdynamo.core.records.record import EMPTY, decode_record, encode_record, merge
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.replica.tombstones import Tombstones
from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.keyspace import partition_range

KEY = OWN_KEYS + b"quarantine"  # Followed by the storage key. The value is `[round: 8 bytes][copy, if any]`.
ROUND_BYTES = 8


class Quarantine:
    """Moves stale records into and out of quarantine, a key range that reads do not see."""

    def __init__(self, store: Store, dots: Dots, tombstones: Tombstones) -> None:
        self._store = store
        self._dots = dots
        self._tombstones = tombstones

    def hide(self, partition: Partition, key: bytes) -> bool:
        """Quarantine a key's stale record. Call before accessing a key of a partition that is *quarantining*.

        Return False if the disk is too full for the move. The stored record must not be used in that case.
        """
        if key > partition.quarantined_to:
            if self._store.disk_space == "none":
                return False
            self._move(partition, key)
        return True

    def move(self, partition: Partition) -> None:
        """Quarantine one batch of records. After the last batch, the partition becomes *quarantined*."""
        size, moved_to = 0, b""
        for count, (key, stored) in enumerate(
            self._store.scan(*partition_range(partition.number, partition.quarantined_to))
        ):
            if count >= SLICE_RECORDS or size >= SLICE_BYTES:
                partition.advance_quarantine(moved_to)
                return
            self._move(partition, key)
            moved_to = key
            size += len(stored)
        partition.advance("quarantined")

    def pop_batch(self, partition: Partition) -> list[tuple[bytes, bytes]]:
        """Remove and return one batch of quarantined (storage key, stored copy) pairs, or [] if none remain."""
        start, end = partition_range(partition.number)
        batch: list[tuple[bytes, bytes]] = []
        size = 0
        for key, stored in self._store.scan(KEY + start, KEY + end):
            if len(batch) >= SLICE_RECORDS or size >= SLICE_BYTES:
                break
            batch.append((key[len(KEY) :], stored[ROUND_BYTES:]))
            size += len(stored)
            self._store.delete(key)
            self._store.garbage[OWN_KEYS] += len(stored)
        return batch

    def _move(self, partition: Partition, key: bytes) -> None:
        """Move a copy into quarantine, unless it was already moved in this tombstone GC round."""
        round = partition.told_round.to_bytes(ROUND_BYTES, "big")
        moved = self._store.get(KEY + key) or b""
        if moved.startswith(round):
            return
        before, stored = moved[ROUND_BYTES:], self._store.get(key)
        if stored is None or self._is_new(stored):
            self._store.put(KEY + key, round + before)
            return
        self._store.put(KEY + key, round + (_merged(before, stored) if before else stored))
        self._store.delete(key)
        self._store.garbage[key[:2]] += len(stored)
        encoded = stored[BIRTH_BYTES:]
        record = decode_record(encoded)
        self._tombstones.replace(key, record, EMPTY)
        if partition.tree is not None:
            partition.tree.replace(key, record, encoded, EMPTY, b"")

    def _is_new(self, stored: bytes) -> bool:
        """Return True if this process generated every dot in a stored copy's clock."""
        if not self._dots.is_of_this_process(int.from_bytes(stored[:BIRTH_BYTES], "big")):
            return False
        clock, actor = decode_record(stored[BIRTH_BYTES:]).clock, self._dots.actor
        return all(dot[0] == actor for dot in clock.entries + clock.cloud)


def _merged(before: bytes, stored: bytes) -> bytes:
    """Merge two quarantined copies of one key. The node-local header is ignored when the result is restored."""
    both = merge(decode_record(before[BIRTH_BYTES:]), decode_record(stored[BIRTH_BYTES:]))
    return stored[:BIRTH_BYTES] + encode_record(both)
