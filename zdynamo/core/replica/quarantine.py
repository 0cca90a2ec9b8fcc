"""Quarantine for the records of a partition whose local copy was found to be stale.

Tombstones may have been reaped since the copy was made, so its records must not be returned, merged or sent. They are
moved under `OWN_KEYS` in batches, or individually when a key is accessed first. The versions that this process has
written are not part of the stale copy, and may have been acknowledged, so they stay in place.

A stale copy may itself contain an older quarantine, into which its records are then merged. Each entry stores the
reaping round in which it was moved, so that an entry of the older quarantine is not mistaken for a completed move.
"""

from collections.abc import Container, Iterator

from zdynamo.core.background.slices import Slice
from zdynamo.core.records.dots import BIRTH_BYTES, Dots
from zdynamo.core.records.kept_ttls import reconcile
from zdynamo.core.records.record import EMPTY, Record, VersionVector, decode_record, encode_record
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.replica.tombstones import Tombstones
from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.protocol.keyspace import partition_of_storage_key, partition_range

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
        batch: Slice[tuple[bytes, bytes]] = Slice()
        moved_to = b""
        for key, stored in batch.limit(self._store.scan(*partition_range(partition.number, partition.quarantined_to))):
            self._move(partition, key)
            moved_to = key
            batch.bytes += len(stored)
        if batch.resume_at is None:
            partition.advance("quarantined")
        else:
            partition.advance_quarantine(moved_to)

    def partitions(self) -> Iterator[int]:
        """Yield the numbers of the partitions that have entries."""
        start = b""
        while entry := next(self._store.scan(KEY + start, KEY + OWN_KEYS), None):
            number = partition_of_storage_key(entry[0][len(KEY) :])
            yield number
            _, start = partition_range(number)

    def read_batch(self, partition: Partition, after: bytes) -> list[tuple[bytes, bytes]]:
        """Return the next batch of quarantined (storage key, stored copy) pairs, or [] if none follows `after`."""
        start, end = partition_range(partition.number, after)
        batch: Slice[tuple[bytes, bytes]] = Slice()
        entries: list[tuple[bytes, bytes]] = []
        for key, stored in batch.limit(self._store.scan(KEY + start, KEY + end)):
            entries.append((key[len(KEY) :], stored[ROUND_BYTES:]))
            batch.bytes += len(stored)
        return entries

    def remove(self, key: bytes, stored: bytes) -> None:
        """Stage the removal of an entry that `read_batch` has returned."""
        self._store.delete(KEY + key)
        self._store.garbage[OWN_KEYS] += ROUND_BYTES + len(stored)

    def _move(self, partition: Partition, key: bytes) -> None:
        """Move a copy into quarantine, unless it was already moved in this reaping round."""
        round = partition.told_round.to_bytes(ROUND_BYTES, "big")
        moved = self._store.get(KEY + key) or b""
        if moved.startswith(round):
            return
        before = moved[ROUND_BYTES:]
        stored = self._store.get(key) or b""
        birth = stored[:BIRTH_BYTES]
        encoded = stored[BIRTH_BYTES:]
        record = decode_record(encoded) if stored else EMPTY
        is_own = self._dots.is_of_this_process(int.from_bytes(birth))
        kept = _written_by(self._dots.actors, record) if is_own else EMPTY
        if kept is record:
            self._store.put(KEY + key, round + before)
            return
        self._store.put(KEY + key, round + (_merged(before, stored) if before else stored))
        kept_encoded = encode_record(kept) if kept.siblings else b""
        if kept_encoded:
            self._store.put(key, birth + kept_encoded)
        else:
            self._store.delete(key)
        self._store.garbage[key[:2]] += len(stored)
        self._tombstones.replace(key, record, kept)
        if partition.tree is not None:
            partition.tree.replace(key, record, encoded, kept, kept_encoded)


def _written_by(actors: Container[int], record: Record) -> Record:
    """Return the record with only the siblings of these actors.

    If others are omitted, so are their actors' clock entries, which would delete those siblings on other replicas.
    """
    siblings = tuple(sibling for sibling in record.siblings if sibling.dot[0] in actors)
    if not siblings:
        return EMPTY
    if siblings == record.siblings:
        return record
    entries = tuple(dot for dot in record.clock.entries if dot[0] in actors)
    cloud = tuple(dot for dot in record.clock.cloud if dot[0] in actors)
    return Record(VersionVector(entries, cloud), siblings)


def _merged(before: bytes, stored: bytes) -> bytes:
    """Merge two quarantined copies of one key. The node-local header is ignored when the result is restored."""
    both = reconcile(decode_record(before[BIRTH_BYTES:]), decode_record(stored[BIRTH_BYTES:]))
    return stored[:BIRTH_BYTES] + encode_record(both)
