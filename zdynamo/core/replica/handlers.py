"""Handlers for peers' requests to read a record, or to store it as an owner or a fallback (paper 4.6)."""

from collections.abc import Callable

from zdynamo.core.congestion import SMALL_BYTES
from zdynamo.core.events import Effect, LogEvent, Now, Send
from zdynamo.core.replica.deferred_fetches import DeferredFetches
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import is_storage_key, looks_like_storage_key
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import (
    BatchedKey,
    FetchReplica,
    FetchReplicas,
    ReplayHint,
    ReplicaFetched,
    ReplicaRefused,
    ReplicasAgreed,
    ReplicaStored,
    StoreHint,
    StoreReplica,
    StoreReplicas,
)

HeardRound = Callable[[NodeId, int, int, Placement], list[Effect]]  # Reports a peer's reaping round of a partition.


class ReplicaHandlers:
    """The replica side of the writes, reads, repairs and handoffs that other nodes coordinate."""

    def __init__(
        self, replica: Replica, counters: dict[str, int], deferred: DeferredFetches, *, heard_round: HeardRound
    ) -> None:
        self._replica = replica
        self._counters = counters
        self._deferred = deferred
        self._heard_round = heard_round

    def store(self, sender: NodeId, message: StoreReplica | ReplayHint, placement: Placement, now: Now) -> list[Effect]:
        """Store a record as an owner. A non-owner refuses, because a record without a hint would never be removed."""
        key = message.key
        if not is_storage_key(key, placement.partitions):
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        partition = self._replica.partitions[key[0] << 8 | key[1]]
        if not partition.owned:
            return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=placement.layout))]
        if message.round > partition.round + 1:
            noted = self._heard_round(sender, partition.number, message.round, placement)
            return noted + self._answer(sender, message, placement)
        return self._answer(sender, message, placement)

    def store_all(self, sender: NodeId, message: StoreReplicas, placement: Placement, now: Now) -> list[Effect]:
        """Store a batch of records. Any result other than a plain acknowledgement gets an individual response."""
        partitions, merge = self._replica.partitions, self._replica.merge
        apart = []
        for place, one in enumerate(message.group):
            key = one.key
            if is_storage_key(key, placement.partitions):
                partition = partitions[key[0] << 8 | key[1]]
                if partition.owned and one.round <= partition.round + 1:
                    answer = merge(message.request, key, one.record, one.round)
                    if type(answer) is ReplicaStored and not answer.beyond:
                        continue
            apart.append(place)
        effects: list[Effect] = [Send(sender, ReplicasAgreed(message.request, tuple(apart)))]
        for place in apart:  # Merging is idempotent, so repeating it is safe.
            effects += self.store(sender, message.alone(place), placement, now)
        return effects

    def compare_all(self, sender: NodeId, message: FetchReplicas, placement: Placement, now: Now) -> list[Effect]:
        """Confirm the records that match the coordinator's, and respond to the others individually, as `fetch` does."""
        apart: list[int] = []
        answers: list[Effect] = []
        for place, one in enumerate(message.group):
            held = self._fetched(message.request + 1 + place, one.key, one.known, placement)
            if not _agrees(held, one):
                apart.append(place)
                answers += self._send_or_defer(sender, message.alone(place), held, now)
        return [Send(sender, ReplicasAgreed(message.request, tuple(apart))), *answers]

    def fetch(self, sender: NodeId, message: FetchReplica, placement: Placement, now: Now) -> list[Effect]:
        held = self._fetched(message.request, message.key, message.known, placement)
        if type(held) is ReplicaFetched and held.record:
            return self._send_or_defer(sender, message, held, now)
        return [Send(sender, held)]

    def replay(self, sender: NodeId, message: ReplayHint, placement: Placement, now: Now) -> list[Effect]:
        """Store a replayed hint. Fsync even if the record was already here, because the sender then drops its hint."""
        self._replica.store.want_sync()
        return self.store(sender, message, placement, now)

    def hold(self, sender: NodeId, message: StoreHint, placement: Placement, now: Now) -> list[Effect]:
        """Store a record with hints. A fallback that can keep no hint refuses, as no owner would get the record."""
        key = message.key
        if not is_storage_key(key, placement.partitions):
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        hints, partition = self._replica.hints, self._replica.partitions.of(key)
        known = self._replica.partitions.may_hold_hints(partition.number)
        writers = placement.writers[partition.number]
        others = [node for node in message.targets if node in writers and node != placement.me]
        targets = [node for node in others if hints.has_room(node, key)]
        leaves = placement.view.me.status == "leaving"  # A leaving node could stop before the handoff.
        if not partition.owned and not (targets and known and not leaves):
            self._counters["hints.refused"] += 1
            return [Send(sender, ReplicaRefused(message.request, "limit" if known else "recovering"))]
        noted = self._heard_round(sender, partition.number, message.round, placement)
        effects = self._answer(sender, message, placement)
        if isinstance(effects[-1], Send) and isinstance(effects[-1].message, ReplicaStored):
            for target in targets:
                hints.add(target, key, len(message.record))
        return noted + effects

    def _send_or_defer(
        self, peer: NodeId, request: FetchReplica, response: ReplicaFetched | ReplicaRefused, now: Now
    ) -> list[Effect]:
        size = len(response.record) if type(response) is ReplicaFetched else 0
        if size <= SMALL_BYTES or self._deferred.budget.reserve(peer, size):
            return [Send(peer, response)]
        self._deferred.add(peer, request, now)
        return []

    def _fetched(self, request: int, key: bytes, known: int, placement: Placement) -> ReplicaFetched | ReplicaRefused:
        if not looks_like_storage_key(key, placement.partitions):
            return ReplicaRefused(request, "malformed")
        return self._replica.answer_read(request, key, known)

    def _answer(
        self, sender: NodeId, message: StoreReplica | StoreHint | ReplayHint, placement: Placement
    ) -> list[Effect]:
        """Merge the record into the local copy. The response is the last of the returned effects."""
        answer = self._replica.merge(message.request, message.key, message.record, message.round)
        if isinstance(answer, ReplicaStored):
            return [Send(sender, answer)]
        self._counters["replica.refused"] += 1
        if answer.reason == "disk":  # A full disk is logged once, not for each record.
            return [Send(sender, answer)]
        fields: dict[str, object] = {"peer": placement.name_of(sender), "reason": answer.reason}
        return [LogEvent("record.refused", fields, "warning"), Send(sender, answer)]


def _agrees(held: ReplicaFetched | ReplicaRefused, asked: BatchedKey) -> bool:
    """Return True if this replica is settled, in the same round, and has the same record or likewise none."""
    if type(held) is not ReplicaFetched or not held.settled or held.round != asked.round:
        return False
    return held.same or not (held.record or asked.known)
