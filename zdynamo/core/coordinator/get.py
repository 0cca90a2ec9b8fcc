"""Quorum reads: query the owners, merge their records, and respond after R responses (paper 4.5).

*Absent* requires R owners that are settled for the partition, even if some responses contain a tombstone. A recovering
owner may have lost the last write, and a fallback may never have received it. An empty response from either counts only
if another replica returned a value and no owner is still within its timeout. A strict read (PR > 0) counts only settled
owners. A replica more than one reaping round behind another is stale and counts as missing, because it may return
values whose tombstones have been reaped.

After responding, a read *lingers* briefly for the remaining replicas. The merged record is then sent to the replicas
that are behind (read repair).
"""

from collections.abc import Callable
from operator import attrgetter

from msgspec import Struct

from zdynamo.core.congestion import LARGE_BYTES, RETRY_READ_MS
from zdynamo.core.coordinator.pending import (
    DataOperation,
    Operation,
    Origin,
    Pending,
    Quorum,
    answer,
    drop_old_copies,
    turned_down,
)
from zdynamo.core.coordinator.preference_list import PreferenceList
from zdynamo.core.coordinator.read_repair import ReadRepair
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.peers.timeouts import PeerTimeouts, timed_out
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.hybrid_clock import HybridClock, wall_ms_of
from zdynamo.core.records.record import EMPTY, Record, decode_record, digest_of, merge, shown
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import Malformed
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import Absent, Found, Overloaded, QuorumNotMet, SiblingValue
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched

LINGER = 10  # How long a read lingers, as a multiple of `replica_timeout_ms`.
LINGERING_MAX = 1000  # Beyond this many lingering reads, a read repairs immediately from the responses it has.
NONE: tuple[NodeId, ...] = ()
HEALS_MAX = 256  # Maximum number of concurrent repair-only reads. Further ones are skipped.


class ReadResult(Struct, frozen=True):
    """The record merged from R replicas."""

    record: Record
    round: int  # The lowest reaping round among the replicas.


Then = Callable[[ReadResult, Placement, Now], list[Effect]]  # A continuation that replaces the client response.


class Read(DataOperation):
    """A read in progress. `size` is 0, because response bytes are counted as they arrive."""

    answer_type = ReplicaFetched
    placement: Placement  # The placement under which the owners were queried.
    quorum: Quorum  # The requested quorum.
    fallbacks: tuple[NodeId, ...] = ()  # Nodes queried in place of unavailable owners.
    lww = False  # Return only the last written sibling.
    then: Then | None = None
    everywhere = False  # A repair-only read, which also sends a dead record to replicas without a copy.
    strict = False  # Only settled owners count.
    own = b""  # The local record, which replicas need not send back.
    own_round = 0  # The reaping round in which a batch read `own`.
    first: ReplicaFetched | None = None  # The first response, as long as all responses are identical.
    unsure_answers = 0  # Responses from fallbacks and recovering owners.
    unsure_empty = 0  # How many of those had no record.
    patient = True  # The owners are still within their timeout.
    held = 0  # Bytes of the buffered records.
    record = EMPTY  # The merge of all responses.
    shows = False  # `record` has a visible value. Computed only once there is an unsure response.

    def __init__(self, origin: Origin, request: bytes, key: bytes, deadline_at_ms: int) -> None:
        self.origin = origin
        self.request = request
        self.key = key
        self.deadline_at_ms = deadline_at_ms
        self.due_ms = deadline_at_ms  # When to try fallbacks or fail, or, after the response, when to repair.
        self.answers: dict[NodeId, ReplicaFetched] = {}  # Excludes stale replicas.

    @property
    def votes(self) -> int:
        """The number of responses that currently count toward the quorum."""
        if self.unsure_answers:
            if self.strict or not self.shows:
                return len(self.answers) - self.unsure_answers
            if self.unsure_empty and self.patient and not self.waiting.issubset(self.fallbacks):
                return len(self.answers) - self.unsure_empty
        return len(self.answers)

    @property
    def lost(self) -> bool:
        """True if the read cannot reach its quorum even if every pending replica responds."""
        waiting = self.waiting
        if self.strict:
            return self.votes + len(waiting.difference(self.fallbacks)) < self.needed
        counted = len(self.answers) if waiting else self.votes
        return counted + len(waiting) < self.needed


class Reads:
    """The reads that this node coordinates."""

    def __init__(
        self,
        pending: Pending,
        preference_list: PreferenceList,
        read_repair: ReadRepair,
        *,
        clock: HybridClock,
        limits: NodeLimits,
        peer_timeouts: PeerTimeouts,
        counters: dict[str, int],
    ) -> None:
        self._pending = pending
        self._preference_list = preference_list
        self._read_repair = read_repair
        self._clock = clock
        self._peer_timeouts = peer_timeouts
        self._counters = counters
        self._timeout_ms = limits.replica_timeout_ms
        self._linger_ms = LINGER * self._timeout_ms
        self._in_flight_bytes_max = limits.in_flight_bytes_max
        self._linger_bytes_max = limits.in_flight_bytes_max // 2
        self._lingering = 0  # Reads that have responded and still wait for replicas.
        self._healing = 0

    def begin(
        self, operation: Read, quorum: Quorum, local: ReplicaFetched | None, placement: Placement, now: Now
    ) -> list[Effect]:
        """Start a read. `local` is this node's response as an owner or fallback, if any, and is counted first."""
        number = operation.key[0] << 8 | operation.key[1]
        owners, others, fallbacks = placement.readers[number], placement.readers_up[number], NONE
        operation.quorum = quorum
        operation.needed = needed = min(quorum.needed, len(owners))
        operation.strict = strict = quorum.primary > 0
        owning = placement.me in owners
        if not strict and (self._peer_timeouts.lost or len(others) + owning < len(owners)):
            others, fallbacks = self._preference_list.read_targets(operation.key, placement)
            operation.fallbacks = fallbacks
        if local is not None and not owning:
            operation.fallbacks = (placement.me, *fallbacks)
        may_answer = len(others) + (owning if strict else len(fallbacks) + (local is not None))
        if may_answer < needed:
            down = placement.names_of_down(owners)
            return turned_down(operation, QuorumNotMet(operation.request, needed, may_answer, f"down: {down}"))
        if needed == 1 and local is not None:
            held = local.record if not local.settled and not strict else b""
            if local.settled or (held and self._shows(decode_record(held), operation)):
                others, fallbacks = NONE, NONE
        if fallbacks:
            self._counters["reads.sloppy"] += 1
            others = (*others, *fallbacks)
        return self._ask(operation, others, local, placement, now)

    def reserve(self, origin: Origin, size: int) -> bool:
        """Reserve the bytes of a get's response, or return False if they exceed a budget."""
        pending = self._pending
        return pending.congestion.clients.reserve(origin, size, self._in_flight_bytes_max - pending.bytes_in_flight)

    def shed(self, origin: Origin, request: bytes) -> list[Effect]:
        """Ask the client to retry a get that exceeds a budget."""
        self._counters["requests.overloaded"] += 1
        return [answer(origin, Overloaded(request, RETRY_READ_MS))]

    def heal(self, key: bytes, local: ReplicaFetched | None, placement: Placement, now: Now) -> list[Effect]:
        """Read a key from all live writers, solely to repair them."""
        others = placement.writers_up[partition_of_storage_key(key)]
        if not others:
            return []
        if self._healing >= HEALS_MAX:
            self._counters["repairs.skipped"] += 1
            return []
        self._healing += 1
        operation = Read(b"", b"", key, now.monotonic_ms + self._linger_ms)
        operation.everywhere = True
        return self._ask(operation, others, local, placement, now)

    def _ask(
        self, operation: Read, others: tuple[NodeId, ...], local: ReplicaFetched | None, placement: Placement, now: Now
    ) -> list[Effect]:
        operation.placement = placement
        if not operation.everywhere:
            due_ms = now.monotonic_ms + self._timeout_ms
            if due_ms < operation.deadline_at_ms:
                operation.due_ms = due_ms
        operation.waiting = set(others)
        if local is not None:
            operation.waiting.add(placement.me)
            operation.own = local.record
        self._pending.add(operation, self)
        if operation.everywhere:
            self._pending.mark_answered(operation)
        message = _question(operation, placement, now)
        effects: list[Effect] = [Send(node, message) for node in others]
        if local is not None:
            effects += self.on_response(placement.me, local, operation, placement, now)
        return effects

    def on_response(
        self, replica: NodeId, message: ReplicaFetched, operation: Read, placement: Placement, now: Now
    ) -> list[Effect]:
        """Count a replica's response, and respond to the client once the quorum is reached."""
        waiting = operation.waiting
        if replica not in waiting:
            return []
        if len(message.record) > LARGE_BYTES and self._is_over_budget(operation):
            self.drop(operation)
            return self.shed(operation.origin, operation.request)
        if message.same:
            if not operation.own:
                return self.on_failure(replica, operation, placement, now)
            message = ReplicaFetched(message.request, message.settled, message.round, operation.own)
        if now.monotonic_ms - operation.began_ms > self._peer_timeouts.quick_ms and replica not in operation.fallbacks:
            self._peer_timeouts.answered(replica, now.monotonic_ms - operation.began_ms)
        first = operation.first
        if (
            first is not None
            and message.record == first.record
            and message.round == first.round
            and message.settled == first.settled
        ):
            waiting.remove(replica)
            operation.answers[replica] = first
        elif not self.take(replica, message, operation):
            return self.on_failure(replica, operation, placement, now)
        if operation.unsure_answers or not message.settled:
            unsure = [each for each in operation.answers.values() if not each.settled]
            operation.unsure_answers, operation.unsure_empty = len(unsure), sum(not each.record for each in unsure)
            operation.shows = self._shows(operation.record, operation)
        if operation.answered:
            return [] if waiting else self._finish(operation, now)
        if operation.votes >= operation.needed:
            return self._conclude(operation, placement, now)
        return self._give_up(operation) if operation.lost else []

    def on_failure(
        self, replica: NodeId, operation: Read, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """Stop waiting for a replica. If `gone` is set, query a fallback instead."""
        if replica not in operation.waiting:
            return []
        operation.waiting.remove(replica)
        if operation.answered:
            return [] if operation.waiting else self._finish(operation, now)
        if operation.votes >= operation.needed:
            return self._conclude(operation, placement, now)
        asked = self._ask_another(operation, placement, now) if gone else []
        return self._give_up(operation) if operation.lost else asked

    def on_timeout(self, operation: Read, placement: Placement, now: Now) -> list[Effect]:
        """Query fallbacks for unresponsive owners, fail the read at its deadline, or finish a lingering read."""
        silent = sorted(operation.waiting.difference(operation.fallbacks))
        if operation.answered:
            effects = timed_out(silent, operation.began_ms, self._peer_timeouts, placement, now)
            return effects + self._finish(operation, now)
        if now.monotonic_ms >= operation.deadline_at_ms:
            return self._give_up(operation)
        patient_ms = operation.began_ms + self._peer_timeouts.timeout_ms(silent, 0)
        if self._pending.waits(operation, patient_ms, operation.deadline_at_ms):
            return []
        operation.patient = False
        effects = timed_out(silent, operation.began_ms, self._peer_timeouts, placement, now)
        if operation.votes >= operation.needed:
            return effects + self._conclude(operation, placement, now)
        for owner in silent if not operation.strict else ():
            if self._peer_timeouts.may_replace(suspect=owner in placement.suspects):
                effects += self._ask_another(operation, placement, now)
        return effects

    def begin_again(
        self, operation: Read, local: ReplicaFetched | None, placement: Placement, now: Now
    ) -> list[Effect]:
        """Restart a read under a new layout, because its key is moving. A repair-only read is dropped."""
        self.drop(operation)
        if operation.everywhere:
            return []
        again = Read(operation.origin, operation.request, operation.key, operation.deadline_at_ms)
        again.lww, again.then, again.unsure = operation.lww, operation.then, operation.unsure
        return self.begin(again, operation.quorum, local, placement, now)

    def in_progress(self) -> dict[str, int]:
        """Return the numbers of lingering and repair-only reads."""
        return {"reads that linger": self._lingering, "reads to heal": self._healing}

    def drop(self, operation: Read) -> None:
        """Drop a read without responding or repairing."""
        if operation.everywhere:
            self._healing -= 1
        elif operation.answered:
            self.over(operation)
        self._pending.bytes_in_flight -= operation.held
        self._pending.drop(operation)

    def _is_over_budget(self, operation: Read) -> bool:
        """Return True for a get that would buffer its first large record while the node is at its byte limit."""
        is_get = operation.then is None and not operation.answered
        return is_get and operation.held <= LARGE_BYTES and self._pending.bytes_in_flight >= self._in_flight_bytes_max

    def _ask_another(self, operation: Read, placement: Placement, now: Now) -> list[Effect]:
        """Query the next fallback in place of an unresponsive owner, unless the read is strict."""
        node = self._preference_list.next_fallback(operation.key, placement, operation.fallbacks)
        if node is None or operation.strict:
            return []
        operation.fallbacks = (*operation.fallbacks, node)
        self._pending.asked(operation, node)
        self._counters["reads.sloppy"] += 1
        left_ms = operation.deadline_at_ms - now.monotonic_ms
        return [
            Send(
                node, FetchReplica(operation.number, left_ms, placement.layout, operation.key, digest_of(operation.own))
            )
        ]

    def take(self, replica: NodeId, message: ReplicaFetched, operation: Read) -> bool:
        """Merge the first response, or one that differs from the others. Return False if its record is malformed."""
        try:
            record = decode_record(message.record) if message.record else EMPTY
        except Malformed:
            return False
        operation.waiting.remove(replica)
        operation.held += len(message.record)
        self._pending.bytes_in_flight += len(message.record)
        operation.first = None if operation.answers else message
        operation.answers[replica] = message
        if operation.first is not None:
            operation.record = record
            return True
        old = drop_old_copies(operation.answers)
        if old:
            self._counters["reads.old_copies"] += old
            operation.record = EMPTY
            for kept in operation.answers.values():
                operation.record = merge(operation.record, decode_record(kept.record) if kept.record else EMPTY)
        elif message.record:
            operation.record = merge(operation.record, record)
        return True

    def _shows(self, record: Record, operation: Read) -> bool:
        """Return True if the record has a visible value. Otherwise the read needs R settled owners."""
        return bool(shown(record, self._clock.wall_ms, lww=operation.lww))

    def _conclude(self, operation: Read, placement: Placement, now: Now) -> list[Effect]:
        self._pending.succeeded(operation)
        lingers = self.lingers(operation, now)
        if operation.then is not None:
            self.drop(operation)
            least = min(answer.round for answer in operation.answers.values())
            return operation.then(ReadResult(operation.record, least), placement, now)
        told = answer(
            operation.origin, self.told(operation.request, operation.key, operation.record, lww=operation.lww)
        )
        return [told] if lingers else [told, *self._finish(operation, now)]

    def lingers(self, operation: Operation, now: Now) -> bool:
        """Count a just-answered operation as lingering. Return True if it may wait for outstanding replicas."""
        self._lingering += operation.serves
        too_much = self._lingering > LINGERING_MAX or self._pending.bytes_in_flight > self._linger_bytes_max
        if too_much or not operation.waiting:
            return False
        operation.due_ms = now.monotonic_ms + self._linger_ms
        self._pending.postpone(operation)
        return True

    def over(self, operation: Operation) -> None:
        """Stop counting an operation as lingering."""
        self._lingering -= operation.serves

    def told(self, request: bytes, key: bytes, record: Record, *, lww: bool) -> Found | Absent:
        """Return the client response for a record: its visible values, oldest first, and its context."""
        context = encode_context(record.clock, key)
        values = shown(record, self._clock.wall_ms, lww=lww)
        if not values:
            return Absent(request, context)
        if len(values) > 1:
            values.sort(key=attrgetter("time"))
        siblings = [
            SiblingValue(value.content_type, value.value, wall_ms_of(value.time), value.expires_ms) for value in values
        ]
        return Found(request, context, tuple(siblings))

    def _finish(self, operation: Read, now: Now) -> list[Effect]:
        """Drop the read, and start a read repair if the responses differ."""
        self.drop(operation)
        if operation.first is not None or len(operation.answers) < 2:
            return []
        return self._read_repair.begin(operation, operation.placement, now)

    def _give_up(self, operation: Read) -> list[Effect]:
        self.drop(operation)
        unknown = operation.unsure_answers
        reason = f"{unknown} replicas do not know: they stand in, or may have lost what they held" if unknown else ""
        return turned_down(operation, QuorumNotMet(operation.request, operation.needed, operation.votes, reason))


def _question(operation: Read, placement: Placement, now: Now) -> FetchReplica:
    left_ms = operation.deadline_at_ms - now.monotonic_ms
    return FetchReplica(operation.number, left_ms, placement.layout, operation.key, digest_of(operation.own))
