"""Applies operations on several keys atomically, with the transactions and the atomic reads of the client.

Operations that only read need an atomic read. If each key has a native write, one transaction without a read suffices.
Otherwise the operations are the function of a read-modify-write, which reserves its keys after a conflict.

If a script uses a key that it has not declared, that key is read too, and all operations are applied again. Only a run
that had the state of every key counts, and the commit checks those states like any others.
"""

from collections.abc import Callable, Sequence
from itertools import compress
from typing import Any, TypeVar

from msgspec.structs import replace

from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.transactions.calls import Key, TransactionCalls, check_count
from zdynamo.client.api.transactions.calls import State as Read
from zdynamo.client.api.transactions.runs import Run, Runs
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.client.io.connection import ANONYMOUS
from zdynamo.common.system import monotonic
from zdynamo.errors import RequestError
from zdynamo.gateways.redis.commands import JointOperation, Operation, States, keys_of
from zdynamo.gateways.redis.database.buckets import bucket_of
from zdynamo.gateways.redis.database.context import (
    JOB_OPERATIONS_MAX,
    TIMED_OUT,
    TOO_SLOW,
    Context,
    MissingKeys,
    needs_time,
    time_for,
)
from zdynamo.gateways.redis.database.failures import failure_of, read_failure_of
from zdynamo.gateways.redis.database.keyspace import Keyspace
from zdynamo.gateways.redis.database.native import native_write
from zdynamo.gateways.redis.database.requests import Conditions, Target
from zdynamo.gateways.redis.replies import Refusal, Reply, Unavailable
from zdynamo.protocol.client import ANY_VERSION, Mutate, Mutated, Transacted
from zdynamo.protocol.transactions import TRANSACTION_KEYS_MAX, TRANSACTION_LEVEL, KeyOperation

T = TypeVar("T")

# Nodes remember a deletion for a minute (`NodeLimits.receipt_ms`). For this long, an absent key that looks unchanged
# cannot have been created and deleted.
ABSENCE_MS = 50_000
GET_KEYS_MAX = 256  # Further keys are read afterwards, so that the size of the values can be checked in between.
READ_BYTES_MAX = 128 * 2**20  # A command whose keys have larger values is refused.
PROCESS_READ_BYTES_MAX = 256 * 2**20  # While the commands in progress have read this much, large reads fail.
SMALL_READ_BYTES_MAX = 128 * 2**10
DISCOVERIES_MAX = 100  # Operations are refused if their scripts find further keys in this many successive runs.
ENDLESS = "ERR the script wrote nothing, because each run of it has used further keys: declare them in KEYS"
NOT_FINALIZED = (
    "CROSSSLOT a write that involves several keys needs feature level 7: upgrade all nodes to 0.14, "
    "and run zdynamo upgrade finalize"
)
CHANGING = "TRYAGAIN the keys kept changing while they were read: read fewer keys at a time"
NO_MEMORY = "TRYAGAIN too many large reads are in progress: try again later"


class Transaction(TransactionCalls):
    """One execution of some operations. Its methods raise CommandError."""

    def __init__(
        self, context: Context, target: Target, operations: Sequence[Operation], conditions: Conditions, due_ms: int
    ) -> None:
        """Prepare operations on keys in the bucket of `target`, with its token. `due_ms` is a monotonic time."""
        super().__init__(
            target.bucket,
            deadline_ms=due_ms - monotonic.now_ms(),
            now_ms=monotonic.now_ms,
            known_topology=lambda: context.client.topology_known,
            token=target.token or ANONYMOUS,
        )
        self._context = context
        self._operations = list(operations)
        self._due_ms = due_ms
        self._target_token = target.token  # Unlike `_token`, it may be empty.
        self._conditions = {(bucket_of(number), key): each for (number, key), each in conditions.items()}
        self._list_keys()
        self._has_held = False
        self._read_bytes = 0  # Of the largest pass over the keys.

    async def run(self, *, is_joined: bool) -> Sequence[Reply] | None:
        """Return one reply per operation, or None if a key does not meet its condition."""
        context, writes = self._context, any(operation.writes for operation in self._operations)
        try:
            if writes and not context.can_transact:  # The upgrade may just have been finalized.
                topology = await Keyspace(context.client, self._token, context.timeout_ms).describe([self._bucket])
                if topology.level.active < TRANSACTION_LEVEL:
                    raise Refusal(NOT_FINALIZED)
            if any(map(needs_time, self._operations)):
                await context.clock.confirm(self._due_ms - monotonic.now_ms())
            if writes:
                check_count(len(self._keys))
                return await self._write_natively() or await self._read_and_write()
            return await self._read_and_apply(lambda keys: self._read(keys, 0 if is_joined else self._due_ms))
        except RequestError as error:  # Only `_commit` can have written.
            raise read_failure_of(error, self._bucket) from None
        finally:
            context.read_bytes -= self._read_bytes

    async def _write_natively(self) -> list[Reply] | None:
        """Commit without a read. Return None, without having written, unless each key has a suitable native write."""
        if self._conditions or any(type(operation) is not Operation for operation in self._operations):
            return None
        by_key: dict[bytes, list[Operation]] = {key: [] for key in self._targets}
        for operation in self._operations:
            by_key[operation.key].append(operation)
        natives, now_ms = {}, self._context.clock.now_ms()
        for key, operations in by_key.items():
            native = len(operations) <= JOB_OPERATIONS_MAX and native_write(self._targets[key], operations, now_ms)
            if not native or native.request.version != ANY_VERSION:
                return None
            natives[key] = native
        response = await self._commit(self.send([_as_operation(native.request) for native in natives.values()]))
        if not isinstance(response, Transacted):  # A value has the wrong type.
            return None
        replies = {
            key: iter(native.replies(Mutated(UNSENT, *result)))
            for (key, native), result in zip(natives.items(), response.results, strict=True)
        }
        return [next(replies[operation.key]) for operation in self._operations]

    async def _read_and_write(self) -> Sequence[Reply] | None:
        runs, replies = Runs(self, busy_keys=self._context.busy_keys), None
        while not runs.has_result:
            run = await self._context.client.run_steps(runs.begin())
            replies = await self._read_and_apply(run.read, run)
            await self._commit(runs.commit(None))
            self._context.metrics.conflicts += not runs.has_result
        return replies

    async def _read_and_apply(
        self, read: Callable[[list[Key]], StepsTo[list[Read]]], run: Run | None = None
    ) -> Sequence[Reply] | None:
        """Read the keys and call `_apply`, until no script uses a further key."""
        give_up_ms = (monotonic.now_ms() + self._due_ms) // 2  # The commands that wait behind these need time too.
        for discoveries in range(DISCOVERIES_MAX):
            if discoveries and monotonic.now_ms() > give_up_ms:
                raise Unavailable(TOO_SLOW)
            reads = await self._context.client.run_steps(read(self._keys))
            if discoveries:  # A run reads only the new keys.
                self._count_bytes(sum(self._sizes.values()))
            try:
                return await self._apply(reads, run)
            except MissingKeys as missing:
                self._add_keys(missing.keys)
        raise Refusal(ENDLESS)

    def _add_keys(self, keys_by_operation: Sequence[Sequence[bytes]]) -> None:
        for position, keys in enumerate(keys_by_operation):
            if isinstance(operation := self._operations[position], JointOperation):
                self._operations[position] = replace(operation, keys=[*operation.keys, *keys])
        self._list_keys()

    def _list_keys(self) -> None:
        self._targets = {key: Target(self._target_token, self._bucket, key) for key in keys_of(self._operations)}
        self._keys = list(dict.fromkeys([*((self._bucket, key) for key in self._targets), *self._conditions]))

    async def _apply(self, reads: list[Read], run: Run | None = None) -> Sequence[Reply] | None:
        """Apply the operations to the reads of all keys, unless a condition fails. `run` receives the writes."""
        context, read_of = self._context, dict(zip(self._keys, reads, strict=True))
        if any(self._target(key).condition_in(read_of[key]) != each for key, each in self._conditions.items()):
            return None
        before: States = {
            key: context.cache.state_in(target, read_of[self._bucket, key]) for key, target in self._targets.items()
        }
        now_ms = min(time_for(read, context.clock) for read in reads)
        after, replies = await context.run_until(self._due_ms, before, self._operations, now_ms)
        for key, target in self._targets.items():
            if run and after[key] is not before[key]:
                condition = target.condition_in(read_of[self._bucket, key])
                run.write(_as_operation(target.write(after[key], *condition, before[key])))
        return replies

    async def _commit(self, steps: StepsTo[T]) -> T:
        if self._context.is_too_late_to_write(self._due_ms):
            raise Unavailable(TIMED_OUT)
        try:
            return await self._context.client.run_steps(steps)
        except RequestError as error:
            raise failure_of(error, self._bucket) from None

    def _read(self, keys: list[Key], retry_until_ms: int) -> StepsTo[list[Read]]:
        """Read keys at one moment, also if a node cannot hold them because of their number or the feature level.

        Such keys are read until two passes match. The *hot* keys, which have changed, are read between the two passes
        of the others, which leaves them less time to change. A node may be able to hold these.
        """
        if len(keys) < 2:
            return (yield from self.get(keys))
        if len(keys) <= TRANSACTION_KEYS_MAX and self._context.can_transact:
            return (yield from self._read_or_hold(keys))
        hot: set[Key] = set()
        while True:
            began_ms, cold = monotonic.now_ms(), [key for key in keys if key not in hot]
            earlier = yield from self.get(cold)
            reads = dict(zip(hot, (yield from self._read(list(hot), retry_until_ms)), strict=True))
            later = yield from self.get(cold)
            changed = set(compress(cold, map(_has_changed, earlier, later)))
            if not changed and monotonic.now_ms() - began_ms < ABSENCE_MS:
                reads.update(zip(cold, later, strict=True))
                return [reads[key] for key in keys]
            if self._context.is_too_late_to_write(retry_until_ms):
                raise Unavailable(CHANGING, is_refusal=True)
            hot = hot | changed if 2 * len(hot | changed) <= len(keys) else set()

    def _read_or_hold(self, keys: list[Key]) -> StepsTo[list[Read]]:
        """Make an atomic read, but omit its passes if they have just failed for these keys."""
        changing = self._context.changing_keys
        if len(changing.among(keys, self.now_ms())) == len(keys):
            return list((yield from self.read_locked(keys, skips_queue=False)).values)
        reads = yield from self.read_atomically(keys)
        for key in keys if self._has_held else ():
            changing.record(key, self.now_ms(), is_busy=True)
        return reads

    def read_locked(self, keys: Sequence[Key], **fields: Any) -> StepsTo[Transacted]:
        self._has_held = True
        return super().read_locked(keys, **fields)

    def get(self, keys: Sequence[Key]) -> StepsTo[list[Read]]:
        """Get each key once, at any feature level, and within the limits on memory."""
        context, size = self._context, 0
        reads: list[Read] = []
        for start in range(0, len(keys), GET_KEYS_MAX):
            part = keys[start : start + GET_KEYS_MAX]
            targets = list(map(self._target, part))
            deadline_ms = context.timeout_ms if len(self._keys) > TRANSACTION_KEYS_MAX else self._left_ms()
            outcomes = yield Batch([target.read() for target in targets], read=raw_outcome, deadline_ms=deadline_ms)
            for key, target, outcome in zip(part, targets, outcomes, strict=True):
                self._sizes[key] = len(outcome.siblings[0].value) if target.version_in(outcome) else 0
                size += self._sizes[key]
            reads += outcomes
            self._count_bytes(size)
        return reads

    def _count_bytes(self, size: int) -> None:
        self._context.read_bytes += max(0, size - self._read_bytes)
        self._read_bytes = max(size, self._read_bytes)
        if size > READ_BYTES_MAX:
            raise Refusal(f"ERR the values of the keys have over {READ_BYTES_MAX} bytes: use fewer keys at a time")
        if size > SMALL_READ_BYTES_MAX and self._context.read_bytes > PROCESS_READ_BYTES_MAX:
            raise Unavailable(NO_MEMORY, is_refusal=True)

    def _target(self, key: Key) -> Target:
        return Target(self._token, *key)


def _has_changed(earlier: Read, later: Read) -> bool:
    return earlier.context != later.context or earlier.revision != later.revision


def _as_operation(write: Mutate) -> KeyOperation:
    """Return a write without its condition, as an operation of a transaction."""
    assert write.operation != "touch" and write.operation != "bounded_increment"
    return KeyOperation(
        write.bucket, write.key, write.operation, value=write.value, content_type=write.content_type, by=write.by,
        ttl_ms=write.ttl_ms, expires_ms=write.expires_ms, is_lock=write.is_lock,
    )  # fmt: skip
