"""The effect of a transaction's steps on a register. `docs/design/transactions.md` explains why they are safe.

A key that has an intent is *held*. Its value is frozen and does not expire, and all other commands wait (`waiting.py`).
"""

from collections.abc import Callable
from typing import Literal

from msgspec import msgpack
from msgspec.structs import replace

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.linearizable.commands import Command, Executor, Status, add_receipt, find_receipt
from zdynamo.core.records.register import Change, Intent, Register
from zdynamo.protocol.client import ANY_VERSION, MSGPACK, Mutate, Stale
from zdynamo.protocol.peer import DataAnswer
from zdynamo.protocol.steps import (
    Decide,
    Decided,
    Failure,
    Finish,
    Held,
    Hold,
    HoldCancelled,
    HoldFailed,
    KeyStep,
    Release,
    StepDone,
    TransactionRecord,
)

SWEEP_DELAY_MS = 5_000  # An intent or a record is left to its coordinator for this long after it is due.
FIRST_RANK = b"0"  # Of Release, Decide and Finish. Single calls follow, and then the Holds by ticket.
HOLD_RANK = b"2"

Draw = Callable[[], int]

decode_transaction_record = msgpack.Decoder(TransactionRecord).decode


def assign_step(command: Command, message: KeyStep, default_ttl_ms: int, now_ms: int) -> None:
    """Make a command carry out a step that has arrived at the monotonic time `now_ms`."""
    step = command.step = message.step
    if type(step) is not Hold:
        command.rank = FIRST_RANK
        return
    command.rank, command.arrived_at_ms = rank_of(step), now_ms
    each = step.operation
    if each.operation != "get" and each.operation != "check":
        ttl_ms = default_ttl_ms if each.ttl_ms < 0 else each.ttl_ms
        command.keeps_ttl = each.ttl_ms < -1
        command.mutate = Mutate(
            message.request, "", 0, "", b"", each.operation, step.issued_ms, each.version, each.value,
            each.content_type, each.by, ttl_ms, each.expires_ms, revision=each.revision, minimum=each.minimum,
            maximum=each.maximum, is_lock=each.is_lock,
        )  # fmt: skip


def rank_of(hold: Hold | Intent) -> bytes:
    """Order by ticket, and then by attempt, because two copies of a request would otherwise wait for each other."""
    return HOLD_RANK + hold.ticket + hold.attempt_id


def is_blocked(command: Command, intent: Intent) -> bool:
    """Return True if a command must wait until an intent is released."""
    step = command.step
    if type(step) is Hold:
        return step.attempt_id != intent.attempt_id and not (intent.is_reservation and step.ticket == intent.ticket)
    return type(step) is not Release


class StepExecutor(Service):
    """Applies the batches that contain a step, or whose register is held."""

    def __init__(self, context: NodeContext, executor: Executor) -> None:
        super().__init__(context)
        self._executor = executor

    def execute(self, commands: list[Command], register: Register, key: bytes, draw: Draw) -> None:
        """Apply commands that are sorted by rank, and set their responses. A blocked command's response is None."""
        released: set[bytes] = set()
        for command in commands:
            step = command.step
            if type(step) is Release:
                released.add(step.attempt_id)
                command.response = StepDone(command.request, self._release(step, register))
            elif type(step) is Hold and step.attempt_id in released:  # Its intent would only be abandoned.
                command.response = HoldCancelled(command.request)
            elif register.intent and is_blocked(command, register.intent):
                command.response = None
            elif step is None:
                self._executor.execute([command], register, key, draw)
            elif type(step) is Hold:
                command.response = self._hold(command, step, register, draw)
            elif type(step) is Decide:
                command.response = self._decide(command, step, register, draw)
            elif type(step) is Finish:
                self._finish(step, register)
                command.response = StepDone(command.request)
        if register.intent is None and (unblocked := [each for each in commands if each.response is None]):
            self.execute(unblocked, register, key, draw)  # A failed Hold has removed the reservation that blocked them.
        self._executor.evict_receipts(register)

    def _hold(self, command: Command, hold: Hold, register: Register, draw: Draw) -> DataAnswer:
        """Store an intent unless the operation fails. A repetition returns the same number and result."""
        intent = register.intent
        if intent is None or intent.attempt_id != hold.attempt_id:
            register.intent, register.sweep_at_ms = None, 0  # A reservation with the same ticket.
            self._executor.expire(register, command.key)
            status, result, change = self._evaluate(command, hold, register, draw)
            if status != Status.APPLIED:
                return HoldFailed(command.request, status, register.version)
            # Counted from now, each waiting Hold of a dead coordinator would block the key for another patience.
            due_ms = self._clock.wall_ms + hold.patience_ms - (self._step.now_ms - command.arrived_at_ms)
            intent = register.intent = Intent(
                hold.attempt_id, hold.record_key, hold.issued_ms, hold.ticket, due_ms, hold.patience_ms,
                hold.is_reservation, draw(), result, change,
            )  # fmt: skip
            register.sweep_at_ms = due_ms + SWEEP_DELAY_MS
        is_get = hold.operation.operation == "get"
        value = self._executor.read(register, command.key, command.request) if is_get else None
        if value and command.has_waited:  # The client learns that the key is busy.
            value = replace(value, has_waited=True)
        return Held(command.request, intent.number, (intent.change or register).version, intent.result, value)

    def _evaluate(
        self, command: Command, hold: Hold, register: Register, draw: Draw
    ) -> tuple[Status, int, Change | None]:
        """Return the status and the result of a Hold's operation, and the change that it would make."""
        if command.mutate is None:
            check = hold.operation
            is_met = check.version in (ANY_VERSION, register.version)
            is_met &= check.revision in (ANY_VERSION, register.revision)
            return Status.APPLIED if is_met else Status.CONDITION_FAILED, int(register.version > 0), None
        changed = replace(register)
        status, result = self._executor.change(command, command.mutate, changed, command.key, draw)
        return status, result, Change.between(register, changed)

    def _release(self, release: Release, register: Register) -> int:
        """Remove the attempt's intent, and return its number or 0. The record does not list that of a late Hold."""
        intent = register.intent
        if intent is None or intent.attempt_id != release.attempt_id:
            return 0
        register.intent, register.sweep_at_ms = None, 0
        if intent.change and intent.number == release.number:
            intent.change.apply_to(register)
            # The revision of a tombstone must last as long as after a write that leaves a receipt.
            register.kept_until_ms = max(register.kept_until_ms, self._clock.wall_ms + self._limits.receipt_ms)
        return intent.number

    def _decide(self, command: Command, decide: Decide, register: Register, draw: Draw) -> DataAnswer:
        """Leave a receipt for the attempt, and store its outcome if this is its first Decide."""
        self._executor.expire(register, command.key)
        request, issued_ms = command.request, decide.issued_ms
        has_outcome = bool(decide.record or decide.failure)
        stale = self._executor.check_time(register, request, issued_ms)
        if decide.only_checks_time:
            return _verdict(request, issued_ms, register, stale)
        if issued_ms > register.horizon_ms and not find_receipt(register, issued_ms, decide.attempt_id):
            add_receipt(register, issued_ms, decide.attempt_id, Status.APPLIED, 0, 0)
            if has_outcome and not stale and not find_receipt(register, issued_ms, request):
                self._store_outcome(request, decide, register, draw)
                command.may_be_applied = True
        return _verdict(request, issued_ms, register, stale if has_outcome else None)

    def _store_outcome(self, request: bytes, decide: Decide, register: Register, draw: Draw) -> None:
        """Store the outcome and the request's receipt. An existing record wins."""
        if not register.version and decide.failure:
            failure = decide.failure
            add_receipt(register, decide.issued_ms, request, failure.status, failure.version, failure.index)
            return
        if not register.version and decide.record:
            register.version = register.revision = draw()
            register.written_ms, register.content_type = self._clock.wall_ms, MSGPACK
            self._store_record(decide.record, register)
        add_receipt(register, decide.issued_ms, request, Status.APPLIED, register.version, 0)

    def _finish(self, finish: Finish, register: Register) -> None:
        record = record_in(register)
        if record and record.intents and record.attempt_id == finish.attempt_id:
            self._store_record(replace(record, intents=()), register)

    def _store_record(self, record: TransactionRecord, register: Register) -> None:
        """Store a record, which expires only once it lists no intent."""
        register.value = msgpack.encode(record)
        register.sweep_at_ms = self._clock.wall_ms + SWEEP_DELAY_MS if record.intents else 0
        register.expires_ms = 0 if record.intents else self._clock.latest_wall_ms + record.retention_ms


def record_in(register: Register) -> TransactionRecord | None:
    """Return the value of a register in the records' bucket."""
    return decode_transaction_record(register.value) if register.version else None


def _verdict(request: bytes, issued_ms: int, register: Register, stale: Stale | None) -> Decided | Stale:
    record = record_in(register)
    if record and record.request == request:
        return Decided(request, "recorded", record)
    receipt = find_receipt(register, issued_ms, request)
    if receipt is None:  # Another request's record is no replay yet: after its expiry, this request could commit.
        return stale or Decided(request, "fenced", record)
    status, version, index = receipt
    if status != Status.APPLIED:
        return Decided(request, "failed", record, Failure(index, status, version))
    verdict: Literal["recorded", "unknown"] = "recorded" if version == register.version else "unknown"
    return Decided(request, verdict, record)
