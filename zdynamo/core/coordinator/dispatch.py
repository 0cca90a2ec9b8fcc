"""A client's request, from admission to whoever coordinates it (paper 4.5).

A write is coordinated by an owner of the key, or by this node in the place of one when no owner can be
reached; a get is coordinated where it arrives. A conditional put is coordinated by the first live owner, so that
competing puts are checked against one copy.
"""

from zdynamo.core.buckets.catalog import LWW, Buckets
from zdynamo.core.congestion import SMALL_BYTES
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.forwarding import HOPS_MAX, Arrivals, Forwarding, Forwards
from zdynamo.core.coordinator.get import Read, Reads
from zdynamo.core.coordinator.get_batch import BatchedGet, GetBatches
from zdynamo.core.coordinator.mutations import Mutations
from zdynamo.core.coordinator.pending import Origin, Pending, answer, quorum_of
from zdynamo.core.coordinator.preference_list import PreferenceList
from zdynamo.core.coordinator.put import Writes
from zdynamo.core.coordinator.put_batch import PutBatches
from zdynamo.core.coordinator.put_state import Write
from zdynamo.core.coordinator.read_repair import ReadRepair
from zdynamo.core.events import Effect, Now
from zdynamo.core.peers.fencing import outdated
from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.records.dots import Dots
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.replica.handlers import HeardRound
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import partition_of_storage_key, storage_key
from zdynamo.protocol.client import DataRequest, Get, Put, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplicaFetched, ReplicaRefused
from zdynamo.protocol.traces import is_sampled

NOT_THERE = ("disk", "limit", "stale layout", "recovering")  # why a replica refuses what another may take


class Dispatcher:
    """The requests that this node works on."""

    def __init__(
        self,
        replica: Replica,
        pending: Pending,
        *,
        buckets: Buckets,
        clock: HybridClock,
        dots: Dots,
        limits: NodeLimits,
        peer_timeouts: PeerTimeouts,
        counters: dict[str, int],
        heard_round: HeardRound,
    ) -> None:
        self._replica = replica
        self._pending = pending
        self._buckets = buckets
        self._peer_timeouts = peer_timeouts
        self._counters = counters
        self._heard_round = heard_round
        chosen = PreferenceList(peer_timeouts, pending.bytes_to, limits.peer_bytes_max)
        repairs = ReadRepair(replica, pending, limits, counters)
        self._reads = Reads(
            pending, chosen, repairs,
            clock=clock, limits=limits, peer_timeouts=peer_timeouts, counters=counters,
        )  # fmt: skip
        self._writes = Writes(
            replica, pending, chosen,
            dots=dots, clock=clock, limits=limits, peer_timeouts=peer_timeouts, counters=counters,
        )  # fmt: skip
        self._read_groups = GetBatches(replica, pending, self._reads, limits=limits, peer_timeouts=peer_timeouts)
        self._write_groups = PutBatches(replica, pending, self._writes, limits=limits, peer_timeouts=peer_timeouts)
        self._client_writes = Mutations(
            replica, self._reads, self._writes, self._write_groups, buckets=buckets, clock=clock, counters=counters
        )
        self._forwards = Forwards(
            pending, peer_timeouts, replica_timeout_ms=limits.replica_timeout_ms, stand_in=self._stand_in
        )
        self._arrivals = Arrivals()
        self.admission = Admission(pending, limits, counters)

    def admit(
        self, origin: Origin, message: DataRequest, placement: Placement, now: Now, *, deadline_ms: int, hops: int = 0
    ) -> list[Effect]:
        """Refuse it, shed it, or take it on. `deadline_ms`: what is left of it here and now."""
        if hops and not self._arrivals.is_new(origin):
            return []
        due_ms = self.admission.due_ms(message, placement, now, deadline_ms=deadline_ms)
        if not isinstance(due_ms, int):
            return [answer(origin, due_ms)]
        if placement.forming:
            return [answer(origin, Refused(message.request, placement.forming, retry=True))]
        return self._coordinate(origin, message, hops, due_ms, placement, now)

    def gather(self, count: int, waited_ms: int) -> None:
        """So many requests of clients come now, until `send_gathered`. What is plain among several waits for that."""
        self._write_groups.gathering = self._read_groups.gathering = count > 1
        self._pending.waited_ms = waited_ms

    def send_gathered(self, placement: Placement, now: Now) -> list[Effect]:
        """Begin what was gathered."""
        effects = self._write_groups.send(placement, now) + self._read_groups.send(placement, now)
        self.gather(0, 0)
        return effects

    def owners_changed(self, placement: Placement, now: Now) -> list[Effect]:
        """Go on under the new layout where keys change hands."""
        self._separate(placement)
        effects: list[Effect] = []
        for write in self._pending.outdated(Write, placement):
            effects += self._writes.begin_again(write, placement, now)
        for read in self._pending.outdated(Read, placement):
            local = self._replica.own_answer(read.key, placement)
            effects += self._reads.begin_again(read, local, placement, now)
        return effects

    def fetched(self, replica: NodeId, message: ReplicaFetched, placement: Placement, now: Now) -> list[Effect]:
        """A peer tells what it holds, and its reaping round."""
        operation = self._pending.get(message.request)
        if operation is None or operation.answer_type is not ReplicaFetched:
            return []
        partition = self._replica.partitions[operation.key[0] << 8 | operation.key[1]]
        noted: list[Effect] = []
        if message.round > partition.round + 1 and isinstance(operation, Read):  # listings only leave old copies out
            noted = self._heard_round(replica, partition.number, message.round, placement)
        return noted + operation.handler.on_response(replica, message, operation, placement, now)

    def refused(self, replica: NodeId, message: ReplicaRefused, placement: Placement, now: Now) -> list[Effect]:
        """A replica will not do its part."""
        self._counters["replica.refused_us"] += 1
        operation = self._pending.get(message.request)
        if operation is None:
            return []
        if message.reason == "stale layout" and message.layout > placement.layout:
            operation.is_outdated = True
            return [outdated(replica, placement)]  # it goes on when this node has adopted that, too
        noted: list[Effect] = []
        if operation.key:
            noted = self._heard_round(replica, partition_of_storage_key(operation.key), message.round, placement)
        if isinstance(operation, Write) and message.reason == "stale round":
            return noted + self._writes.outdated(replica, operation, placement, now)
        gone = message.reason in NOT_THERE
        return noted + operation.handler.on_failure(replica, operation, placement, now, gone=gone)

    def missing(self, replica: NodeId, placement: Placement, now: Now, *, gone: bool) -> list[Effect]:
        """Nothing that waits for this node need wait any more. `gone`: others may take its place."""
        effects: list[Effect] = []
        for operation in self._pending.waiting_for(replica):
            effects += operation.handler.on_failure(replica, operation, placement, now, gone=gone)
        return effects + self.restarted(replica, placement, now) if gone else effects

    def restarted(self, replica: NodeId, placement: Placement, now: Now) -> list[Effect]:
        """It is another process by now, or will be: it is asked again for what it may have forgotten."""
        self.ended(replica, placement)
        return self._writes.ask_again(replica, placement, now)

    def ended(self, replica: NodeId, placement: Placement) -> None:
        """Its process is no more."""
        self._separate(placement)
        self._writes.ended(replica)

    def _separate(self, placement: Placement) -> None:
        """Something has happened that is not the same for all who travel together."""
        self._write_groups.dissolve_all(placement)
        self._read_groups.dissolve_all(placement)

    @property
    def idle(self) -> bool:
        """Whether nobody waits for an answer."""
        return not self._pending.unanswered

    def in_progress(self) -> dict[str, int]:
        """Whatever has a limit here."""
        return self._pending.in_progress() | self._reads.in_progress()

    def heal(self, key: bytes, placement: Placement, now: Now) -> list[Effect]:
        """Read a storage key from all owners that are up, and bring what they hold together to all of them.

        Also what is dead, and to those that hold nothing. Nobody is answered, and it may be skipped when there is much
        to do.
        """
        return self._reads.heal(key, self._replica.own_answer(key, placement), placement, now)

    def _coordinate(
        self, origin: Origin, message: DataRequest, hops: int, due_ms: int, placement: Placement, now: Now
    ) -> list[Effect]:
        self._peer_timeouts.requests += 1
        key = storage_key(message.bucket.encode(), message.key, placement.partitions)
        if isinstance(message, Get):
            if origin in self._pending.congestion.clients.exhausted:
                return self._reads.shed(origin, message.request)
            self._counters["gets"] += 1
            rules = self._buckets.of(message.bucket)
            quorum, lww = quorum_of(message.r or rules.r, message.pr or rules.pr), rules.conflict == LWW
            if self._read_groups.gathering and not is_sampled(message.trace):
                get = BatchedGet(origin, message.request, key, due_ms, quorum, lww)
                if self._read_groups.take(get, placement):
                    return []
            read = Read(origin, message.request, key, due_ms)
            read.lww = lww
            before = self._write_groups.send(placement, now) if quorum.needed > 1 else []  # for others are asked now
            local = self._replica.own_answer(key, placement)
            if local and len(local.record) > SMALL_BYTES and not self._reads.reserve(origin, len(local.record)):
                return before + self._reads.shed(origin, message.request)
            return before + self._reads.begin(read, quorum, local, placement, now)
        owners = placement.readers[key[0] << 8 | key[1]]
        if placement.me not in owners:
            gone = self._all_gone(owners, placement)
            if not gone or placement.me not in placement.layout_members:
                to = (*owners, *placement.fallbacks_of(key)) if gone else owners
                return self._hand_on(Forwarding(origin, message, hops, due_ms), to, placement, now)
        elif not hops and type(message) is Put and message.condition:  # A forwarding node has already chosen in order.
            preceding = owners[: owners.index(placement.me)]
            if not self._all_gone(preceding, placement):
                to = (*preceding, placement.me)
                return self._hand_on(Forwarding(origin, message, hops, due_ms), to, placement, now)
        return self._client_writes.begin(origin, message, key, due_ms, placement, now)

    def _stand_in(self, handed_on: Forwarding, placement: Placement, now: Now) -> list[Effect]:
        """None of the owners that it was handed to has answered."""
        message = handed_on.message
        assert not isinstance(message, Get)
        key = storage_key(message.bucket.encode(), message.key, placement.partitions)
        return self._client_writes.begin(
            handed_on.origin, message, key, handed_on.deadline_at_ms, placement, now, unsure=handed_on.unsure
        )

    def _all_gone(self, owners: tuple[NodeId, ...], placement: Placement) -> bool:
        """Whether none of them can be reached."""
        lost = self._peer_timeouts.lost
        return all(placement.is_down(owner) or owner in lost for owner in owners)

    def _hand_on(self, operation: Forwarding, to: tuple[NodeId, ...], placement: Placement, now: Now) -> list[Effect]:
        """To the members among `to` that are not down, each request starting at another; conditional ones in order."""
        message, hops = operation.message, operation.hops
        up = [node for node in to if not placement.is_down(node)]
        if hops >= HOPS_MAX or not up:
            reason = f"nobody who could coordinate it can be reached; down: {placement.names(to)}"
            if hops >= HOPS_MAX:
                reason = "the nodes do not agree yet on who owns the key"
            return [answer(operation.origin, Refused(message.request, reason, retry=True))]
        self._counters["requests.forwarded"] += 1
        start = 0 if operation.is_conditional else self._counters["requests.forwarded"] % len(up)
        candidates = sorted(up[start:] + up[:start], key=self._peer_timeouts.lost.__contains__)
        operation.stands_in = not isinstance(message, Get) and placement.me in placement.layout_members
        return self._forwards.begin(operation, candidates, placement, now)
