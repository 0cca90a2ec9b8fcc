"""Batched gets, in which the other owners confirm that their records match the coordinator's digests."""

from collections.abc import Iterable
from typing import Any

from msgspec import Struct

from zdynamo.core.congestion import SMALL_BYTES
from zdynamo.core.coordinator.batch import Batch, Batches
from zdynamo.core.coordinator.get import Read, Reads
from zdynamo.core.coordinator.pending import Origin, Pending, Quorum, answer
from zdynamo.core.events import Effect, Now
from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.records.record import EMPTY, decode_record, digest_of
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.peer import BatchedKey, FetchReplicas, ReplicaFetched

QUESTION_BYTES = 32  # Approximate message overhead per key.
NOT_READ = ReplicaFetched(0, False, 0, b"")


class BatchedGet(Struct):
    """The state of one get in a batch."""

    origin: Origin
    request: bytes
    key: bytes
    due_ms: int
    quorum: Quorum
    lww: bool
    held: ReplicaFetched = NOT_READ  # The local record, read when the batch is sent.


class GetBatches(Batches[BatchedGet]):
    """The batches of gets that this node coordinates."""

    def __init__(
        self, replica: Replica, pending: Pending, reads: Reads, *, limits: NodeLimits, peer_timeouts: PeerTimeouts
    ) -> None:
        super().__init__(pending, reads, limits=limits, peer_timeouts=peer_timeouts)
        self._replica = replica
        self._reads = reads

    def take(self, get: BatchedGet, placement: Placement) -> bool:
        """Add a get to a batch. Return False if it must run individually."""
        number = get.key[0] << 8 | get.key[1]
        peers = placement.peers[number]
        if not peers or get.quorum.needed == 1 or self._peer_timeouts.lost:
            return False
        if self._replica.partitions[number].state != "settled":
            return False
        group = self._group(peers, get.quorum.needed, get.due_ms)
        if group is None:
            return False
        self._join(group, get, len(get.key) + QUESTION_BYTES)
        return True

    def _prepare(self, group: Batch[BatchedGet], effects: list[Effect]) -> list[BatchedGet]:
        """Read the local records, which include this turn's puts, and shed the gets that exceed a budget."""
        admitted, exhausted = [], self._pending.congestion.clients.exhausted
        for get in filter(None, group.members):
            if get.origin not in exhausted:
                held = self._replica.answer_read(0, get.key)
                if len(held.record) <= SMALL_BYTES or self._reads.reserve(get.origin, len(held.record)):
                    get.held = held
                    admitted.append(get)
                    continue
            effects += self._reads.shed(get.origin, get.request)
        group.members = [*admitted]
        return admitted

    def _question(self, group: Batch[BatchedGet], deadline_ms: int, placement: Placement) -> FetchReplicas:
        keys = []
        for get in group.together:
            held = get.held
            keys.append(BatchedKey(held.round, get.key, digest_of(held.record)))
            group.held += len(held.record)
        self._pending.expect(0, group.held)
        return FetchReplicas(group.number, deadline_ms, placement.layout, tuple(keys))

    def _begin_alone(self, get: BatchedGet, placement: Placement, now: Now) -> list[Effect]:
        return self._reads.begin(_read(get), get.quorum, get.held, placement, now)

    def _alone(self, get: BatchedGet, group: Batch[BatchedGet], placement: Placement) -> Read:
        read, held = _read(get), get.held
        read.quorum, read.needed, read.strict = get.quorum, group.needed, get.quorum.primary > 0
        read.placement, read.own, read.own_round = placement, held.record, held.round
        read.waiting = {placement.me, *group.waiting}
        self._reads.take(placement.me, held, read)
        read.answers |= dict.fromkeys(group.agreed, held)
        self._pending.expect(0, -len(held.record))  # The read now accounts for these bytes.
        group.held -= len(held.record)
        return read

    def _agreement(self, read: Any) -> ReplicaFetched:
        return ReplicaFetched(read.number, True, read.own_round, read.own)

    def _answers(self, gets: Iterable[BatchedGet]) -> list[Effect]:
        effects = []
        for get in gets:
            record = decode_record(get.held.record) if get.held.record else EMPTY
            effects.append(answer(get.origin, self._reads.told(get.request, get.key, record, lww=get.lww)))
        return effects

    def _conclude(self, group: Batch[BatchedGet], now: Now) -> list[Effect]:
        """Respond to the clients, and linger for the remaining owners, which may need a read repair."""
        answers = super()._conclude(group, now)
        if not self._reads.lingers(group, now):
            self._end(group)
        return answers

    def _end(self, group: Batch[BatchedGet]) -> None:
        if group.answered:
            self._reads.over(group)
            group.serves = 0
        super()._end(group)


def _read(get: BatchedGet) -> Read:
    read = Read(get.origin, get.request, get.key, get.due_ms)
    read.lww = get.lww
    return read
