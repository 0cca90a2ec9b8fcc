"""Selection of the replicas for a read or write: reachable owners, and fallbacks for the others (paper 4.6).

A key's preference list is its owners followed by its fallbacks. Each unavailable owner is replaced by the next live
fallback, which stores a hint for it (a sloppy quorum). With too few fallbacks, each stores hints for several owners.
With none, a coordinating owner stores the hints itself.
"""

from collections.abc import Container, Mapping

from msgspec import Struct

from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.cluster import NodeId


class WriteTargets(Struct, frozen=True):
    """The nodes that receive a write in addition to its coordinator."""

    owners: list[NodeId]
    hints: dict[NodeId, tuple[NodeId, ...]]  # The owners for which each fallback stores hints.
    own_hints: tuple[NodeId, ...]  # The owners for which the coordinator stores hints.
    behind: bool  # Some owners were skipped because their backlog is full.


class PreferenceList:
    """Selects nodes from a key's preference list by their current reachability and backlog."""

    def __init__(self, peer_timeouts: PeerTimeouts, bytes_to: Mapping[NodeId, int], peer_bytes_max: int) -> None:
        """Create a selector. `bytes_to` is a live mapping of each peer's unacknowledged bytes."""
        self._lost = peer_timeouts.lost
        self._bytes_to = bytes_to
        self._peer_bytes_max = peer_bytes_max

    def write_targets(self, key: bytes, placement: Placement) -> WriteTargets:
        """Return the owners and fallbacks that should receive a write of a storage key."""
        number, most, bytes_to, lost = partition_of_storage_key(key), self._peer_bytes_max, self._bytes_to, self._lost
        owners, up = placement.writers[number], placement.writers_up[number]
        owning = placement.me in owners
        reached = [owner for owner in up if owner not in lost]
        asked = [owner for owner in reached if bytes_to[owner] < most]
        if owning and len(reached) + 1 == len(owners):
            return WriteTargets(asked, {}, (), len(asked) < len(reached))
        missing = [owner for owner in owners if owner != placement.me and owner not in reached]
        fallbacks = [node for node in placement.fallbacks_of(key) if node not in lost and bytes_to[node] < most]
        if owning and not fallbacks:
            asked += [owner for owner in up if owner in lost and bytes_to[owner] < most]  # They may reconnect soon.
            return WriteTargets(asked, {}, tuple(owner for owner in missing if owner not in up), len(asked) < len(up))
        if not missing:  # All owners are up, but none responded to the forwarded request.
            return WriteTargets(asked, {}, owners, len(asked) < len(reached))
        hints = _shared_out(missing, fallbacks if owning else [placement.me, *fallbacks])
        own_hints = hints.pop(placement.me, ())
        return WriteTargets(asked, hints, own_hints, len(asked) < len(reached))

    def read_targets(self, key: bytes, placement: Placement) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """Return the other reachable owners of a storage key, and a fallback for each unavailable owner."""
        number = partition_of_storage_key(key)
        owners, up, lost = placement.readers[number], placement.readers_up[number], self._lost
        reached = tuple(owner for owner in up if owner not in lost)
        missing = len(owners) - (placement.me in owners) - len(reached)
        if not missing:
            return reached, ()
        fallbacks = tuple(node for node in placement.fallbacks_of(key) if node not in lost)[:missing]
        return reached if fallbacks else up, fallbacks

    def next_fallback(self, key: bytes, placement: Placement, asked: Container[NodeId]) -> NodeId | None:
        """Return the first reachable fallback that has capacity and is not in `asked`, or None."""
        for node in placement.fallbacks_of(key):
            if node not in asked and node not in self._lost and self._bytes_to[node] < self._peer_bytes_max:
                return node
        return None


def _shared_out(missing: list[NodeId], holders: list[NodeId]) -> dict[NodeId, tuple[NodeId, ...]]:
    hints: dict[NodeId, tuple[NodeId, ...]] = {}
    for place, owner in enumerate(missing):
        node = holders[place % len(holders)]
        hints[node] = (*hints.get(node, ()), owner)
    return hints
