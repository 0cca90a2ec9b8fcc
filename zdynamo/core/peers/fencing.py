"""Layout fencing: a replica refuses requests sent under an older layout and defers those sent under a newer one.

New owners therefore miss no write that W old owners acknowledged, and readers do not rely on former owners. An older
layout is refused only for partitions that have moved. Anti-entropy and hint replay need no fence, because merging is
always safe.

A node that may run on an old copy also *screens* its peers. It defers reads, including those of transfers, until the
members have had the time to prove it stale. A sole owner decides layouts alone, so equal numbers do not show that a
peer has the same layout. It therefore ignores a peer until a table has shown that. It defers reads for at most a
second, or every restart would depend on the members that are down.
"""

from typing import NamedTuple, get_args

from zdynamo.core.background.timing import TIMEOUT_MS
from zdynamo.core.component import Component
from zdynamo.core.events import Effect, Send, ToRouter
from zdynamo.core.peers.handshake import CONTROL
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.background import FetchPartition
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import LayoutOutdated
from zdynamo.protocol.layouts import PaxosMessage
from zdynamo.protocol.peer import (
    CompareSelection,
    FetchReplica,
    FetchReplicas,
    ListReplica,
    PeerMessage,
    Refusal,
    ReplicaRefused,
    StoreHint,
    StoreReplica,
    Table,
)

DEFERRED_MAX = 256  # Maximum number of deferred messages. The oldest are dropped first.
DEFERRED_BYTES_MAX = 8 * 2**20  # Divided evenly among the messages. A larger record is dropped and must be resent.

Fenced = StoreReplica | StoreHint | FetchReplica | ListReplica | CompareSelection
FENCED = frozenset(get_args(Fenced))
Read = FetchReplica | FetchReplicas | ListReplica | CompareSelection | FetchPartition


class DeferredMessage(NamedTuple):
    """A message that waits for a later view of this node."""

    sender: NodeId
    message: Fenced | Read
    due_ms: int  # The time at which the sender stops waiting for a response.


class Fence(Component):
    """Refuses or defers messages whose layout differs from this node's."""

    def __init__(self, step: Step) -> None:
        super().__init__(step)
        self._deferred: list[DeferredMessage] = []
        self._agreed: set[NodeId] = set()  # The members that have had the same layout as this process.

    def on_table(self, sender: NodeId, table: Table) -> None:
        if table.layout.digest == self._placement.view.layout.digest:
            self._agreed = {sender, *self._agreed.intersection(self._placement.members)}

    def screen(self, sender: NodeId, message: PeerMessage) -> list[Effect] | None:
        """Return the effects of dropping or deferring a message, or None if even an old copy may process it."""
        placement = self._placement
        if placement.view.is_forked and isinstance(message, PaxosMessage):  # The router has the cluster's layout.
            return None
        if placement.is_only_voter and sender not in self._agreed and type(message) not in (*CONTROL, Refusal):
            return [outdated(sender, placement)]  # This requests its table.
        if placement.awaits_members and isinstance(message, Read):
            self._defer(sender, message)
            return []
        return None

    def intercept(self, sender: NodeId, message: Fenced) -> list[Effect] | None:
        """Return the effects of refusing or deferring a message, or None if it may be processed."""
        placement = self._placement
        if message.layout > placement.layout:
            size = len(message.record) if isinstance(message, StoreReplica | StoreHint) else 0
            if size <= DEFERRED_BYTES_MAX // DEFERRED_MAX:
                self._defer(sender, message)
            return [outdated(sender, placement)]
        if not isinstance(message, CompareSelection):  # Votes count only under one layout number.
            key = message.start if isinstance(message, ListReplica) else message.key
            partition = int.from_bytes(key[:2], "big")
            if partition >= placement.partitions or message.layout >= placement.fences[partition]:
                return None
        return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=placement.layout))]

    def release(self) -> list[DeferredMessage]:
        """Remove and return the unexpired deferred messages, to be dispatched again after a view change."""
        deferred, self._deferred = self._deferred, []
        return [each for each in deferred if each.due_ms > self._step.now_ms]

    def _defer(self, sender: NodeId, message: Fenced | Read) -> None:
        self._deferred = [each for each in self._deferred[1 - DEFERRED_MAX :] if each.due_ms > self._step.now_ms]
        wait_ms = TIMEOUT_MS if isinstance(message, FetchPartition) else message.deadline_ms
        self._deferred.append(DeferredMessage(sender, message, self._step.now_ms + wait_ms))


def outdated(newer: NodeId, placement: Placement) -> Effect:
    """Return the effect that notifies the router that a member has adopted a newer layout."""
    return ToRouter(placement.view.cluster, placement.me, LayoutOutdated(newer))
