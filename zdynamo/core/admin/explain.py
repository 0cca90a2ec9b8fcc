"""Handles `Explain`, which reports a key's placement and its state on each owner and fallback."""

from collections.abc import Callable

from msgspec.structs import replace

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.pending import Operation, answer
from zdynamo.core.records.hybrid_clock import wall_ms_of
from zdynamo.core.records.lifetimes import as_read
from zdynamo.core.records.record import Record, Sibling, current, digest_of
from zdynamo.core.records.register import Intent, Register, register_in
from zdynamo.errors import Malformed
from zdynamo.protocol.client import Explain, Explained, ReplicaState, SiblingState
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import (
    RECORDS_BUCKET,
    is_storage_key,
    partition_of,
    partition_of_storage_key,
    storage_key,
)
from zdynamo.protocol.peer import Inspect, Inspected, ReplicaRefused

TIMEOUT_FACTOR = 5  # The timeout of `Inspect`, as a multiple of `replica_timeout_ms`.


class Explanation(Operation):
    """An `Explain` request that is collecting replica states."""

    answer_type = Inspected

    def __init__(self, client: bytes, explained: Explained, due_ms: int) -> None:
        self.client = client
        self.explained = explained  # The response, without the replica states.
        self.due_ms = due_ms
        self.states: dict[NodeId, ReplicaState] = {}


class Explanations(Service):
    """Coordinates `Explain` requests, and serves the `Inspect` requests of peers."""

    def __init__(self, context: NodeContext, pending_reason: Callable[[bytes], str]) -> None:
        super().__init__(context)
        self._timeout_ms = TIMEOUT_FACTOR * context.limits.replica_timeout_ms
        self._pending_reason = pending_reason  # Explains why the dead record under a storage key is not reaped yet.

    def handlers(self) -> Handlers:
        return {Explain: self.begin, Inspect: self.inspect, Inspected: self._pending.on_response}

    def begin(self, client: bytes, request: Explain, due_ms: int) -> list[Effect]:
        """Start an admitted request by querying the key's owners and fallbacks."""
        placement = self._placement
        key = storage_key(request.bucket.encode(), request.key, placement.partitions, placement.grouped)
        due_ms = min(due_ms, self._step.now_ms + self._timeout_ms)
        operation = Explanation(client, self._placement_of(request, key), due_ms)
        if placement.me in operation.explained.owners or self._replica.hints.targets_of(key):
            operation.states[placement.me] = self._local_state(key)
        others = (*placement.readers_up[partition_of_storage_key(key)], *placement.fallbacks_of(key))
        operation.waiting = set(others)
        self._pending.add(operation, self)
        if not others:
            return self._reply(operation)
        message = Inspect(operation.number, self._timeout_ms, key)
        return [Send(owner, message) for owner in others]

    def inspect(self, sender: NodeId, message: Inspect) -> list[Effect]:
        """Respond to a peer with the local state of a key."""
        if not is_storage_key(message.key, self._placement.partitions, self._placement.grouped):
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        return [Send(sender, Inspected(message.request, self._local_state(message.key)))]

    def on_response(self, sender: NodeId, message: Inspected, operation: Explanation) -> list[Effect]:
        if not self._pending.stop_waiting(operation, sender):
            return []
        operation.states[sender] = replace(message.state, node=sender, reachable=True)
        return [] if operation.waiting else self._reply(operation)

    def on_failure(self, replica: NodeId, operation: Explanation, *, unavailable: bool = False) -> list[Effect]:
        """Stop waiting for a replica, and reply if it was the last."""
        operation.waiting.discard(replica)
        return [] if operation.answered or operation.waiting else self._reply(operation)

    def on_timeout(self, operation: Explanation) -> list[Effect]:
        """Reply with the states collected so far, reporting the other owners as unreachable."""
        return self._reply(operation)

    def _placement_of(self, request: Explain, key: bytes) -> Explained:
        """Return a response with the key's placement and bucket settings, but no replica states."""
        partition = partition_of_storage_key(key)
        owners = self._placement.readers_of(key)
        fallbacks = self._placement.ring.fallbacks(partition)
        settings = replace(self._buckets.of(request.bucket), name=request.bucket)
        return Explained(request.request, partition, owners, fallbacks, settings, ())

    def _local_state(self, key: bytes) -> ReplicaState:
        """Return the local state of a key, without its values."""
        copy, partition = self._replica.load(key), self._partitions.of(key)
        record = copy.record
        dead = bool(copy.encoded) and self._replica.is_dead(key, record)
        register = _register_in(record)
        return ReplicaState(
            self._placement.me,
            reachable=True,
            settled=partition.number in self._placement.read_here and partition.is_settled,
            round=partition.round,
            digest=digest_of(copy.encoded),
            clock=record.clock.entries,
            cloud=record.clock.cloud,
            siblings=_register_state(record, register) if register.stamp else _sibling_states(record),
            waits=self._pending_reason(key) if partition.owned and dead else "",
            hint=",".join(self._replica.hints.targets_of(key)),
            held=self._describe_hold(register.intent) if register.intent else "",
        )

    def _describe_hold(self, intent: Intent) -> str:
        placement = self._placement
        partition = partition_of(RECORDS_BUCKET.encode(), intent.record_key, placement.partitions)
        owners = placement.readers[partition]
        age_ms = max(0, self._clock.wall_ms - intent.due_ms + intent.patience_ms)
        awaited = f"its record in partition {partition}, on {placement.names(owners)}"
        if intent.due_ms > self._clock.wall_ms:
            awaited = "the transaction's client" if intent.is_reservation else "the transaction's coordinator"
        elif down := placement.names_of_down(owners):
            awaited += f" (down: {down})"
        return f"for {age_ms} ms, waiting for {awaited}"

    def _reply(self, operation: Explanation) -> list[Effect]:
        self._pending.drop(operation)
        explained, states = operation.explained, operation.states
        owners = [states.get(owner) or ReplicaState(owner, reachable=False) for owner in explained.owners]
        fallbacks = [states[node] for node in explained.fallbacks if node in states and states[node].digest]
        return answer(operation.client, replace(explained, replicas=(*owners, *fallbacks)))


def _register_in(record: Record) -> Register:
    """Return an empty register if the record is not a valid one."""
    try:
        return register_in(record)
    except Malformed:
        return Register()


def _register_state(record: Record, register: Register) -> tuple[SiblingState, ...]:
    state = SiblingState(
        record.siblings[0].dot, register.written_ms, register.expires_ms, not register.version, register.content_type,
        len(register.value), b"", register.version,
    )  # fmt: skip
    return (state,)


def _sibling_states(record: Record) -> tuple[SiblingState, ...]:
    shown = {sibling.dot for sibling in current(record)}
    return tuple(_sibling_state(each, is_hidden=each.dot not in shown) for each in as_read(record).siblings)


def _sibling_state(sibling: Sibling, *, is_hidden: bool) -> SiblingState:
    return SiblingState(
        sibling.dot,
        wall_ms_of(sibling.time),
        max(0, sibling.expires_ms),
        sibling.tombstone,
        sibling.content_type,
        len(sibling.value),
        sibling.request,
        is_hidden=is_hidden,
    )
