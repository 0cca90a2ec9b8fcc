"""The Merkle hashes that two owners compare: roots of co-owned partitions, and one partition's leaves (paper 4.7)."""

from collections.abc import Iterable

from xxhash import xxh3_64_intdigest

from zdynamo.core.replica.merkle import BUILDING, UNKNOWN
from zdynamo.core.replica.partitions import Partition, Partitions
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.background import CompareHashes, Hashes
from zdynamo.protocol.cluster import NodeId

ALL = -1  # The partition number that selects all partitions.


def co_owned(placement: Placement, peer: NodeId) -> tuple[int, ...]:
    """Return the partitions that both this node and `peer` own, in order."""
    me = placement.me
    return tuple(index for index, owners in enumerate(placement.writers) if me in owners and peer in owners)


def root_of(partition: Partition) -> int:
    """Return the Merkle root, `BUILDING` if the tree is incomplete, or `UNKNOWN` if it is absent or recovering."""
    return partition.tree.root if partition.is_settled and partition.tree is not None else UNKNOWN


def roots_of(partitions: Partitions, numbers: Iterable[int]) -> bytes:
    """Encode the roots of the given partitions as little-endian 64-bit integers."""
    return b"".join(root_of(partitions[number]).to_bytes(8, "little") for number in numbers)


def decode_roots(encoded: bytes) -> list[int]:
    if len(encoded) % 8:
        return []
    return [int.from_bytes(encoded[index : index + 8], "little") for index in range(0, len(encoded), 8)]


def hashes_for(sender: NodeId, message: CompareHashes, placement: Placement, partitions: Partitions) -> Hashes | None:
    """Return the requested hashes, or None if the sender has another layout or does not share the partition."""
    number = message.partition
    if message.layout != placement.layout:
        return None
    if number == ALL:
        roots = roots_of(partitions, co_owned(placement, sender))
        same = xxh3_64_intdigest(roots) == message.digest
        return Hashes(message.request, ALL, same, 0, b"" if same else roots)
    if not is_co_owned(sender, number, placement):
        return None
    partition = partitions[number]
    root = root_of(partition)
    known = root not in (UNKNOWN, BUILDING)
    same = known and root == message.digest
    leaves = partition.tree.encoded if known and not same and partition.tree is not None else b""
    return Hashes(message.request, number, same, partition.round, leaves)


def is_co_owned(peer: NodeId, partition: int, placement: Placement) -> bool:
    """Return True if both this node and `peer` own the partition."""
    if not 0 <= partition < len(placement.writers) or peer == placement.me:
        return False
    return peer in placement.writers[partition] and placement.me in placement.writers[partition]
