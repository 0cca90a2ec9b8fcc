"""Range digests, with which a source omits from a page the records that the receiver already has.

The receiver splits its next records into short key ranges, and sends a digest of each with its request. The source
omits a range if its own records in that range have the same digest. Merging an identical record has no effect, so the
result is the same as that of a full copy.

Merkle trees cannot serve this purpose. They exclude tombstones, so a lost delete would go unnoticed.
"""

from collections import deque
from collections.abc import Iterable
from itertools import chain
from typing import NamedTuple

from msgspec import msgpack
from xxhash import xxh3_64_intdigest

from zdynamo.core.background.throttle import RECORD_BYTES, SCAN_DISCOUNT, Account
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol.background import RangeDigests

RANGE_BYTES = 16 * 2**10  # A record that would exceed this begins the next range, so large ones are compared singly.
COMPARED_PAGES = 2  # One request compares at most this many pages of records.

Entry = tuple[bytes, bytes]  # A storage key and its record. All sizes in this module include `RECORD_BYTES` per entry.


class Page(NamedTuple):
    """The source's records that follow a cursor, without the ranges that match."""

    records: tuple[Entry, ...]
    is_last: bool
    reached: bytes  # The last key of the last range that was compared, or b"" if none was.


def digest_ranges(stored: Iterable[Entry], page_bytes: int, range_records: int, account: Account) -> RangeDigests:
    """Return the digests of the first ranges of a scan of the receiver's store."""
    ranges: list[list[Entry]] = []
    size = range_start = 0
    for key, copy in stored:
        entry_size = RECORD_BYTES + len(key) + len(copy)
        if not ranges or len(ranges[-1]) >= range_records or size + entry_size - range_start > RANGE_BYTES:
            if size >= COMPARED_PAGES * page_bytes:
                break
            ranges.append([])
            range_start = size
        ranges[-1].append(_entry(key, copy))
        size += entry_size
    account.spend(size // SCAN_DISCOUNT)
    return tuple((entries[-1][0], _digest(entries)) for entries in ranges)


def read_page(stored: Iterable[Entry], ranges: RangeDigests, page_bytes: int, account: Account) -> Page:
    """Return the first page of a scan of the source's store. A single record may exceed `page_bytes`.

    A page does not extend past the last of `ranges`, because the receiver may have the following records too.
    """
    remaining = deque(ranges)
    records: list[Entry] = []
    size = omitted_size = range_index = range_start = 0
    reached = b""
    for key, copy in chain(stored, [(OWN_KEYS, b"")]):  # The last key sorts after all ranges.
        while remaining and key > remaining[0][0]:
            reached, digest = remaining.popleft()
            if _digest(records[range_index:]) == digest:
                del records[range_index:]
                omitted_size, size = omitted_size + size - range_start, range_start
            range_index, range_start = len(records), size
        entry_size = RECORD_BYTES + len(key) + len(copy)
        is_full = (records and size + entry_size > page_bytes) or omitted_size > COMPARED_PAGES * page_bytes
        if key == OWN_KEYS or is_full or (ranges and not remaining):
            break
        records.append(_entry(key, copy))
        size += entry_size
    account.spend(size, is_sent=True)
    account.spend(omitted_size // SCAN_DISCOUNT)
    return Page(tuple(records), key == OWN_KEYS, reached)


def _entry(key: bytes, copy: bytes) -> Entry:
    """Remove the birth from a stored copy, because it differs between nodes."""
    return key, copy[BIRTH_BYTES:]


def _digest(entries: list[Entry]) -> int:
    return xxh3_64_intdigest(msgpack.encode(entries))
