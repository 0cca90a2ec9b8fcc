"""Bringing copies of a record together: what some replicas hold and others do not is sent to those (paper 4.4, 5).

What is dead is not sent to replicas that hold nothing, unless that is what the repair is for: they may have removed it,
and copies of tombstones would be passed round for ever.
"""

from typing import Protocol

from zdynamo.core.coordinator.pending import Operation, Pending
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.records.record import Record, encode_record
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplicaFetched, ReplicaRefused, ReplicaStored, StoreReplica

REPAIRS_MAX = 256  # in flight; beyond, skipped: the next read finds the difference again
REPAIR_BYTES_MAX = 16 * 2**20  # in flight; one repair may be larger
WAIT = 10  # replica timeouts that an answer is waited for


class FinishedRead(Protocol):
    """A read that waits for nobody any more."""

    key: bytes
    record: Record  # of all answers together
    answers: dict[NodeId, ReplicaFetched]
    everywhere: bool  # send what is dead also to those that hold nothing


class RecordRepair(Operation):
    """A record that was sent, and has not been answered by all."""

    answer_type = ReplicaStored

    def __init__(self, due_ms: int, size: int, to: list[NodeId]) -> None:
        super().__init__(to)
        self.due_ms = due_ms
        self.size = size
        self.bytes = size * len(to)


class ReadRepair:
    """The repairs that this node has begun. `repairs.sent` counts the copies, its own among them."""

    def __init__(self, replica: Replica, pending: Pending, limits: NodeLimits, counters: dict[str, int]) -> None:
        self._replica = replica
        self._counters = counters
        self._pending = pending
        self._wait_ms = WAIT * limits.replica_timeout_ms
        self._in_flight = 0
        self._bytes_in_flight = 0

    def begin(self, read: FinishedRead, placement: Placement, now: Now) -> list[Effect]:
        """Send the record, merged from all answers, to those that take writes and have answered less."""
        if not read.record.siblings:
            return []
        key, answers, encoded = read.key, read.answers, encode_record(read.record)
        writers = placement.writers_of(key)
        with_nothing = read.everywhere or not self._replica.is_dead(key, read.record)
        less = [
            replica
            for replica, answer in answers.items()
            if replica in writers and answer.record != encoded and (answer.record or with_nothing)
        ]
        if not less:
            return []
        least = min(answer.round for answer in answers.values())
        if self._in_flight >= REPAIRS_MAX or self._bytes_in_flight >= REPAIR_BYTES_MAX:
            self._counters["repairs.skipped"] += len(less)
            return []
        if placement.me in less:
            less.remove(placement.me)
            mine = self._replica.merge(0, key, encoded, least)
            if isinstance(mine, ReplicaRefused) and mine.reason != "disk":  # others would refuse it, too
                self._counters["repairs.skipped"] += len(less) + 1
                return []
            self._counters["repairs.skipped" if isinstance(mine, ReplicaRefused) else "repairs.sent"] += 1
        return self._send(key, encoded, least, less, placement, now) if less else []

    def on_response(
        self, replica: NodeId, message: ReplicaStored, operation: RecordRepair, placement: Placement, now: Now
    ) -> list[Effect]:
        return self.on_failure(replica, operation, placement, now)

    def on_failure(
        self, replica: NodeId, operation: RecordRepair, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """The replica has taken it, or will not; the next read finds that."""
        self._pending.gave_up(operation, replica)
        return [] if operation.waiting else self.on_timeout(operation, placement, now)

    def on_timeout(self, operation: RecordRepair, placement: Placement, now: Now) -> list[Effect]:
        """Answers are not waited for any longer."""
        self._pending.drop(operation)
        self._in_flight -= 1
        self._bytes_in_flight -= operation.bytes
        return []

    def _send(
        self, key: bytes, encoded: bytes, least: int, to: list[NodeId], placement: Placement, now: Now
    ) -> list[Effect]:
        operation = RecordRepair(now.monotonic_ms + self._wait_ms, len(encoded), to)
        self._pending.add(operation, self)
        self._pending.mark_answered(operation)
        self._in_flight += 1
        self._bytes_in_flight += operation.bytes
        self._counters["repairs.sent"] += len(to)
        message = StoreReplica(operation.number, self._wait_ms, placement.layout, least, key, encoded)
        return [Send(replica, message) for replica in to]
