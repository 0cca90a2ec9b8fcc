"""The coordinator of a transaction: any node that receives a `Transact`. It stores nothing.

    Hold every key  ->  Decide  ->  respond  ->  Release every key  ->  Finish

An *attempt* is one pass through these steps, and has a new ID. Others may fence it at any time. The transaction then
restarts with the same *ticket*, so that it eventually becomes the oldest.

Only a response to Decide permits a Release, unless the attempt has definitely not proposed a commit. While the record's
partition has no majority, no node can therefore release the keys. Four rules keep this from spreading an outage:

- No Hold is sent while a needed partition is known to lack a majority.
- A record without an idempotency key lies in the partition of the first key.
- If no key has the owners of the record, a probe accompanies the Holds. Without its response, nothing is proposed.
  Otherwise, a probe follows if that key's Hold is late and other keys have other owners.
- After a failed probe, the attempt releases its keys. The next one sends no Hold until a probe has succeeded.
"""

from collections.abc import Container
from functools import partial
from typing import Any

from msgspec import Struct, msgpack
from msgspec.structs import replace

from zdynamo.core.buckets.operations import bucket_refusal
from zdynamo.core.component import Handlers
from zdynamo.core.congestion import SMALL_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.events import Effect, Randomness, Reply
from zdynamo.core.ring.majorities import is_majority, majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.core.transactions import records
from zdynamo.core.transactions.procedures import Probe, Procedures
from zdynamo.core.transactions.resolver import STEP_DEADLINE_MS, Resolutions
from zdynamo.core.transactions.validation import transaction_error
from zdynamo.protocol.client import (
    Absent,
    ClientAnswer,
    Found,
    OutcomeUnknown,
    QuorumNotMet,
    Refused,
    Stale,
    Transacted,
    value_bytes_in,
)
from zdynamo.protocol.keyspace import RECORDS_BUCKET, partition_of
from zdynamo.protocol.steps import (
    Decide,
    Decided,
    Failure,
    Held,
    Hold,
    HoldCancelled,
    HoldFailed,
    KeyStep,
    Release,
    StepDone,
    TransactionRecord,
    TransactionStep,
)
from zdynamo.protocol.transactions import LOCKED_READ_BYTES_MAX, TRANSACTION_LEVEL, Transact

PATIENCE_MS = 500  # How long others wait for a first attempt, plus 1 ms for every `KEYS_PER_MS` keys.
KEYS_PER_MS = 2
PATIENCE_MS_MAX = 4_000  # The patience doubles up to this, after each attempt that has outlasted it.
DECIDES_MAX = 3  # If this many have unknown outcomes, the attempt is left to its waiters and the sweep.
UNFINALIZED = "transactions need feature level 7: upgrade every node, and run zdynamo upgrade finalize"
CONTENDED = "other transactions have held the keys until the deadline: retry, or use a longer deadline"
RESTARTED = "the node has restarted, and cannot tell whether a bucket was dropped during the call: retry"
FORGOTTEN = "the record of the transaction has expired"


class Transaction(Struct):
    """One copy of a request, and its current attempt."""

    request: Transact  # With its ticket.
    due_ms: int
    patience_ms: int
    record_key: bytes = b""
    witness: int | None = None  # The index of the first key that has the owners of the record.
    has_other_owners: bool = False  # Some key could stay available without the record.
    has_failed_probe: bool = False
    attempt_id: bytes = b""
    layout: int = 0  # In which the attempt has begun.
    value_bytes: int = 0  # Of the values that the attempt has read. They count as bytes in flight.
    is_shed: bool = False  # Those values exceed a limit.
    committed: TransactionRecord | None = None  # Set if the attempt has intents to apply.


class Coordinator(Service):
    """Serves `Transact`."""

    def __init__(
        self, context: NodeContext, admission: Admission, procedures: Procedures, resolver: Resolutions,
        random: Randomness,
    ) -> None:  # fmt: skip
        super().__init__(context)
        self._admission = admission
        self._procedures = procedures
        self._resolver = resolver
        self._random = random
        self._value_bytes_max = min(LOCKED_READ_BYTES_MAX, self._limits.in_flight_bytes_max // 2)  # Of a locked read.
        self._first_layout = 0  # This process knows of no drop that has ended before this layout.

    def handlers(self) -> Handlers:
        return {Transact: self.begin}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        self._first_layout = self._first_layout or placement.layout

    def begin(self, client: bytes, request: Transact, due_ms: int) -> list[Effect]:
        """Start a request unless it is invalid or too large for now. Each key counts as a request."""
        error = transaction_error(request, self._limits)
        if error or self._placement.level < TRANSACTION_LEVEL:
            self._counters["requests.refused"] += 1
            refusal = Refused.invalid(request.request, error) if error else Refused(request.request, UNFINALIZED)
            return [Reply(client, refusal)]
        if self._pending.unanswered and self._pending.free_requests(self._limits) < len(request.operations):
            return [Reply(client, self._admission.overloaded(request.request))]
        if not request.ticket:
            # A retry must be older than the earlier copies, or it would wait for the intents of a lost coordinator.
            lead_ms = max(0, request.attempt - 1) * self._clock.skew_ms
            began_ms = max(0, self._clock.wall_ms - request.age_ms - lead_ms)
            request = replace(request, ticket=(began_ms << 64 | self._random.getrandbits(64)).to_bytes(16))
        patience_ms = max(2 * request.age_ms, PATIENCE_MS + len(request.operations) // KEYS_PER_MS)
        transaction = Transaction(request, due_ms, min(patience_ms, PATIENCE_MS_MAX))
        return self._procedures.run(self._serve(client, transaction))

    async def _serve(self, client: bytes, transaction: Transaction) -> None:
        size = transaction.request.size
        self._pending.unanswered += 1
        self._pending.bytes_in_flight += size
        response = await self._run(transaction)
        if type(response) is Transacted and response.values:
            response = self._admit_values(client, response)
        self._procedures.effects.append(Reply(client, response, after=0))  # Each step has waited for its fsyncs.
        if transaction.committed:
            await self._resolver.complete(transaction.record_key, transaction.committed)
        self._pending.unanswered -= 1
        self._pending.bytes_in_flight -= size

    async def _run(self, transaction: Transaction) -> ClientAnswer:
        """Make attempts until one has a response."""
        request = transaction.request
        while self._step.now_ms < transaction.due_ms:
            if refusal := self._bucket_refusal(transaction, request.known_layout) or self._locate(transaction):
                return refusal
            # A process that has resumed from a snapshot repeats its random numbers, but for other requests.
            transaction.attempt_id = (self._random.getrandbits(128) ^ int.from_bytes(request.request)).to_bytes(16)
            transaction.layout = self._placement.layout
            began_ms = self._step.now_ms
            response = await (self._attempt(transaction) if request.operations else self._look_up(transaction))
            self._pending.bytes_in_flight -= transaction.value_bytes
            transaction.value_bytes = 0
            if response:
                return response
            self._counters["transactions.restarts"] += 1
            if self._step.now_ms - began_ms >= transaction.patience_ms:
                transaction.patience_ms = min(2 * transaction.patience_ms, PATIENCE_MS_MAX)
        return Refused(request.request, CONTENDED, retry=True)

    async def _attempt(self, transaction: Transaction) -> ClientAnswer | None:
        """Hold the keys, and decide. Return the response, or None for a restart."""
        request = transaction.request
        if refusal := await self._future_time_refusal(transaction) or await self._outage_refusal(transaction):
            return refusal
        self._counters["transactions.attempts"] += 1
        steps, late_probe = self._holds(transaction), None
        if transaction.witness is None:
            steps.append(self._probe(transaction))
        elif transaction.has_other_owners:
            late_probe = Probe(transaction.witness, self._probe(transaction))
        responses = await self._procedures.ask(steps, partial(self._accepts, transaction), late_probe)
        if errors := [each for each in responses if not isinstance(each, Held | HoldFailed | StepDone | None)]:
            self._abort(transaction)
            transaction.has_failed_probe = errors[0].request == transaction.attempt_id
            return None if transaction.has_failed_probe else _not_committed(errors[0])
        held = responses[: len(request.operations)]
        if refusal := self._bucket_refusal(transaction, transaction.layout) or self._size_refusal(transaction):
            self._abort(transaction)
            return refusal
        if HoldFailed in map(type, held):
            self._abort(transaction)
            return await self._fail(transaction, held)
        return await (self._verify if request.is_locked_read else self._commit)(transaction, held)

    def _accepts(self, transaction: Transaction, response: object) -> bool:
        """Count the value in the response to a Hold. Return False if the attempt cannot continue."""
        if type(response) is not Held or type(response.value) is not Found:
            return isinstance(response, Held | HoldFailed | StepDone)
        size = value_bytes_in([response.value])
        transaction.value_bytes += size
        self._pending.bytes_in_flight += size
        is_full = self._pending.bytes_in_flight > self._limits.in_flight_bytes_max
        transaction.is_shed = transaction.value_bytes > self._value_bytes_max or (is_full and size > SMALL_BYTES)
        return not transaction.is_shed

    async def _future_time_refusal(self, transaction: Transaction) -> ClientAnswer | None:
        """Refuse a time in the future before any Hold, because the attempt's receipt would be kept until then.

        The record's register decides, because its horizon can be in the future after the clocks have stepped back.
        """
        request = transaction.request
        if request.issued_ms <= self._clock.latest_wall_ms + self._clock.skew_ms or request.is_locked_read:
            return None
        check = Decide(transaction.attempt_id, request.issued_ms, only_checks_time=True)
        [response] = await self._procedures.ask([self._record_step(transaction, check)])
        return None if type(response) is Decided else _not_committed(response)

    async def _outage_refusal(self, transaction: Transaction) -> ClientAnswer | None:
        """After a failed probe, wait for the record's partition without holding any key."""
        if not transaction.has_failed_probe:
            return None
        transaction.has_failed_probe = False
        [response] = await self._procedures.ask([self._record_step(transaction, Release(transaction.attempt_id))])
        return None if type(response) is StepDone else _not_committed(response)

    async def _commit(self, transaction: Transaction, held: list[Held]) -> ClientAnswer | None:
        request = transaction.request
        results = tuple([(each.version, each.result) for each in held])
        intents = [(each.bucket, each.key, hold.number) for each, hold in zip(request.operations, held, strict=True)]
        outcome = records.Outcome(records.digest_of_operations(request), results, request.memo)
        record = self._record(transaction, outcome, tuple(intents))
        decided, is_final = await self._decide(transaction, record=record)
        if type(decided) is Decided and decided.record and decided.record.attempt_id == transaction.attempt_id:
            self._counters["transactions.commits"] += 1
            transaction.committed = record
        elif is_final:
            self._abort(transaction)
        return _response_to(decided, request)

    async def _fail(self, transaction: Transaction, responses: list[Any]) -> ClientAnswer | None:
        """Decide the first failure. Otherwise another copy or an earlier call could commit after it was reported."""
        request = transaction.request
        index = list(map(type, responses)).index(HoldFailed)
        failure = Failure(index, responses[index].status, responses[index].version)
        if request.is_locked_read:
            return records.failure_response(failure, request)
        if digest := records.digest_of_operations(request):
            record = self._record(transaction, records.Outcome(digest, failure=failure))
            decided, _ = await self._decide(transaction, record=record)
        else:
            decided, _ = await self._decide(transaction, failure=failure)
        return _response_to(decided, request) if type(decided) is Decided else _not_committed(decided)

    async def _decide(
        self, transaction: Transaction, record: TransactionRecord | None = None, failure: Failure | None = None
    ) -> tuple[Any, bool]:
        """Propose an outcome. Return the response, and whether the attempt's fate is known."""
        decide = Decide(transaction.attempt_id, transaction.request.issued_ms, record, failure)
        unknown = None
        for _ in range(DECIDES_MAX):
            [response] = await self._procedures.ask([self._record_step(transaction, decide)])
            if type(response) is Decided:
                return response, True
            if type(response) is not OutcomeUnknown:  # A refusal does not rule out that an earlier Decide is applied.
                return unknown or response, unknown is None or type(response) is Stale
            unknown = response
            if self._step.now_ms >= transaction.due_ms:
                break
        return unknown, False

    async def _verify(self, transaction: Transaction, held: list[Held]) -> ClientAnswer | None:
        """Complete a locked read. If the Releases find the same intents, these all existed at one moment."""
        request = transaction.request
        if not request.reserves:
            releases = self._releases(transaction, self._left_ms(transaction))
            released = await self._procedures.ask(releases, lambda each: type(each) is StepDone)
            if [getattr(each, "number", 0) for each in released] != [each.number for each in held]:
                return None
        elif request.unreserved:
            self._abort(transaction, set(request.unreserved))
        return Transacted(
            request.request, values=tuple(each.value for each in held if each.value), ticket=request.ticket
        )

    async def _look_up(self, transaction: Transaction) -> ClientAnswer | None:
        """Return the outcome that is stored under the idempotency key."""
        request, fence = transaction.request, Decide(transaction.attempt_id, self._clock.wall_ms)
        if self._buckets.kind_of(RECORDS_BUCKET) != "linearizable":  # The cluster has never had such a bucket.
            return Absent(request.request, b"")
        [decided] = await self._procedures.ask([self._record_step(transaction, fence)])
        if type(decided) is not Decided:
            return _not_committed(decided)
        return records.response_from(decided.record, request) if decided.record else Absent(request.request, b"")

    def _abort(self, transaction: Transaction, buckets: Container[str] = ()) -> None:
        """Discard the intents of an attempt that cannot commit, by default in all buckets. Waiters resolve the rest."""
        releases = self._releases(transaction, STEP_DEADLINE_MS)
        self._procedures.send([each for each in releases if not buckets or each.bucket in buckets])

    def _releases(self, transaction: Transaction, deadline_ms: int) -> list[KeyStep]:
        request, release = transaction.request, Release(transaction.attempt_id)
        return [
            KeyStep(request.request, "", deadline_ms, each.bucket, each.key, release) for each in request.operations
        ]

    def _holds(self, transaction: Transaction) -> list[KeyStep]:
        request, left_ms = transaction.request, self._left_ms(transaction)
        issued_ms = self._clock.wall_ms if request.is_locked_read else request.issued_ms
        shared = transaction.attempt_id, transaction.record_key, issued_ms, request.ticket, transaction.patience_ms
        return [
            KeyStep(
                request.request, "", left_ms, each.bucket, each.key, Hold(*shared, each, request.reserves),
                transaction.layout,
            )
            for each in request.operations
        ]  # fmt: skip

    def _probe(self, transaction: Transaction) -> KeyStep:
        """Return a step that changes nothing in the record. Its response has the attempt's ID."""
        attempt_id, deadline_ms = transaction.attempt_id, min(self._left_ms(transaction), transaction.patience_ms)
        return KeyStep(attempt_id, "", deadline_ms, RECORDS_BUCKET, transaction.record_key, Release(attempt_id))

    def _record_step(self, transaction: Transaction, step: TransactionStep) -> KeyStep:
        left_ms = self._left_ms(transaction)
        return KeyStep(transaction.request.request, "", left_ms, RECORDS_BUCKET, transaction.record_key, step)

    def _left_ms(self, transaction: Transaction) -> int:
        return max(1, transaction.due_ms - self._step.now_ms)

    def _record(
        self, transaction: Transaction, outcome: records.Outcome, intents: tuple[tuple[str, bytes, int], ...] = ()
    ) -> TransactionRecord:
        """Return a record, which is kept for at least as long as a delayed copy of any request could commit."""
        request = transaction.request
        retention_ms = max(request.retention_ms if request.idempotency_key else 0, self._limits.receipt_ms)
        return TransactionRecord(
            transaction.attempt_id, request.request, request.issued_ms, self._placement.layout, retention_ms,
            msgpack.encode(outcome), intents,
        )  # fmt: skip

    def _bucket_refusal(self, transaction: Transaction, known_layout: int) -> ClientAnswer | None:
        """Return a refusal unless every bucket is linearizable, and has been active since that layout.

        A record can lie in the partition of the first key, so a retry after a drop could miss an earlier outcome.
        """
        request = transaction.request
        if request.attempt > 1 and 0 < known_layout < self._first_layout:
            return Refused(request.request, RESTARTED, retry=True)
        kinds = {name: self._buckets.kind_of(name) for name in dict.fromkeys([op.bucket for op in request.operations])}
        for name, kind in kinds.items():
            step = KeyStep(request.request, "", 0, name, b"", Release(b""), known_layout)
            if refusal := bucket_refusal(step, kind, self._buckets):
                self._counters["requests.refused"] += 1
                return refusal
        return None

    def _locate(self, transaction: Transaction) -> QuorumNotMet | None:
        """Choose the record's key. Return a failure if a needed partition is known to lack a majority."""
        request, placement = transaction.request, self._placement
        count, grouped = placement.partitions, placement.grouped
        partitions = [partition_of(each.bucket.encode(), each.key, count, grouped) for each in request.operations]
        if request.idempotency_key:
            transaction.record_key = records.idempotent_record_key(request)
        else:
            transaction.record_key = records.request_record_key(request, partitions[0], count)
        of_keys = list(map(frozenset, map(placement.readers.__getitem__, partitions)))
        of_record = placement.readers[partition_of(RECORDS_BUCKET.encode(), transaction.record_key, count)]
        transaction.witness = of_keys.index(frozenset(of_record)) if frozenset(of_record) in of_keys else None
        transaction.has_other_owners = len(set(of_keys)) > 1
        if not (placement.down or self._peer_timeouts.lost):
            return None
        reachable = placement.members.keys() - placement.down - self._peer_timeouts.lost
        for owners in (of_record, *sorted(map(sorted, set(of_keys)))):
            if not is_majority(reachable, owners):
                reason = placement.describe_missing(owners, self._peer_timeouts.lost)
                return QuorumNotMet(request.request, majority_of(owners), len(reachable.intersection(owners)), reason)
        return None

    def _size_refusal(self, transaction: Transaction) -> ClientAnswer | None:
        """Refuse a locked read whose values have exceeded a limit, and thereby ended the wait for its Holds."""
        request, size = transaction.request.request, transaction.value_bytes
        if size <= self._value_bytes_max:
            return self._admission.overloaded(request) if transaction.is_shed else None
        reason = f"the values have {size} bytes or more: read at most {self._value_bytes_max} at once"
        return Refused.invalid(request, reason)

    def _admit_values(self, client: bytes, response: Transacted) -> ClientAnswer:
        size = value_bytes_in(each for each in response.values if type(each) is Found)
        return response if self._admission.reserve(client, size) else self._admission.overloaded(response.request)


def _response_to(decided: Any, request: Transact) -> ClientAnswer | None:
    """Return the client's response, given that to a Decide, or None if the attempt was fenced."""
    if type(decided) is not Decided:
        return decided  # type: ignore[no-any-return]
    if decided.verdict == "recorded" and decided.record:
        return records.response_from(decided.record, request)
    if decided.failure:
        return records.failure_response(decided.failure, request)
    return OutcomeUnknown(request.request, 1, 0, FORGOTTEN) if decided.verdict == "unknown" else None


def _not_committed(error: Any) -> ClientAnswer | None:
    """Return the client's response to a step's error if no commit was proposed, or None for a restart."""
    if type(error) is OutcomeUnknown:
        return QuorumNotMet(error.request, error.needed, error.got, error.reason)
    return None if type(error) is HoldCancelled else error
