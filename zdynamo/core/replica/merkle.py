"""What this node holds of each partition, as a hash tree: two owners find out cheaply where they differ (paper 4.7).

A tree is flat: a row of leaves, and a root that is the hash of them. A leaf is the sum of the hashes of its records, so
that a write adjusts it without a look at the others.

What consists of tombstones only counts nothing: it may go at any time, and whoever removes it brings it to all owners.
An expired value counts until it is removed, and so does one that a later tombstone hides in an `lww` bucket: what
counts is up to the record alone, so that owners whose bucket tables differ have the same trees.

After a start the trees are built in slices, by a scan. A write behind the place that the scan has reached adjusts, one
beyond is counted when the scan comes to it.
"""

import sys
from array import array
from collections.abc import Callable, Iterable
from struct import unpack

from xxhash import xxh3_64_intdigest

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import Record, current, decode_record
from zdynamo.core.store import Store
from zdynamo.core.throttle import RECORD_BYTES
from zdynamo.keyspace import stretch

LEAVES = 2**18  # of all partitions of a cluster together: 2 MiB on a node that owns all of them
LEAVES_MIN = 16  # of one partition; with the most partitions there are that makes 4 MiB
LEAVES_MAX = 4_096
MASK = 2**64 - 1
UNKNOWN = 0  # no root is that: there is no tree, or it may lack what this node has lost
BUILDING = 1  # no root is that: the tree is not finished
SLICE_RECORDS = 200  # scanned in one step: about a millisecond
SLICE_BYTES = 2**20
SLICE_PARTITIONS = 64


class MerkleTree:
    """The tree of one partition."""

    __slots__ = ("_leaves", "_mask", "_root", "records", "scanned_to")

    def __init__(self, leaves: int, scanned_to: bytes | None) -> None:
        """`scanned_to`: records behind this storage key are not counted yet; None: all are."""
        self._leaves = array("Q", bytes(8 * leaves))
        self._mask = leaves - 1
        self._root = 0  # 0: to be worked out
        self.records = 0  # that count
        self.scanned_to = scanned_to

    def replace(self, key: bytes, held: Record, was: bytes, record: Record, encoded: bytes) -> None:
        """A copy is staged in place of the one that was held; b"": there is none. Call it for each."""
        if self.scanned_to is not None and key > self.scanned_to:
            return
        seed = xxh3_64_intdigest(key)
        change = 0
        if encoded and counts(record):
            change = xxh3_64_intdigest(encoded, seed)
            self.records += 1
        if was and counts(held):
            change -= xxh3_64_intdigest(was, seed)
            self.records -= 1
        if change:
            place = seed & self._mask
            self._leaves[place] = (self._leaves[place] + change) & MASK
            self._root = 0

    @property
    def root(self) -> int:
        """The hash of all that is held; or BUILDING."""
        if self.scanned_to is not None:
            return BUILDING
        if not self._root:
            self._root = max(xxh3_64_intdigest(self.encoded), BUILDING + 1)
        return self._root

    @property
    def encoded(self) -> bytes:
        """The leaves, 8 bytes each, the least significant first."""
        leaves = self._leaves
        if sys.byteorder == "big":
            leaves = leaves[:]
            leaves.byteswap()
        return leaves.tobytes()

    def differing(self, encoded: bytes) -> frozenset[int] | None:
        """The places of leaves that are not as another's; None: those are no leaves of such a tree."""
        mine = self._leaves
        if len(encoded) != 8 * len(mine):
            return None
        theirs = unpack(f"<{len(mine)}Q", encoded)
        return frozenset(place for place, leaf in enumerate(mine) if leaf != theirs[place])

    def place_of(self, key: bytes) -> int:
        """Of the leaf in which a storage key counts."""
        return xxh3_64_intdigest(key) & self._mask


class TreeBuilder:
    """Counts by scans what was here before the trees were."""

    def __init__(self, store: Store, found: Callable[[bytes, Record], None]) -> None:
        """`found`: is told of each record that a scan meets, with its storage key."""
        self._store = store
        self._found = found
        self._waiting: dict[int, MerkleTree] = {}

    @property
    def waiting(self) -> int:
        """So many trees are not finished."""
        return len(self._waiting)

    def new(self, partitions: Iterable[int], of: int) -> dict[int, MerkleTree]:
        """Trees of some of so many partitions."""
        scanned_to = b"" if self._store.has_records() else None
        made = {partition: MerkleTree(leaves_of(of), scanned_to) for partition in partitions}
        if scanned_to is not None:
            self._waiting |= made
        return made

    def drop(self, partition: int) -> None:
        self._waiting.pop(partition, None)

    def build(self, records_max: int = SLICE_RECORDS) -> int:
        """Scan a slice. Returns what it costs, in bytes."""
        records = size = 0
        for partition, tree in list(self._waiting.items())[:SLICE_PARTITIONS]:
            for key, stored in self._store.scan(*stretch(partition, tree.scanned_to or b"")):
                if records >= records_max or size >= SLICE_BYTES:
                    return size
                records += 1
                size += len(key) + len(stored) + RECORD_BYTES
                encoded = stored[BIRTH_BYTES:]
                record = decode_record(encoded)
                self._found(key, record)
                tree.scanned_to = key
                tree.replace(key, record, b"", record, encoded)
            tree.scanned_to = None
            del self._waiting[partition]
        return size


def leaves_of(partitions: int) -> int:
    """How many leaves the tree of one of so many partitions has: a power of two."""
    return max(LEAVES_MIN, min(LEAVES_MAX, LEAVES // partitions))


def counts(record: Record) -> bool:
    """Whether a record counts in a tree."""
    siblings = record.siblings
    if len(siblings) == 1:
        return not siblings[0].tombstone
    return any(not sibling.tombstone for sibling in current(record))


def digest(key: bytes, record: Record, encoded: bytes) -> int:
    """What a record adds to its leaf; 0: nothing."""
    return xxh3_64_intdigest(encoded, xxh3_64_intdigest(key)) if counts(record) else 0
