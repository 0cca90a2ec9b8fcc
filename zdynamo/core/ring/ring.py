"""The owners and fallbacks of each partition in a layout, as node IDs (paper 4.3)."""

from functools import cached_property, lru_cache

import xxhash

from zdynamo.core.ring.neighbours import circle_of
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
        lowest: dict[tuple[frozenset[NodeId], ...], int] = {}
        self.groups = tuple(  # By partition, the lowest partition that has the same owners and makes the same move.
            lowest.setdefault((frozenset(owners), frozenset(self.changing.get(partition, ()))), partition)
            for partition, owners in enumerate(self.owners)
        )
        self._incoming = self.changing if layout.step == "taking" else {}
        self.shares_fallbacks = layout.placement != "scattered"  # Partitions with equal owners have equal fallbacks.
        self._fallbacks: dict[int, tuple[NodeId, ...]] = {}

    def voting_sets(self, partition: int) -> list[tuple[NodeId, ...]]:
        """Return the owner sets that each need a majority: the readers and, while they copy data, the new owners."""
        incoming = self._incoming.get(partition)
        return [self.owners[partition], incoming] if incoming else [self.owners[partition]]

    def fallbacks(self, partition: int) -> tuple[NodeId, ...]:
        """Return the layout's members that do not own the partition, in order of preference.

        They follow the owners around the circle. Under scattered placement, each partition has its own order.
        """
        fallbacks = self._fallbacks.get(partition)
        if fallbacks is None:
            others = [member for member in self._members if member not in self.writers[partition]]
            rank = self._distance if self.shares_fallbacks else rendezvous_hash
            fallbacks = self._fallbacks[partition] = tuple(sorted(others, key=lambda member: rank(member, partition)))
        return fallbacks

    def _distance(self, member: NodeId, partition: int) -> int:
        """Return the steps around the circle from the nearest owner to a member. Members without data come last."""
        positions = self._positions
        if member not in positions:
            return len(positions)
        return min((positions[member] - positions[owner]) % len(positions) for owner in self.owners[partition])

    @cached_property
    def _positions(self) -> dict[NodeId, int]:
        return {member: position for position, member in enumerate(circle_of(self.owners))}


@lru_cache(maxsize=16)  # Every new view needs a ring, but layouts rarely change.
def ring_of(layout: Layout) -> Ring:
    """Return the ring of a layout. This hashes every partition, so never call it for each partition or request."""
    return Ring(layout)


def rendezvous_hash(member: NodeId, partition: int) -> int:
    """Return a 64-bit hash of a member and a partition, identical on all nodes."""
    return xxhash.xxh3_64_intdigest(partition.to_bytes(2, "big") + member.encode())
