"""Key ranges, and the page of keys that one replica lists from its store."""

from collections.abc import Callable, Iterable
from itertools import pairwise, starmap
from typing import Generic, NamedTuple, TypeVar

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import Store
from zdynamo.protocol.client import ListKeys
from zdynamo.protocol.keyspace import GROUP_END, PREFIX_BYTES, split_storage_key
from zdynamo.protocol.peer import ReplicaListed

SCAN_RECORDS = 500  # Records scanned per response, including dead ones. This takes about 2 ms.
SCAN_BYTES = 2 * 2**20  # Bytes scanned per response. The last record may exceed the limit.

T = TypeVar("T")


class KeyRange(NamedTuple):
    """The storage keys with start <= key < end, and the direction in which they are listed."""

    start: bytes
    end: bytes
    reverse: bool = False

    def precedes(self, one: bytes, other: bytes) -> bool:
        return one > other if self.reverse else one < other

    def is_grouped(self, placement: Placement) -> bool:
        return split_storage_key(self.start)[1] in placement.grouped


class Page(NamedTuple, Generic[T]):
    """The fields of a `ReplicaListed` that result from a scan."""

    entries: tuple[tuple[bytes, T], ...]
    reached: bytes
    last: bool


def range_of(bucket: bytes, partition: int, *, prefix: bytes = b"") -> KeyRange:
    """Return the range of a bucket's keys in a partition that start with `prefix`."""
    start = partition.to_bytes(PREFIX_BYTES, "big") + bytes((len(bucket),)) + bucket + prefix
    return KeyRange(start, _prefix_end(start))


def requested_range(request: ListKeys) -> KeyRange:
    """Return the range that satisfies a request's prefix, bounds and cursor. Its start may exceed its end."""
    base = range_of(request.bucket.encode(), request.partition).start
    start = base + max(request.prefix, request.start)
    end = _prefix_end(base + request.prefix)
    if request.end:
        end = min(end, base + request.end)
    if request.after and request.reverse:
        end = min(end, base + request.after)
    elif request.after:
        start = max(start, base + request.after + b"\0")
    return KeyRange(start, end, request.reverse)


def read_page(
    store: Store, range: KeyRange, limit: int, describe: Callable[[bytes, bytes], T | None], placement: Placement,
    *, bytes_max: int = SCAN_BYTES,
) -> Page[T]:  # fmt: skip
    """List up to `limit` local keys of a range. `describe` receives each key and record, and returns None to omit it.

    Only a group concentrates many deleted keys in one place, so only the scan of a grouped bucket may pause.
    """
    start, end, reverse = range
    pairs = store.scan_page(start, end, reverse=reverse) if range.is_grouped(placement) else store.scan(start, end)
    entries: list[tuple[bytes, T]] = []
    reached = b""
    size = 0
    for scanned, (key, stored) in enumerate(pairs):
        if stored is None:
            return Page(tuple(entries), key, last=False)
        if len(entries) == limit or scanned == SCAN_RECORDS or size >= bytes_max:
            return Page(tuple(entries), reached, last=False)
        description = describe(key, stored[BIRTH_BYTES:])
        if description is not None:
            entries.append((key, description))
        reached = key
        size += len(key) + len(stored)
    return Page(tuple(entries), reached, last=True)


def is_hidden(key: bytes, placement: Placement) -> bool:
    """Return True for a record in the wrong partition, which no listing includes until `Relocation` has moved it."""
    return GROUP_END in key and placement.is_misplaced(key)


def without_hidden(keys: Iterable[bytes], placement: Placement) -> list[bytes]:
    """Return the keys that are not hidden. Most have no slash, and need no call."""
    return [key for key in keys if GROUP_END[0] not in key or not is_hidden(key, placement)]


def is_valid_page(message: ReplicaListed, range: KeyRange, limit: int) -> bool:
    """Return True if a peer's response is ordered and consistent with the requested range and limit."""
    keys = [key for key, _ in message.entries]
    if not message.last and keys[-1:] != [message.reached]:
        keys.append(message.reached)
    return (
        len(message.entries) <= limit
        and all(starmap(range.precedes, pairwise(keys)))
        and all(range.start <= key < range.end for key in keys[:1] + keys[-1:])
    )


def _prefix_end(prefix: bytes) -> bytes:
    """Return the smallest byte string above all that start with `prefix`, which must not consist only of 0xff."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,))
