"""Batched puts. Each put receives its dot and is staged locally when it joins a batch."""

from collections.abc import Iterable
from typing import Any

from msgspec import Struct

from zdynamo.core.coordinator.batch import Batch, Batches
from zdynamo.core.coordinator.pending import Origin, Pending, Quorum, answer
from zdynamo.core.coordinator.put import OPERATION_BYTES, Writes
from zdynamo.core.coordinator.put_state import Write
from zdynamo.core.events import Effect, Now
from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.record import NOTHING_SEEN, Clock, Sibling, written_by
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Done
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import BatchedRecord, ReplicaStored, StoreReplicas

VALUE_BYTES_MAX = 2**14  # Larger values do not benefit from batching.
NOT_SENT = BatchedRecord(0, b"", b"")


class BatchedPut(Struct):
    """The state of one put in a batch. Only unconditional first attempts are batched."""

    origin: Origin
    key: bytes
    due_ms: int
    quorum: Quorum
    lww: bool
    seen: Clock | None  # The writer's context. If None, the put supersedes the coordinator's copy.
    draft: Sibling
    clock: Clock = NOTHING_SEEN  # The record's clock after the write.
    sent: BatchedRecord = NOT_SENT


class PutBatches(Batches[BatchedPut]):
    """The batches of puts that this node coordinates."""

    def __init__(
        self, replica: Replica, pending: Pending, writes: Writes, *, limits: NodeLimits, peer_timeouts: PeerTimeouts
    ) -> None:
        super().__init__(pending, writes, limits=limits, peer_timeouts=peer_timeouts)
        self._replica = replica
        self._writes = writes
        self._value_bytes_max = min(VALUE_BYTES_MAX, limits.value_warn_bytes - 1)

    def take(self, put: BatchedPut, placement: Placement) -> bool:
        """Stage a put and add it to a batch. Return False, with the record unchanged, if it must run individually."""
        key, draft = put.key, put.draft
        number = key[0] << 8 | key[1]
        peers = placement.peers[number]
        if not peers or self._peer_timeouts.lost or len(draft.value) > self._value_bytes_max:
            return False
        copy = self._replica.load(key)
        held = copy.record
        if (put.seen is not None and put.seen != held.clock) or written_by(held, draft.request) is not None:
            return False
        record, sibling = self._writes.mint(copy, held.clock, draft)
        group = self._group(peers, put.quorum.needed, put.due_ms) if len(record.siblings) == 1 else None
        if group is None:  # A peer's backlog is full, or the same client has a later write.
            return False
        encoded = self._replica.stage(key, sibling.dot[1], record, copy)
        put.clock = record.clock
        put.sent = BatchedRecord(self._replica.partitions[number].round, key, encoded)
        self._join(group, put, len(encoded) + OPERATION_BYTES)
        return True

    def _question(self, group: Batch[BatchedPut], deadline_ms: int, placement: Placement) -> StoreReplicas:
        records = tuple([put.sent for put in group.together])
        return StoreReplicas(group.number, deadline_ms, placement.layout, records)

    def _begin_alone(self, put: BatchedPut, placement: Placement, now: Now) -> list[Effect]:
        write = self._write(put, placement.peers[put.key[0] << 8 | put.key[1]])
        return self._writes.send(write, put.sent.record, placement, now)

    def _alone(self, put: BatchedPut, group: Batch[BatchedPut], placement: Placement) -> Write:
        write = self._write(put, group.peers)
        for replica in group.agreed:
            write.waiting.remove(replica)
            write.got += 1
            write.count(replica)
        write.size = len(put.sent.record) + OPERATION_BYTES
        return write

    def _write(self, put: BatchedPut, peers: tuple[NodeId, ...]) -> Write:
        """Return an individual `Write` for a put, in the state of having just been sent to `peers`."""
        write = Write(put.origin, put.draft.request, put.key, put.due_ms, lww=put.lww, again=False)
        write.want(put.quorum)
        write.choose_all(peers)
        write.blind, write.sibling, write.siblings = put.seen is None, put.draft, 1
        write.clock = write.context = put.clock
        return write

    def _agreement(self, operation: Any) -> ReplicaStored:
        return ReplicaStored(operation.number)

    def _answers(self, puts: Iterable[BatchedPut]) -> list[Effect]:
        return [answer(put.origin, Done(put.draft.request, encode_context(put.clock, put.key))) for put in puts]
