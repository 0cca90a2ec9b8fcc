"""The owners and fallbacks of each partition in a layout, as node IDs (paper 4.3)."""

from functools import lru_cache

import xxhash

from zdynamo.protocol.cluster import Layout, NodeId, Owners


class Ring:
    """A layout, looked up by partition. A partition's owners and fallbacks together are its preference list."""

    def __init__(self, layout: Layout) -> None:
        self._members = [member.id for member in layout.members]
        self.owners = layout.owners  # Owners that serve reads.
        self.changing = {  # The other replica set of each moving partition.
            partition: others for partition, others in enumerate(layout.other_owners) if others
        }
        self.writers: Owners = self.owners  # The union of both sets, readers first.
        if self.changing:
            self.writers = tuple(
                tuple(dict.fromkeys((*owners, *self.changing.get(partition, ()))))
                for partition, owners in enumerate(self.owners)
            )
        self._incoming = self.changing if layout.step == "taking" else {}
        self._fallbacks: dict[int, tuple[NodeId, ...]] = {}

    def voting_sets(self, partition: int) -> list[tuple[NodeId, ...]]:
        """Return the owner sets that each need a majority: the readers and, while they copy data, the new owners."""
        incoming = self._incoming.get(partition)
        return [self.owners[partition], incoming] if incoming else [self.owners[partition]]

    def fallbacks(self, partition: int) -> tuple[NodeId, ...]:
        """Return the layout's members that do not own the partition, in an order specific to the partition."""
        fallbacks = self._fallbacks.get(partition)
        if fallbacks is None:
            others = [member for member in self._members if member not in self.writers[partition]]
            fallbacks = self._fallbacks[partition] = tuple(
                sorted(others, key=lambda member: rendezvous_hash(member, partition))
            )
        return fallbacks


@lru_cache(maxsize=16)  # Every new view needs a ring, but layouts rarely change.
def ring_of(layout: Layout) -> Ring:
    """Return the ring of a layout. This hashes every partition, so never call it for each partition or request."""
    return Ring(layout)


def rendezvous_hash(member: NodeId, partition: int) -> int:
    """Return a 64-bit hash of a member and a partition, identical on all nodes."""
    return xxhash.xxh3_64_intdigest(partition.to_bytes(2, "big") + member.encode())
