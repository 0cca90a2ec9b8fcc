"""A Merkle tree for each partition, with which two owners cheaply find the keys on which they differ (paper 4.7).

A tree has two levels: a row of leaves, and a root that is their hash. A leaf is the sum of its records' hashes, so a
write updates the leaf without reading other records. Further levels would cost round trips, and with XOR instead of a
sum, equal changes would cancel.

A record with only tombstones is excluded: it may be reaped at any time, and a reaping pass replicates it to all owners.
An expired value is included until it is removed, as is a value hidden by a later tombstone in an `lww` bucket.
Inclusion depends only on the record, so owners with different bucket tables have identical trees.

A tree also keeps the *register digest*: the sum of the hashes of all registers, including tombstones, whose receipts a
write must not miss. The proposer compares it (`linearizable/proposer.py`), and anti-entropy ignores it. The root would
not do, because it omits tombstones and changes with every ordinary write.

A clean stop saves the trees for the next process. Otherwise an incremental scan builds them. A write to a key that was
already scanned updates the tree, and any other write is included when the scan reaches it. Storing the trees with each
commit would add writes to every put.
"""

import sys
from array import array
from collections.abc import Callable, Iterable, Mapping
from struct import unpack

from msgspec import DecodeError, Struct, msgpack
from xxhash import xxh3_64_intdigest

from zdynamo.core.background.slices import SLICE_BYTES, SLICE_RECORDS
from zdynamo.core.background.throttle import RECORD_BYTES
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import EMPTY, Record, current, decode_record
from zdynamo.core.records.register import stamp_of
from zdynamo.core.store import Store
from zdynamo.protocol.cluster import Succession, Tombstone
from zdynamo.protocol.keyspace import PREFIX_BYTES, partition_range

LEAVES = 2**18  # Total over all partitions: 2 MiB on a node that owns them all.
LEAVES_MIN = 16  # Per partition: 4 MiB in total with the maximum number of partitions.
LEAVES_MAX = 4_096
MASK = 2**64 - 1
UNKNOWN = 0  # Reserved root value: there is no tree, or it may be incomplete after data loss.
BUILDING = 1  # Reserved root value: the tree is still being built.
SLICE_PARTITIONS = 64
NAME_LENGTH = slice(PREFIX_BYTES, PREFIX_BYTES + 1)  # In a storage key, the length of the bucket's name.
NO_NAME = b"\0"  # That of `RECORDS_BUCKET`.


class SavedTree(Struct, array_like=True):
    """The fields of a `MerkleTree`."""

    leaves: bytes
    records: int
    scanned_to: bytes | None
    register_sum: int


class SavedTrees(Struct, array_like=True, tag=2):
    """The trees at a clean stop. Change the tag if this format or the hashes change."""

    trees: dict[int, SavedTree] = {}  # By partition.
    indexed: frozenset[str] = frozenset()  # The `lww` buckets whose scanned records are in the tombstone index.


class MerkleTree:
    """The tree of one partition."""

    __slots__ = ("_leaves", "_mask", "_register_sum", "_root", "records", "scanned_to")

    def __init__(self, leaves: int, scanned_to: bytes | None) -> None:
        """Create an empty tree. Keys greater than `scanned_to` await the scan; None means that no scan is needed."""
        self._leaves = array("Q", bytes(8 * leaves))
        self._mask = leaves - 1
        self._root = 0  # Cached root, or 0 if it must be recomputed.
        self._register_sum = 0  # Only the bits of `MASK` count.
        self.records = 0  # Number of records included in the tree, except those of transactions, which are no keys.
        self.scanned_to = scanned_to

    def save(self) -> SavedTree:
        return SavedTree(self.encoded, self.records, self.scanned_to, self._register_sum & MASK)

    def restore(self, saved: SavedTree) -> None:
        """Continue from a saved tree, unless it has another number of leaves."""
        if len(saved.leaves) == 8 * len(self._leaves):
            self._leaves = array("Q", unpack(f"<{len(self._leaves)}Q", saved.leaves))
            self._root, self.records, self.scanned_to = 0, saved.records, saved.scanned_to
            self._register_sum = saved.register_sum

    def clear(self) -> None:
        """Remove all records, so that every key awaits the scan."""
        self.restore(SavedTree(bytes(8 * len(self._leaves)), records=0, scanned_to=b"", register_sum=0))

    def replace(self, key: bytes, old: Record, old_encoded: bytes, record: Record, encoded: bytes) -> None:
        """Replace `old` with `record`. Call for every change, with `EMPTY` and b"" for a missing record."""
        if self.scanned_to is not None and key > self.scanned_to:
            return
        seed = xxh3_64_intdigest(key)
        # A register's dot has no birth. Testing that first saves ordinary writes a call.
        if record.siblings and not record.siblings[0].dot[1] and stamp_of(record):
            self._register_sum += xxh3_64_intdigest(encoded, seed)
        if old.siblings and not old.siblings[0].dot[1] and stamp_of(old):
            self._register_sum -= xxh3_64_intdigest(old_encoded, seed)
        change = 0
        if encoded and is_included(record):
            change = xxh3_64_intdigest(encoded, seed)
            self.records += key[NAME_LENGTH] != NO_NAME
        if old_encoded and is_included(old):
            change -= xxh3_64_intdigest(old_encoded, seed)
            self.records -= key[NAME_LENGTH] != NO_NAME
        if change:
            index = seed & self._mask
            self._leaves[index] = (self._leaves[index] + change) & MASK
            self._root = 0

    def succeed(self, key: bytes, succession: Succession) -> None:
        """Replace a record like `replace`, given only the hashes."""
        if self.scanned_to is None or key <= self.scanned_to:
            index = xxh3_64_intdigest(key) & self._mask
            change = succession.new_hash - succession.old_hash
            if not succession.time:  # Only registers have no hybrid time.
                self._register_sum += change
            if succession.tombstone == "new":
                change = -succession.old_hash
                self.records -= key[NAME_LENGTH] != NO_NAME
            elif succession.tombstone or not succession.old_hash:
                change = succession.new_hash
                self.records += key[NAME_LENGTH] != NO_NAME
            self._leaves[index] = (self._leaves[index] + change) & MASK
            self._root = 0

    @property
    def register_digest(self) -> int | None:
        """The digest of all registers, or None until the scan completes."""
        return self._register_sum & MASK if self.scanned_to is None else None

    @property
    def root(self) -> int:
        """The hash of all leaves, or `BUILDING` until the scan completes."""
        if self.scanned_to is not None:
            return BUILDING
        if not self._root:
            self._root = max(xxh3_64_intdigest(self.encoded), BUILDING + 1)
        return self._root

    @property
    def encoded(self) -> bytes:
        """The leaves as little-endian 8-byte integers."""
        leaves = self._leaves
        if sys.byteorder == "big":
            leaves = leaves[:]
            leaves.byteswap()
        return leaves.tobytes()

    def differing(self, encoded: bytes) -> dict[int, int] | None:
        """Return the differences from a peer's leaves by index, or None if `encoded` has the wrong length."""
        local = self._leaves
        if len(encoded) != 8 * len(local):
            return None
        remote = unpack(f"<{len(local)}Q", encoded)
        return {index: (leaf - remote[index]) & MASK for index, leaf in enumerate(local) if leaf != remote[index]}

    def leaf_of(self, key: bytes) -> int:
        """Return the index of a storage key's leaf."""
        return xxh3_64_intdigest(key) & self._mask


class TreeBuilder:
    """Restores the trees of the previous process, or builds them incrementally by scanning the stored records."""

    def __init__(self, store: Store, on_record: Callable[[bytes, Record], None], *, has_lost_writes: bool) -> None:
        """Create a builder that calls `on_record` with each scanned storage key and record, to index it."""
        self._store = store
        self._on_record = on_record
        self._waiting: dict[int, MerkleTree] = {}
        summary = store.take_summary()
        self._saved = SavedTrees() if has_lost_writes else _decode_trees(summary)

    @property
    def waiting(self) -> int:
        """The number of unfinished trees."""
        return len(self._waiting)

    def new(self, partitions: Iterable[int], total: int, lww: frozenset[str]) -> dict[int, MerkleTree]:
        """Create trees for `partitions` and schedule their scans. `total` is the cluster's number of partitions.

        Only the first call uses the saved trees, because records may change afterwards. It does not use them if one of
        the `lww` buckets needs the scan to index its records.
        """
        scanned_to = b"" if self._store.has_records() else None
        trees = {partition: MerkleTree(leaves_of(total), scanned_to) for partition in partitions}
        saved, self._saved = self._saved, SavedTrees()
        if lww <= saved.indexed:
            for partition in trees.keys() & saved.trees.keys():
                trees[partition].restore(saved.trees[partition])
        self._waiting |= {partition: tree for partition, tree in trees.items() if tree.scanned_to is not None}
        return trees

    def save(self, trees: Mapping[int, MerkleTree], indexed: frozenset[str]) -> None:
        """Save trees, finished or not, for the next process. Call this after the last commit."""
        saved = {partition: tree.save() for partition, tree in trees.items()}
        self._store.save_summary(msgpack.encode(SavedTrees(saved, indexed)))

    def rebuild(self, partition: int, tree: MerkleTree) -> None:
        """Clear a tree and schedule its scan."""
        tree.clear()
        self._waiting[partition] = tree

    def drop(self, partition: int) -> None:
        self._waiting.pop(partition, None)

    def build(self, records_max: int = SLICE_RECORDS) -> int:
        """Scan one batch of records and return its cost in bytes."""
        records = size = 0
        for partition, tree in list(self._waiting.items())[:SLICE_PARTITIONS]:
            for key, stored in self._store.scan(*partition_range(partition, tree.scanned_to or b"")):
                if records >= records_max or size >= SLICE_BYTES:
                    return size
                records += 1
                size += len(key) + len(stored) + RECORD_BYTES
                encoded = stored[BIRTH_BYTES:]
                record = decode_record(encoded)
                self._on_record(key, record)
                tree.scanned_to = key
                tree.replace(key, EMPTY, b"", record, encoded)
            tree.scanned_to = None
            del self._waiting[partition]
        return size


def _decode_trees(summary: bytes) -> SavedTrees:
    try:
        return msgpack.decode(summary, type=SavedTrees)
    except DecodeError:  # There is no summary, or a later release has saved it.
        return SavedTrees()


def leaves_of(partitions: int) -> int:
    """Return the number of leaves per tree, a power of two, for a cluster with this many partitions."""
    return max(LEAVES_MIN, min(LEAVES_MAX, LEAVES // partitions))


def is_included(record: Record) -> bool:
    """Return True if a record is included in a tree, which requires a current sibling that is not a tombstone."""
    siblings = record.siblings
    if len(siblings) == 1:
        return not siblings[0].tombstone
    return any(not sibling.tombstone for sibling in current(record))


def succession_of(
    key: bytes, old_encoded: bytes, encoded: bytes, time: int, old_expires_ms: int, new_expires_ms: int,
    tombstone: Tombstone = "",
) -> Succession:  # fmt: skip
    """Describe a record that supersedes `old_encoded`. The caller has checked the conditions of `Succession`."""
    seed = xxh3_64_intdigest(key)
    old_hash = xxh3_64_intdigest(old_encoded, seed) if old_encoded else 0
    return Succession(old_hash, xxh3_64_intdigest(encoded, seed), time, old_expires_ms, new_expires_ms, tombstone)


def is_succession(key: bytes, old_encoded: bytes, encoded: bytes, succession: Succession) -> bool:
    """Return True if two records are the ones that `succession` describes."""
    seed = xxh3_64_intdigest(key)
    old_hash = xxh3_64_intdigest(old_encoded, seed) if old_encoded else 0
    return old_hash == succession.old_hash and xxh3_64_intdigest(encoded, seed) == succession.new_hash


def digest(key: bytes, record: Record, encoded: bytes) -> int:
    """Return the hash that a record adds to its leaf, or 0 if the record is excluded."""
    return xxh3_64_intdigest(encoded, xxh3_64_intdigest(key)) if is_included(record) else 0
