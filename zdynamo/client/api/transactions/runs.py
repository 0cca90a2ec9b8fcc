"""The read-modify-write loop of `run_transaction`.

A *run* is one call of the caller's function. It reads keys one by one, and buffers its writes. Its commit is one
transaction, which requires that every key that it has read is unchanged. Otherwise, the function runs again.

After such a conflict, each run *reserves* the keys that it reads, with the priority of the first commit, so that it
cannot starve. A function that only reads gets an atomic read of its previous keys instead, and needs no right to write.
A first run also reserves once it reads a *busy* key (`busy_keys.py`), which saves the conflict.

An exception or a result without writes counts only once the run's reads prove to be from one moment. With an
idempotency key, the key's record is read after that, because the run may have seen the effects of an earlier call.

Every client drives the loop in the same way:

    while not runs.has_result:
        run = yield from runs.begin()
        try:
            result = function(run)
        except Exception as error:
            if (yield from runs.confirm(error)):
                raise
        else:
            yield from runs.commit(result)
    return runs.result
"""

from collections.abc import AsyncGenerator, Collection, Coroutine, Generator, Sequence
from contextlib import suppress
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from zdynamo import errors
from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.transactions.busy_keys import BusyKeys
from zdynamo.client.api.transactions.calls import Key, State, TransactionCalls, check_count, describe, is_unchanged
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.values import decode_value, encode_value
from zdynamo.protocol.client import KEEP_TTL, Absent, Found, SiblingValue, Transacted
from zdynamo.protocol.linearizable import version_in
from zdynamo.protocol.transactions import MEMO_BYTES_MAX, RETENTION_MS, KeyOperation, TransactionFailed

TICKET_POLL_MS = 5  # How often a concurrent read checks whether the run's first reservation has returned.


class Run:
    """The reads and the buffered writes of one run."""

    def __init__(self, calls: TransactionCalls, ticket: bytes, busy_keys: BusyKeys) -> None:
        """If there is a `ticket`, every read reserves its key."""
        self.reads: dict[Key, State] = {}
        self.writes: dict[Key, KeyOperation] = {}
        self.fetched: dict[Key, State] = {}  # Also has the keys of the previous run, which this one may not read.
        self.failed_read: Exception | None = None
        self.has_ended = False
        self.ticket = ticket
        self._calls = calls
        self._busy_keys = busy_keys
        self._gets = 0  # In flight. Tasks can read concurrently.
        self._awaits_ticket = False
        self._reserved_at_ms = 0

    def read(self, keys: Sequence[Key]) -> StepsTo[list[State]]:
        """Return the state of each key, as this run has first read or last written it. Raises: RequestError."""
        self._require_running()
        unread = [key for key in dict.fromkeys(keys) if key not in self.reads and key not in self.writes]
        try:
            check_count(len(self.reads) + len(unread))
            yield from self.fetch([key for key in unread if key not in self.fetched])
        except errors.RequestError as error:
            self.failed_read = error
            raise
        self._require_running()
        self.reads.update((key, self.fetched[key]) for key in unread)
        return [_written(self.writes[key]) if key in self.writes else self.reads[key] for key in keys]

    def write(self, operation: KeyOperation) -> None:
        """Buffer a put or a delete, which replaces the run's earlier write of the key."""
        self._require_running()
        key = operation.bucket, operation.key
        if operation.ttl_ms == KEEP_TTL and key not in self.reads:
            raise ValueError(f"keep_ttl needs the current value of {describe(key)}: get the key before you put it")
        self.writes[key] = operation

    def operations(self, writes: dict[Key, KeyOperation]) -> list[KeyOperation]:
        """Return the writes, with the condition that every key that was read is unchanged."""
        conditional = dict(writes)
        for key, state in self.reads.items():
            operation = writes.get(key) or KeyOperation(*key, "check")
            conditional[key] = replace(operation, version=version_in(state.context), revision=state.revision)
        return list(conditional.values())

    def fetch(self, keys: list[Key]) -> StepsTo[None]:
        """Add the current states of some keys to `fetched`."""
        if not keys:
            return
        # A get has no ticket. During a reservation, it could wait for another run that waits for this one.
        while self._awaits_ticket:
            yield self._calls.pause(TICKET_POLL_MS)
        busy = set() if self.ticket or self._gets else self._busy_keys.among(keys, self._calls.now_ms())
        if 0 < len(busy) < len(keys):  # The others need not be held during the wait.
            yield from self.fetch([key for key in keys if key not in busy])
            yield from self.fetch([key for key in keys if key in busy])
            return
        states = yield from self._reserve(keys) if self.ticket or busy else self._get(keys)
        self.fetched = dict(zip(keys, states, strict=True)) | self.fetched  # Another task may have read a key first.

    def end(self) -> None:
        """Refuse further reads and writes, and record which keys a run with reservations has found busy."""
        self.has_ended = True
        if self.ticket:
            for key, state in self.reads.items():
                self._busy_keys.record(key, self._reserved_at_ms, is_busy=state.has_waited and key in self.writes)

    def _get(self, keys: list[Key]) -> StepsTo[Sequence[State]]:
        self._gets += 1
        try:
            return (yield from self._calls.get(keys))
        finally:
            self._gets -= 1

    def _reserve(self, keys: list[Key]) -> StepsTo[Sequence[State]]:
        ticket = self.ticket
        self._awaits_ticket = not ticket
        self._reserved_at_ms = self._calls.now_ms()
        try:
            response = yield from self._calls.read_locked(keys, ticket=ticket, reserves=True, skips_queue=bool(ticket))
        finally:
            self._awaits_ticket = False
        self.ticket = response.ticket
        return response.values

    def _require_running(self) -> None:
        if self.has_ended:
            raise RuntimeError("this run of the transaction has ended: use the transaction only inside its function")


class Runs:
    """The runs of one function, until one has a result. Every step can raise RequestError."""

    def __init__(
        self, calls: TransactionCalls, idempotency_key: bytes = b"", retention_ms: int = RETENTION_MS,
        busy_keys: BusyKeys | None = None,
    ) -> None:  # fmt: skip
        self.has_result = False
        self.result: Any = None  # The function's result. After a replay, that of the call that has committed.
        self.is_replay = False
        self._calls = calls
        self._idempotency_key = idempotency_key
        self._retention_ms = retention_ms
        self._busy_keys = busy_keys or BusyKeys()
        self._run = Run(calls, b"", self._busy_keys)
        self._snapshot: Collection[Key] = ()  # The keys that the current run has from one atomic read.

    def begin(self) -> StepsTo[Run]:
        """Return a new run, for which the keys of the previous run have been read."""
        keys = list(self._run.reads)
        self._run = run = Run(self._calls, self._run.ticket, self._busy_keys)
        self._snapshot = () if run.ticket else set(keys)
        if run.ticket:
            yield from run.fetch(keys)
        elif keys:
            run.fetched = dict(zip(keys, (yield from self._calls.read_atomically(keys)), strict=True))
        return run

    def commit(self, result: object) -> StepsTo[None]:
        """End a run whose function has returned. After a conflict, there is no result yet.

        Raises: TypeError or InvalidArgument if the result cannot be stored under the idempotency key.
        """
        run = self._run
        run.end()
        if isinstance(result, Coroutine | Generator | AsyncGenerator):  # Its reads and writes have yet to run.
            raise TypeError(f"the function returned a {type(result).__name__}: finish its work before it returns")
        if not (run.writes or (run.reads and self._idempotency_key)):
            if (yield from self._abort()):
                self._finish(result)
            return
        try:
            memo = _memo_of(result) if self._idempotency_key else b""
        except (TypeError, errors.InvalidArgument) as error:
            if (yield from self.confirm(error)):
                raise
            return
        yield from self._release(used=run.reads.keys() | run.writes.keys())
        response = yield from self._send(run.operations(run.writes), memo=memo)
        if type(response) is TransactionFailed:
            run.ticket = response.ticket
        elif not self._accept_replay(response):
            self._finish(result)

    def confirm(self, error: Exception) -> StepsTo[bool]:
        """End a run whose function has raised an exception. Return True if the caller should receive it."""
        self._run.end()
        if error is self._run.failed_read:  # It does not depend on the values that were read.
            yield from self._release(used=())
            return True
        return (yield from self._abort())

    def _abort(self) -> StepsTo[bool]:
        """End a run without a commit. Return True if it has read one moment, and no earlier call has committed."""
        is_consistent = yield from self._validate()
        yield from self._release(used=self._run.reads)
        if is_consistent and self._idempotency_key:
            return not self._accept_replay((yield from self._send([])))
        return is_consistent

    def _validate(self) -> StepsTo[bool]:
        """Return True if the run's reads are from one moment. This also ends their reservations."""
        run, reads = self._run, self._run.reads
        if run.ticket and reads:
            response = yield from self._calls.send(run.operations({}), skips_queue=True, ticket=run.ticket)
            return type(response) is Transacted
        if len(reads) < 2 or all(key in self._snapshot for key in reads):
            return True
        return all(map(is_unchanged, reads.values(), (yield from self._calls.get(list(reads)))))

    def _release(self, used: Collection[Key]) -> StepsTo[None]:
        """End the reservations that no other request replaces. If that fails, they lapse."""
        unused = [KeyOperation(*key, "check") for key in self._run.fetched if key not in used]
        if unused and self._run.ticket:
            with suppress(errors.RequestError):
                yield from self._calls.send(unused, skips_queue=True, ticket=self._run.ticket)

    def _send(self, operations: list[KeyOperation], memo: bytes = b"") -> StepsTo[object]:
        return self._calls.send(
            operations, skips_queue=True, ticket=self._run.ticket, may_rerun=True, memo=memo,
            idempotency_key=self._idempotency_key, retention_ms=self._retention_ms,
        )  # fmt: skip

    def _accept_replay(self, response: object) -> bool:
        """Finish with the result of an earlier call and return True, if the response reports one."""
        if type(response) is Transacted and response.is_replay:
            self.is_replay = True
            self._finish(decode_value(*msgpack.decode(response.memo)) if response.memo else None)
        return self.is_replay

    def _finish(self, result: object) -> None:
        self.result = result
        self.has_result = True


def _written(operation: KeyOperation) -> State:
    """Return the state that a buffered write will cause. It has no version yet."""
    if operation.operation == "delete":
        return Absent(UNSENT, b"")
    return Found(UNSENT, b"", (SiblingValue(operation.content_type, operation.value, 0),))


def _memo_of(result: object) -> bytes:
    """Encode a function's result, which repetitions of the call return."""
    problem = "the function's result is stored under the idempotency key, so"
    try:
        memo = msgpack.encode(encode_value(result))
    except TypeError:
        raise TypeError(f"{problem} this {type(result).__name__} must be bytes, str or plain data") from None
    if len(memo) > MEMO_BYTES_MAX:
        raise errors.InvalidArgument(f"{problem} it can have {MEMO_BYTES_MAX} bytes, not {len(memo)}: return less")
    return memo
