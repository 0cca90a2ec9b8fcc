"""Admission of client requests and their routing to a coordinator (paper 4.5).

A write is coordinated by an owner of the key, or by this node as a fallback if no owner is reachable. A get is
coordinated by the node that receives it. A conditional put is coordinated by the first live owner, so that competing
puts are checked against one copy.
"""

from collections.abc import Callable

from zdynamo.core.buckets.types import type_of
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.convergent import ConvergentWrites
from zdynamo.core.coordinator.direct_reads import DirectReads
from zdynamo.core.coordinator.forwarding import HOPS_MAX, Arrivals, Forwarding, Forwards
from zdynamo.core.coordinator.get import Read, ReadEntry, Reads
from zdynamo.core.coordinator.plain_writes import PlainWrites
from zdynamo.core.coordinator.preference_list import PreferenceList
from zdynamo.core.coordinator.put import Write, Writes
from zdynamo.core.coordinator.quorum import quorum_of
from zdynamo.core.events import Effect, Now, Reply
from zdynamo.core.peers.fencing import outdated
from zdynamo.core.pending import Origin, answer
from zdynamo.core.records.dots import Dots
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import partition_of_storage_key, storage_key
from zdynamo.protocol.client import DataRequest, Delete, Get, Modify, Mutate, OutcomeUnknown, Put, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import Forwarded, ReplicaFetched, ReplicaRefused, ReplicasAgreed, ReplicaStored
from zdynamo.protocol.traces import is_sampled

UNAVAILABLE = ("disk", "limit", "stale layout", "recovering")  # Refusals after which a fallback may be used.

BeginRequest = Callable[[Origin, DataRequest, bytes, int, int, Placement, Now], list[Effect]]


class Dispatcher(Service):
    """Starts data requests, and passes peer and layout events to the operations in progress."""

    def __init__(
        self, context: NodeContext, dots: Dots, on_peer_round: OnPeerRound, begin_linearizable: BeginRequest
    ) -> None:
        super().__init__(context)
        self._begin_linearizable = begin_linearizable
        self._on_peer_round = on_peer_round
        preference_list = PreferenceList(self._peer_timeouts, self._pending.bytes_to, self._limits.peer_bytes_max)
        self._writes = Writes(context, preference_list, dots)
        self._reads = Reads(context, preference_list, self._writes.batcher.flush)
        self.direct_reads = DirectReads(context)
        self.on_peer_stopped, self.on_peer_restarted = self._writes.on_peer_stopped, self._writes.on_peer_restarted
        self.heal = self._reads.heal
        self._plain = PlainWrites(context, self._reads, self._writes)
        self._convergent = ConvergentWrites(context, self._reads, self._writes, dots)
        self._forwards = Forwards(context, self._take_over)
        self.arrivals = Arrivals()
        self.admission = Admission(context)

    def handlers(self) -> Handlers:
        return {
            ReplicaFetched: self.on_fetched,
            ReplicaRefused: self.on_refused,
            **dict.fromkeys((ReplicasAgreed, ReplicaStored, Forwarded), self._pending.on_response),
        }

    def admit(
        self, origin: Origin, message: DataRequest, placement: Placement, now: Now, *, deadline_ms: int, hops: int = 0
    ) -> list[Effect]:
        """Refuse, shed or start a request. `deadline_ms` is the time remaining."""
        due_ms = self.admission.due_ms(message, placement, now, deadline_ms=deadline_ms)
        if not isinstance(due_ms, int):
            return [answer(origin, due_ms)]
        if placement.forming:
            return [answer(origin, Refused(message.request, placement.forming, retry=True))]
        self._peer_timeouts.requests += 1
        key = storage_key(message.bucket.encode(), message.key, placement.partitions)
        is_convergent = message.bucket in self._buckets.data_types or type(message) is Modify
        if is_convergent and (refusal := self._convergent.refusal(message)):
            return [answer(origin, refusal)]
        if message.bucket in self._buckets.linearizable or type(message) is Mutate:
            return self._begin_linearizable(origin, message, key, due_ms, hops, placement, now)
        if isinstance(message, Get):
            return self._get(origin, message, key, due_ms, placement, now)
        owners = placement.readers[key[0] << 8 | key[1]]
        if placement.me not in owners:
            gone = self._are_unreachable(owners, placement)
            if not gone or placement.me not in placement.layout_members:
                to = (*owners, *placement.fallbacks_of(key)) if gone else owners
                return self._forward(Forwarding(origin, message, hops, due_ms), to, placement, now)
        elif not hops and type(message) is Put and message.condition:  # A forwarding node has already chosen in order.
            preceding = owners[: owners.index(placement.me)]
            if not self._are_unreachable(preceding, placement):
                to = (*preceding, placement.me)
                return self._forward(Forwarding(origin, message, hops, due_ms), to, placement, now)
        if is_convergent or type(message) is Modify:
            assert isinstance(message, Modify | Delete), "other requests have been refused"
            return self._convergent.begin(origin, message, key, due_ms, placement, now)
        return self._plain.begin(origin, message, key, due_ms, placement, now)

    def start_batching(self, count: int, waited_ms: int) -> None:
        """Prepare for `count` client requests. If there are several, batch the eligible ones until `flush_batches`."""
        self._writes.batcher.is_collecting = self._reads.batcher.is_collecting = count > 1
        self.direct_reads.observe_load(count)
        self._pending.waited_ms = waited_ms

    def flush_batches(self, placement: Placement, now: Now) -> list[Effect]:
        """Send the collected batches and stop batching."""
        writes, reads = self._writes.batcher, self._reads.batcher
        effects = writes.flush(placement, now) + reads.flush(placement, now) if writes.is_collecting else []
        writes.is_collecting = reads.is_collecting = False
        self._pending.waited_ms = 0
        return effects

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> list[Effect]:
        """Restart the reads and writes that the new layout affects."""
        if before is None or before.layout == placement.layout:
            return []
        effects: list[Effect] = []
        for write in self._writes.batcher.split_unanswered():
            effects += self._writes.restart(write, placement, now) if write.needs_restart(placement) else []
        for read in self._reads.batcher.split_unanswered():
            effects += self._reads.restart(read, placement, now) if read.needs_restart(placement) else []
        return effects

    def on_fetched(self, replica: NodeId, message: ReplicaFetched, placement: Placement, now: Now) -> list[Effect]:
        """Pass a replica's record to the waiting operation. Its tombstone GC round may prove the local copy stale."""
        operation = self._pending.get(message.request)
        if operation is None or operation.answer_type is not ReplicaFetched:
            return []
        partition = self._replica.partitions[operation.key[0] << 8 | operation.key[1]]
        effects: list[Effect] = []
        if message.round > partition.round + 1 and isinstance(operation, Read):  # Listings just skip stale copies.
            effects = self._on_peer_round(replica, partition.number, message.round, placement)
        return effects + operation.handler.on_response(replica, message, operation, placement, now)

    def on_refused(self, replica: NodeId, message: ReplicaRefused, placement: Placement, now: Now) -> list[Effect]:
        """Handle a replica's refusal by waiting for a newer layout, resending, or counting the replica as failed."""
        self._counters["replica.refused_us"] += 1
        operation = self._pending.get(message.request)
        if operation is None:
            return []
        if message.reason == "stale layout" and message.layout > placement.layout:
            operation.is_outdated = True
            return [outdated(replica, placement)]  # The operation restarts once this node adopts that layout.
        effects: list[Effect] = []
        if operation.key:
            effects = self._on_peer_round(replica, partition_of_storage_key(operation.key), message.round, placement)
            if isinstance(operation, Write) and message.reason == "stale round":
                return effects + self._writes.on_stale_round(replica, operation, placement, now)
        gone = message.reason in UNAVAILABLE
        return effects + operation.handler.on_failure(replica, operation, placement, now, gone=gone)

    def on_peer_failed(self, replica: NodeId, placement: Placement, now: Now, *, gone: bool) -> list[Effect]:
        """Report a replica's failure to all operations waiting for it. If `gone` is set, fallbacks may replace it."""
        effects: list[Effect] = []
        for operation in self._pending.waiting_for(replica):
            effects += operation.handler.on_failure(replica, operation, placement, now, gone=gone)
        return effects + self.on_peer_restarted(replica, placement, now) if gone else effects

    @property
    def idle(self) -> bool:
        """True if no request is waiting for a response."""
        return not self._pending.unanswered

    def in_progress(self) -> dict[str, int]:
        """Return the current usage of each bounded resource."""
        return self._pending.in_progress() | self._reads.in_progress()

    def _get(self, origin: Origin, get: Get, key: bytes, due_ms: int, placement: Placement, now: Now) -> list[Effect]:
        bucket = self._buckets.of(get.bucket)
        quorum = quorum_of(get.r or bucket.r, get.pr or bucket.pr)
        entry = ReadEntry(origin, get.request, key, due_ms, quorum, type_of(bucket))
        if origin in self._pending.congestion.clients.exhausted:
            return self._reads.shed(entry)
        self._counters["reads.direct_fallbacks" if get.follows_vote else "gets"] += 1
        if get.layout and type(origin) is bytes and (vote := self.direct_reads.vote(entry, get.layout, placement)):
            return [Reply(origin, vote)]
        entry.expects_difference = get.follows_vote
        entry.is_batchable = not (get.trace and is_sampled(get.trace))
        return self._reads.begin(entry, placement, now)

    def _take_over(self, forward: Forwarding, placement: Placement, now: Now) -> list[Effect]:
        """Coordinate a forwarded write on this node, because no other candidate has completed it."""
        message = forward.message
        assert not isinstance(message, Get | Mutate)
        key = storage_key(message.bucket.encode(), message.key, placement.partitions)
        origin, due_ms, may_be_stored = forward.origin, forward.deadline_at_ms, forward.may_be_stored
        if not isinstance(message, Modify) and message.bucket not in self._buckets.data_types:
            return self._plain.begin(origin, message, key, due_ms, placement, now, may_be_stored=may_be_stored)
        if refusal := self._convergent.refusal(message):  # The bucket was created after the request was admitted.
            return [answer(origin, OutcomeUnknown(message.request, 1, 0) if may_be_stored else refusal)]
        assert isinstance(message, Modify | Delete)
        return self._convergent.begin(origin, message, key, due_ms, placement, now, may_be_stored=may_be_stored)

    def _are_unreachable(self, owners: tuple[NodeId, ...], placement: Placement) -> bool:
        """Return True if none of the owners is reachable."""
        lost = self._peer_timeouts.lost
        return all(placement.is_down(owner) or owner in lost for owner in owners)

    def _forward(self, operation: Forwarding, to: tuple[NodeId, ...], placement: Placement, now: Now) -> list[Effect]:
        """Forward a request to the live members of `to`, rotating the first choice for plain puts and deletes."""
        message, hops = operation.message, operation.hops
        up = [node for node in to if not placement.is_down(node)]
        if hops >= HOPS_MAX or not up:
            reason = f"no coordinator is reachable; down: {placement.names(to)}"
            if hops >= HOPS_MAX:
                reason = "the nodes do not agree yet on the key's owners: retry"
            return [answer(operation.origin, Refused(message.request, reason, retry=True))]
        self._counters["requests.forwarded"] += 1
        is_ordered = operation.is_conditional or type(message) is Modify  # Each coordinator adds an actor to the key.
        start = 0 if is_ordered else self._counters["requests.forwarded"] % len(up)
        candidates = sorted(up[start:] + up[:start], key=self._peer_timeouts.lost.__contains__)
        operation.can_take_over = not isinstance(message, Get) and placement.me in placement.layout_members
        return self._forwards.begin(operation, candidates, placement, now)
