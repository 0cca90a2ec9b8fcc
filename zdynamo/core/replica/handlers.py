"""What peers want of the copies here: to take a record, as an owner or for one (paper 4.6), or to tell it."""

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

HeardRound = Callable[[NodeId, int, int, Placement], list[Effect]]  # a peer has told its reaping round of a partition


class ReplicaHandlers:
    """This node's part in the writes, reads, repairs and hand-overs of others."""

    def __init__(
        self, replica: Replica, counters: dict[str, int], deferred: DeferredFetches, *, heard_round: HeardRound
    ) -> None:
        self._replica = replica
        self._counters = counters
        self._deferred = deferred
        self._heard_round = heard_round

    def store(self, sender: NodeId, message: StoreReplica | ReplayHint, placement: Placement, now: Now) -> list[Effect]:
        """As an owner. Others take nothing without a hint, or nobody would ever take it away."""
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
        """As `store` for each. Where there is more to say than *stored* it is answered apart."""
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
        for place in apart:  # merging once more changes nothing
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
        """Who brings it forgets it then: so it has to be on disk, also what was here already."""
        self._replica.store.want_sync()
        return self.store(sender, message, placement, now)

    def hold(self, sender: NodeId, message: StoreHint, placement: Placement, now: Now) -> list[Effect]:
        """Nothing is acknowledged that is held for nobody: it would never come to an owner."""
        key = message.key
        if not is_storage_key(key, placement.partitions):
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        hints, partition = self._replica.hints, self._replica.partitions.of(key)
        known = self._replica.partitions.may_hold_hints(partition.number)
        writers = placement.writers[partition.number]
        others = [node for node in message.targets if node in writers and node != placement.me]
        targets = [node for node in others if hints.has_room(node, key)]
        leaves = placement.view.me.status == "leaving"  # and would end before it has handed that over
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
        """The answer comes last."""
        answer = self._replica.merge(message.request, message.key, message.record, message.round)
        if isinstance(answer, ReplicaStored):
            return [Send(sender, answer)]
        self._counters["replica.refused"] += 1
        if answer.reason == "disk":  # the log says once that it is full
            return [Send(sender, answer)]
        fields: dict[str, object] = {"peer": placement.name_of(sender), "reason": answer.reason}
        return [LogEvent("record.refused", fields, "warning"), Send(sender, answer)]


def _agrees(held: ReplicaFetched | ReplicaRefused, asked: BatchedKey) -> bool:
    """Whether this node is as sure of the same record, or of there being none."""
    if type(held) is not ReplicaFetched or not held.settled or held.round != asked.round:
        return False
    return held.same or not (held.record or asked.known)
