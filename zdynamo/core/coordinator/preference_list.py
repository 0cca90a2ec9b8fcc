"""Who takes a write or a read: the owners that can be reached, and who stands in for the others (paper 4.6).

The preference list of a key is its owners, then the fallbacks. Each owner that is missing is replaced by the next
fallback that is up, which holds a hint for it (a sloppy quorum). Where there are fewer fallbacks than missing owners,
each holds hints for several; where there are none, an owner that coordinates keeps hints beside its own copy.
"""

from collections.abc import Container, Mapping

from msgspec import Struct

from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.cluster import NodeId


class WriteTargets(Struct, frozen=True):
    """Whom a write is sent to, beside its coordinator."""

    owners: list[NodeId]
    hints: dict[NodeId, tuple[NodeId, ...]]  # which fallback holds it for whom
    own_hints: tuple[NodeId, ...]  # for whom the coordinator holds it itself
    behind: bool  # some are left out because they have too much to work off


class PreferenceList:
    """Chooses among the nodes of a key's preference list, by what this node knows of them now."""

    def __init__(self, peer_timeouts: PeerTimeouts, bytes_to: Mapping[NodeId, int], peer_bytes_max: int) -> None:
        """`bytes_to`: what each peer has been sent and not answered."""
        self._lost = peer_timeouts.lost
        self._bytes_to = bytes_to
        self._peer_bytes_max = peer_bytes_max

    def write_targets(self, key: bytes, placement: Placement) -> WriteTargets:
        """Of a storage key, now."""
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
            asked += [owner for owner in up if owner in lost and bytes_to[owner] < most]  # it may be back at any moment
            return WriteTargets(asked, {}, tuple(owner for owner in missing if owner not in up), len(asked) < len(up))
        if not missing:  # all owners are up, and none of them has answered
            return WriteTargets(asked, {}, owners, len(asked) < len(reached))
        hints = _shared_out(missing, fallbacks if owning else [placement.me, *fallbacks])
        own_hints = hints.pop(placement.me, ())
        return WriteTargets(asked, hints, own_hints, len(asked) < len(reached))

    def read_targets(self, key: bytes, placement: Placement) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
        """Other owners of a storage key that can be reached, and a fallback for each that is missing."""
        number = partition_of_storage_key(key)
        owners, up, lost = placement.readers[number], placement.readers_up[number], self._lost
        reached = tuple(owner for owner in up if owner not in lost)
        missing = len(owners) - (placement.me in owners) - len(reached)
        if not missing:
            return reached, ()
        fallbacks = tuple(node for node in placement.fallbacks_of(key) if node not in lost)[:missing]
        return reached if fallbacks else up, fallbacks

    def next_fallback(self, key: bytes, placement: Placement, asked: Container[NodeId]) -> NodeId | None:
        """Who else may stand in for an owner."""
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
