"""Lists the keys of differing Merkle leaves, and merges the records of differing keys.

A dead (deleted or expired) record is not sent to an owner that has no record, because that owner may have reaped it.
Every response is bounded and reports the position that it reached.
"""

from collections.abc import Collection
from typing import NamedTuple

from msgspec import Struct

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_record
from zdynamo.core.replica.merkle import digest
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.throttle import LOOKS, RECORD_BYTES, Throttle
from zdynamo.errors import Malformed
from zdynamo.keyspace import is_storage_key, partition_of_storage_key, stretch
from zdynamo.protocol.background import CompareKeys, LeafKeys, RecordsSwapped, SwapRecords
from zdynamo.protocol.peer import ReplicaRefused

LOOK_RECORDS = 400  # Records scanned per step, which takes one or two milliseconds.
LOOK_BYTES = 2**20
KEYS_MAX = 256  # Keys per page.
SWAP_KEYS = 64  # Records per message.
SWAP_BYTES = 256 * 2**10  # Record bytes per message. A single record may exceed it.

Entries = tuple[tuple[bytes, int], ...]
Records = tuple[tuple[bytes, bytes], ...]


class KeySlice(NamedTuple):
    """The result of one bounded scan of local keys."""

    entries: Entries
    reached: bytes  # The last storage key scanned.
    last: bool  # True if the scan reached the end of its range.


class MergeCounts(Struct):
    """The outcome of merging a batch of received records."""

    done: int = 0
    stored: int = 0  # Records that changed the local replica.
    refused: int = 0


class RecordExchange:
    """Reads and merges for both sides of an exchange."""

    def __init__(self, replica: Replica, throttle: Throttle, counters: dict[str, int]) -> None:
        self.replica = replica
        self.throttle = throttle
        self._counters = counters

    def look(self, number: int, places: Collection[int], after: bytes, upto: bytes = b"") -> KeySlice:
        """Scan a slice of a partition, and return the keys and digests in the leaves `places` (all leaves if empty).

        The range excludes `after` and includes `upto`. If `upto` is empty, it extends to the end of the partition.
        """
        start, end = stretch(number, after)
        tree = self.replica.partitions[number].tree
        assert tree is not None, "only owners compare a partition"
        found: list[tuple[bytes, int]] = []
        reached, last = after, True
        records = size = 0
        for key, stored in self.replica.store.scan(start, upto + b"\0" if upto else end):
            if records >= LOOK_RECORDS or size >= LOOK_BYTES or len(found) >= KEYS_MAX:
                last = False
                break
            reached = key
            records += 1
            size += len(key) + len(stored)
            if not places or tree.place_of(key) in places:
                encoded = stored[BIRTH_BYTES:]
                counted = digest(key, decode_record(encoded), encoded)
                if counted:
                    found.append((key, counted))
        self.throttle.spend((size + records * RECORD_BYTES) // LOOKS)
        return KeySlice(tuple(found), reached, last)

    def keys_for(self, message: CompareKeys) -> LeafKeys | None:
        """Return the requested page of keys, or None if the cursor is outside the partition."""
        number, after = message.partition, message.after
        if after and partition_of_storage_key(after) != number:
            return None
        looked = self.look(number, frozenset(message.places), after)
        return LeafKeys(message.request, number, self.replica.partitions[number].round, *looked)

    def records_of(self, keys: Collection[bytes]) -> Records:
        """Return the local records for the longest prefix of `keys` that fits in one message."""
        records: list[tuple[bytes, bytes]] = []
        size = 0
        for key in keys:
            encoded = self.replica.fetch(key)
            size += len(key) + len(encoded)
            if records and (size > SWAP_BYTES or len(records) >= SWAP_KEYS):
                break
            records.append((key, encoded))
        self.throttle.spend(sum(RECORD_BYTES + len(key) + len(encoded) for key, encoded in records))
        return tuple(records)

    def take(self, number: int, round: int, records: Records, placement: Placement) -> tuple[MergeCounts, Records]:
        """Merge a peer's records. Return the counts, and the merged records that the peer lacks."""
        taken, more = MergeCounts(), []
        size = 0
        for key, encoded in records[:SWAP_KEYS]:
            if partition_of_storage_key(key) != number or not is_storage_key(key, placement.partitions):
                taken.done += 1
                taken.refused += 1
                continue
            held = self.replica.fetch(key)
            size += max(len(held), len(encoded))
            if taken.done and size > SWAP_BYTES:
                break
            taken.done += 1
            if encoded and not self._take_one(key, held, encoded, round, taken):
                continue
            holds = self.replica.fetch(key)
            if holds not in (b"", encoded) and (encoded or not self.is_dead(key, holds)):
                more.append((key, holds))
        self.throttle.spend(size + taken.done * RECORD_BYTES)
        return taken, tuple(more)

    def swapped(self, message: SwapRecords, placement: Placement) -> RecordsSwapped:
        """Merge the records of a request, and return the response."""
        number = message.partition
        taken, more = self.take(number, message.round, message.records, placement)
        self._counters["compare.stored_here"] += taken.stored
        round = self.replica.partitions[number].round
        return RecordsSwapped(message.request, number, round, taken.done, taken.stored, taken.refused, more)

    def is_dead(self, key: bytes, encoded: bytes) -> bool:
        """Return True if the record is well formed and has no live value."""
        try:
            return self.replica.is_dead(key, decode_record(encoded))
        except Malformed:
            return False

    def _take_one(self, key: bytes, held: bytes, encoded: bytes, round: int, taken: MergeCounts) -> bool:
        """Merge one record. Return False if it was skipped or rejected."""
        if not held and self.is_dead(key, encoded):
            return False
        if isinstance(self.replica.merge(0, key, encoded, round), ReplicaRefused):
            taken.refused += 1
            return False
        taken.stored += self.replica.fetch(key) != held
        return True
