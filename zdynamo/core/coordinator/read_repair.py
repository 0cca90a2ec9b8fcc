"""Read repair: send the merged record to the replicas that returned an outdated one (paper 4.4, 5).

A deleted or expired record is not sent to replicas without a copy unless `spread_dead` is set. They may have reaped it,
and tombstones would otherwise circulate indefinitely.
"""

from collections.abc import Mapping

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.pending import Operation
from zdynamo.core.records.record import Record, encode_record
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplicaFetched, ReplicaRefused, ReplicaStored, StoreReplica

REPAIRS_MAX = 256  # Repairs in flight. Further ones are skipped, and the next read finds the difference again.
REPAIR_BYTES_MAX = 16 * 2**20  # Bytes in flight. The last admitted repair may exceed the limit.
TIMEOUT_FACTOR = 10  # Read-repair timeout, as a multiple of `replica_timeout_ms`.


class RecordRepair(Operation):
    """A repair that some replicas have not yet acknowledged."""

    answer_type = ReplicaStored

    def __init__(self, due_ms: int, size: int, to: list[NodeId]) -> None:
        super().__init__(to)
        self.due_ms = due_ms
        self.size = size
        self.bytes = size * len(to)


class ReadRepair(Service):
    """The read repairs in progress. `repairs.sent` counts repaired copies, including local ones."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timeout_ms = TIMEOUT_FACTOR * self._limits.replica_timeout_ms
        self._in_flight = 0
        self._bytes_in_flight = 0

    def begin(
        self,
        key: bytes,
        record: Record,
        responses: Mapping[NodeId, ReplicaFetched],
        read_placement: Placement,
        *,
        spread_dead: bool,
    ) -> list[Effect]:
        """Send the merged record to the owners whose responses differ from it.

        The read began under `read_placement`, and a replica may have lost the partition since. Such a replica must not
        store the record, because no cleanup would remove it.
        """
        if not record.siblings or not (spread_dead or self._limits.repairs_on_read):
            return []
        encoded, writers = encode_record(record), read_placement.writers_of(key)
        includes_missing = spread_dead or not self._replica.is_dead(key, record)
        outdated = [
            replica
            for replica, response in responses.items()
            if replica in writers and response.record != encoded and (response.record or includes_missing)
        ]
        if not outdated or read_placement.is_misplaced(key):
            return []
        round = min(response.round for response in responses.values())
        if self._is_full:
            self._counters["repairs.skipped"] += len(outdated)
            return []
        peers = [replica for replica in outdated if replica != read_placement.me]
        if read_placement.me in outdated and self._partitions.of(key).owned:
            local = self._replica.merge(0, key, encoded, round)
            if isinstance(local, ReplicaRefused) and local.reason != "disk":  # Peers would refuse it too.
                self._counters["repairs.skipped"] += len(outdated)
                return []
            self._counters["repairs.skipped" if isinstance(local, ReplicaRefused) else "repairs.sent"] += 1
        return self._send(key, encoded, round, peers, read_placement.layout) if peers else []

    def push(self, key: bytes, to: list[NodeId]) -> list[Effect]:
        """Send the local record to other owners without reading theirs, unless its partition is recovering."""
        partition = self._partitions.of(key)
        if self._is_full or not partition.is_settled:
            self._counters["repairs.skipped"] += len(to)
            return []
        return self._send(key, self._replica.fetch(key), partition.round, to, self._placement.layout)

    @property
    def _is_full(self) -> bool:
        return self._in_flight >= REPAIRS_MAX or self._bytes_in_flight >= REPAIR_BYTES_MAX

    def on_response(self, replica: NodeId, message: ReplicaStored, operation: RecordRepair) -> list[Effect]:
        return self.on_failure(replica, operation)

    def on_failure(self, replica: NodeId, operation: RecordRepair, *, unavailable: bool = False) -> list[Effect]:
        """Stop waiting for a replica. A failed repair is left to the next read."""
        self._pending.stop_waiting(operation, replica)
        return [] if operation.waiting else self.on_timeout(operation)

    def on_timeout(self, operation: RecordRepair) -> list[Effect]:
        """Drop the repair and release its budget."""
        self._pending.drop(operation)
        self._in_flight -= 1
        self._bytes_in_flight -= operation.bytes
        return []

    def _send(self, key: bytes, encoded: bytes, round: int, to: list[NodeId], layout: int) -> list[Effect]:
        operation = RecordRepair(self._step.now_ms + self._timeout_ms, len(encoded), to)
        self._pending.add(operation, self)
        self._pending.mark_answered(operation)
        self._in_flight += 1
        self._bytes_in_flight += operation.bytes
        self._counters["repairs.sent"] += len(to)
        message = StoreReplica(operation.number, self._timeout_ms, layout, round, key, encoded)
        return [Send(replica, message) for replica in to]
