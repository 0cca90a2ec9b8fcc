"""Key ranges, and the page of keys that one replica lists from its store."""

from functools import cache
from itertools import pairwise
from typing import NamedTuple

from zdynamo.core.buckets.types import BucketType
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_stored, digest_of
from zdynamo.core.replica.replica import Replica
from zdynamo.keyspace import PREFIX_BYTES, partition_of_storage_key
from zdynamo.protocol.peer import ReplicaListed

SCAN_RECORDS = 500  # Records scanned per response, including dead ones. This takes about 2 ms.
SCAN_BYTES = 2 * 2**20  # Bytes scanned per response. The last record may exceed the limit.
LARGE_BYTES = 2**10  # A larger record may have many siblings, which take long to decode.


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
    A large record is decoded only if the tombstone index may have it as due, or under last-write-wins, because the
    bucket may have had another type when the record was stored.
    """
    wall_ms = replica.clock.wall_ms
    due_keys = cache(lambda: replica.tombstones.due_keys(partition_of_storage_key(range.start), wall_ms))
    entries: list[tuple[bytes, int]] = []
    reached = b""
    size = 0
    for scanned, (key, stored) in enumerate(replica.store.scan(*range)):
        if len(entries) == limit or scanned == SCAN_RECORDS or size >= SCAN_BYTES:
            return tuple(entries), reached, False
        encoded = stored[BIRTH_BYTES:]
        due = due_keys() if len(encoded) > LARGE_BYTES and not bucket_type.discards_conflicts else None
        if (due is not None and key not in due) or not bucket_type.is_dead(decode_stored(encoded), wall_ms):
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
