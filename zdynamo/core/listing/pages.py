"""Key ranges, and the page of keys that one replica lists from its store."""

from itertools import pairwise
from typing import NamedTuple

from zdynamo.core.buckets.types import BucketType
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_record, digest_of
from zdynamo.core.replica.replica import Replica
from zdynamo.core.store import OWN_KEYS
from zdynamo.keyspace import PREFIX_BYTES
from zdynamo.protocol.peer import ReplicaListed

SCAN_RECORDS = 500  # Records scanned per response, including dead ones. This takes about 2 ms.
SCAN_BYTES = 2 * 2**20  # Bytes scanned per response. The last record may exceed the limit.
NO_ENTRY = OWN_KEYS, 0  # Sorts after every storage key.


class KeyRange(NamedTuple):
    """The storage keys with start <= key < end."""

    start: bytes
    end: bytes


def range_of(bucket: bytes, partition: int, *, prefix: bytes = b"", after: bytes = b"") -> KeyRange:
    """Return the range of a bucket's keys in a partition that start with `prefix` and are greater than `after`."""
    first = partition.to_bytes(PREFIX_BYTES, "big") + bytes((len(bucket),)) + bucket
    start = first + prefix
    return KeyRange(max(start, first + after + b"\x00") if after else start, _prefix_end(start))


def visible_keys(
    replica: Replica, range: KeyRange, limit: int, bucket_type: BucketType
) -> tuple[tuple[tuple[bytes, int], ...], bytes, bool]:
    """Return the visible keys with their digests, the last key scanned, and whether the scan completed the range.

    Deleted and expired keys are omitted. If another replica lists such a key, the lists differ and the key is read.
    Only records in the tombstone index are checked, except under last-write-wins, because the bucket may have had
    another type when they were stored.
    """
    tombstones = replica.tombstones.between(*range)
    tombstone = next(tombstones, NO_ENTRY)
    entries: list[tuple[bytes, int]] = []
    reached = b""
    size = 0
    for scanned, (key, stored) in enumerate(replica.store.scan(*range)):
        if len(entries) == limit or scanned == SCAN_RECORDS or size >= SCAN_BYTES:
            return tuple(entries), reached, False
        encoded = stored[BIRTH_BYTES:]
        while tombstone[0] < key:
            tombstone = next(tombstones, NO_ENTRY)
        may_be_dead = bucket_type.discards_conflicts or tombstone[0] == key
        if not may_be_dead or not replica.is_dead(key, decode_record(encoded)):
            entries.append((key, digest_of(encoded)))
        reached = key
        size += len(key) + len(stored)
    return tuple(entries), reached, True


def is_valid_page(message: ReplicaListed, range: KeyRange, limit: int) -> bool:
    """Return True if a peer's response is sorted and consistent with the requested range and limit."""
    keys = [key for key, _ in message.entries]
    return (
        len(keys) <= limit
        and all(one < other for one, other in pairwise(keys))
        and (not keys or (range.start <= keys[0] and keys[-1] < range.end))
        and (message.last or (range.start <= message.reached < range.end and keys[-1:] <= [message.reached]))
    )


def _prefix_end(prefix: bytes) -> bytes:
    """Return the smallest byte string above all that start with `prefix`, which must not consist only of 0xff."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,))
