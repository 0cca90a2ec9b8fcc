"""Layout fencing: a replica refuses requests sent under an older layout and defers those sent under a newer one.

New owners therefore miss no write that W old owners acknowledged, and readers do not rely on former owners. An older
layout is refused only for partitions that have moved. Anti-entropy and hint replay need no fence, because merging is
always safe.
"""

from typing import NamedTuple, get_args

from zdynamo.core.component import Component
from zdynamo.core.events import Effect, Send, ToRouter
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import LayoutOutdated
from zdynamo.protocol.peer import FetchReplica, ListReplica, ReplicaRefused, StoreHint, StoreReplica

DEFERRED_MAX = 256  # Maximum number of deferred messages. The oldest are dropped first.
DEFERRED_BYTES_MAX = 8 * 2**20  # Divided evenly among the messages. A larger record is dropped and must be resent.

Fenced = StoreReplica | StoreHint | FetchReplica | ListReplica
FENCED = frozenset(get_args(Fenced))


class DeferredMessage(NamedTuple):
    """A message sent under a layout that this node has not adopted yet."""

    sender: NodeId
    message: Fenced
    due_ms: int  # The time at which the sender stops waiting for a response.


class Fence(Component):
    """Refuses or defers messages whose layout differs from this node's."""

    def __init__(self, step: Step) -> None:
        super().__init__(step)
        self._deferred: list[DeferredMessage] = []

    def intercept(self, sender: NodeId, message: Fenced) -> list[Effect] | None:
        """Return the effects of refusing or deferring a message, or None if it may be processed."""
        placement = self._placement
        if message.layout > placement.layout:
            self._deferred = [each for each in self._deferred[1 - DEFERRED_MAX :] if each.due_ms > self._step.now_ms]
            size = len(message.record) if isinstance(message, StoreReplica | StoreHint) else 0
            if size <= DEFERRED_BYTES_MAX // DEFERRED_MAX:
                self._deferred.append(DeferredMessage(sender, message, self._step.now_ms + message.deadline_ms))
            return [outdated(sender, placement)]
        key = message.start if isinstance(message, ListReplica) else message.key
        partition = int.from_bytes(key[:2], "big")
        if partition >= placement.partitions or message.layout >= placement.fences[partition]:
            return None
        return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=placement.layout))]

    def release(self) -> list[DeferredMessage]:
        """Remove and return the unexpired deferred messages, to be dispatched again after a view change."""
        deferred, self._deferred = self._deferred, []
        return [each for each in deferred if each.due_ms > self._step.now_ms]


def outdated(newer: NodeId, placement: Placement) -> Effect:
    """Return the effect that notifies the router that a member has adopted a newer layout."""
    return ToRouter(placement.view.cluster, placement.me, LayoutOutdated(newer))
