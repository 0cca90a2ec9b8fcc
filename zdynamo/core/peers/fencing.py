"""Replicas refuse what was sent under an older layout than theirs, and let wait what comes under a newer one.

So nothing that W old owners have acknowledged is missed by the new ones, and no reader asks the old ones in vain. It
concerns only partitions that change hands; repairs and hints need no fence, for merging harms nobody.
"""

from typing import NamedTuple

from zdynamo.core.events import Effect, Now, Send, ToRouter
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import LayoutOutdated
from zdynamo.protocol.peer import FetchReplica, ListReplica, ReplicaRefused, StoreHint, StoreReplica

EARLY_MAX = 256  # messages that wait for a layout; beyond, the oldest are dropped
EARLY_BYTES_MAX = 8 * 2**20  # of a record in one; larger ones are sent again by whoever misses the answer

Fenced = StoreReplica | StoreHint | FetchReplica | ListReplica
FENCED = frozenset({StoreReplica, StoreHint, FetchReplica, ListReplica})


class EarlyMessage(NamedTuple):
    """It was sent under a layout that this node has not adopted yet."""

    sender: NodeId
    message: Fenced
    due_ms: int  # nobody waits for an answer afterwards


class Fence:
    """What is sent under another layout than that of this node."""

    def __init__(self) -> None:
        self._early: list[EarlyMessage] = []

    def stops(self, sender: NodeId, message: Fenced, placement: Placement, now: Now) -> list[Effect] | None:
        """What follows instead of doing what is asked; None: that may be done."""
        if message.layout > placement.layout:
            self._early = [each for each in self._early[1 - EARLY_MAX :] if each.due_ms > now.monotonic_ms]
            if isinstance(message, FetchReplica | ListReplica) or len(message.record) <= EARLY_BYTES_MAX // EARLY_MAX:
                self._early.append(EarlyMessage(sender, message, now.monotonic_ms + message.deadline_ms))
            return [outdated(sender, placement)]
        key = message.start if isinstance(message, ListReplica) else message.key
        partition = int.from_bytes(key[:2], "big")
        if partition >= placement.partitions or message.layout >= placement.fences[partition]:
            return None
        return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=placement.layout))]

    def adopted(self, now: Now) -> list[EarlyMessage]:
        """There is another layout: what may be done by now, or waits again."""
        early, self._early = self._early, []
        return [each for each in early if each.due_ms > now.monotonic_ms]


def outdated(newer: NodeId, placement: Placement) -> Effect:
    """Tell the router that this member has adopted a newer layout."""
    return ToRouter(placement.view.cluster, placement.me, LayoutOutdated(newer))
