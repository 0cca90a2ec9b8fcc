"""The entry point for commands that access data."""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

from zdynamo.client.io.completions import complete
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import Arguments, Operation, keys_of
from zdynamo.gateways.redis.database.batches import apply_in_turns
from zdynamo.gateways.redis.database.buckets import BUCKETS, bucket_of
from zdynamo.gateways.redis.database.cache import CollectionCache
from zdynamo.gateways.redis.database.clock import ClusterClock
from zdynamo.gateways.redis.database.context import JOB_OPERATIONS_MAX, Context, RunBatch, is_script
from zdynamo.gateways.redis.database.failures import check_write_right
from zdynamo.gateways.redis.database.hot_keys import HotKeys
from zdynamo.gateways.redis.database.key_queue import Job, KeyQueue
from zdynamo.gateways.redis.database.keyspace import Keyspace
from zdynamo.gateways.redis.database.requests import Condition, Conditions, KeySet, Target
from zdynamo.gateways.redis.database.scan import Positions, Scan
from zdynamo.gateways.redis.database.single import OnResult, Single
from zdynamo.gateways.redis.database.streaks import Streaks
from zdynamo.gateways.redis.replies import CommandError, Reply, Unavailable
from zdynamo.gateways.shared.redis_metrics import Metrics

QUEUED_MAX = 20_000  # Jobs that wait for one key. Further jobs fail with TRYAGAIN.
QUEUE_FULL = f"TRYAGAIN {QUEUED_MAX} commands are waiting for this key: send fewer concurrent commands"


class Database:
    """The 16 databases of a cluster. Use an instance from one event loop.

    `token` is the caller's token, or empty if the caller has none, and `number` selects a database. Failures are
    reported as `CommandError`.
    """

    def __init__(
        self,
        client: LoopClient,
        clock: ClusterClock,
        *,
        timeout_ms: int,
        metrics: Metrics,
        run_batch: RunBatch = apply_in_turns,
    ) -> None:
        """Create the databases. `run_batch` applies the batches that contain scripts or long jobs."""
        self._context = Context(
            client, timeout_ms, metrics, run_batch, clock, HotKeys(), Streaks(timeout_ms), CollectionCache()
        )
        self._scan_positions = Positions()

    def execute(
        self,
        token: bytes,
        number: int,
        operations: Sequence[Operation],
        conditions: Conditions | None = None,
        *,
        is_joined: bool = False,
    ) -> "asyncio.Future[list[Reply] | None]":
        """Apply operations atomically, after those that this token has already submitted for exactly the same keys.

        The future completes within the timeout, except for a read of more keys than a transaction can have. Its result
        is one reply per operation, or None if a key does not meet its condition. Cancelling it does not withdraw the
        operations. Pass `is_joined` if the operations can also run separately.
        """
        context, key = self._context, operations[0].key
        job = Job(operations, None, asyncio.get_running_loop().create_future(), monotonic.now_ms() + context.timeout_ms)
        for operation in operations:
            job.writes |= operation.writes
            if type(operation) is not Operation:
                job.scripts += is_script(operation)
                job.is_slow = True
        keys = keys_of(operations) if job.is_slow or len(operations) > 1 else (key,)
        job.is_slow |= len(operations) > JOB_OPERATIONS_MAX
        job.conditions = conditions or job.conditions
        if len(keys) == 1 and (not conditions or conditions.keys() == {(number, key)}):
            target = Target(token, bucket_of(number), key)
            job.condition = conditions[number, key] if conditions else None
        else:
            target = KeySet(token, bucket_of(number), b"", frozenset(keys))
            job.is_isolated = bool(conditions)
            job.is_joined = is_joined
        try:
            if job.writes:
                check_write_right(context.client, token, target.bucket)
        except CommandError as failure:
            job.finish(failure)
            return job.future
        queue = context.queues.get(target)
        if queue is None:
            is_idle = target not in context.queues
            queue = context.queues[target] = KeyQueue(context, target, job)
            if is_idle:  # Otherwise the single command in progress resumes the queue.
                queue.resume()
        elif len(queue.jobs) < QUEUED_MAX:
            queue.jobs.append(job)
        else:
            job.finish(Unavailable(QUEUE_FULL))
        return job.future

    def try_single(self, token: bytes, number: int, operation: Operation, on_result: OnResult) -> bool:
        """Start one operation at a lower cost than `execute`, or return False if only `execute` can apply it."""
        return Single(self._context, Target(token, BUCKETS[number], operation.key), operation, on_result).start()

    def can_extend_batch(self, token: bytes, number: int, key: bytes) -> bool:
        """Return True if the key is busy, and its streak allows another light command in its next batch."""
        target = Target(token, BUCKETS[number], key)
        queue = self._context.queues.get(target)
        return queue is not None and len(queue.jobs) < self._context.streaks.length(target, monotonic.now_ms())

    def can_join_write(self, token: bytes, number: int, keys: Iterable[bytes]) -> bool:
        """Return True if a transaction is possible, and would not have to compete with this process for a key."""
        context = self._context
        return context.can_transact and not any(
            key in context.writing or Target(token, BUCKETS[number], key) in context.queues for key in keys
        )

    def condition(self, token: bytes, number: int, key: bytes) -> "asyncio.Future[Condition]":
        """Read a key without waiting for queued operations, and return the condition that it is unchanged."""
        target = Target(token, bucket_of(number), key)
        future: asyncio.Future[Condition] = asyncio.get_running_loop().create_future()
        on_read = partial(complete, future, target.condition_in)
        self._context.client.send(target.read(), self._context.timeout_ms, on_read)
        return future

    async def keyspace(self, token: bytes, number: int, arguments: Arguments) -> Reply:
        """Run SCAN, KEYS, DBSIZE, FLUSHDB or FLUSHALL. The timeout applies to each page of keys."""
        keyspace = Keyspace(self._context.client, token, self._context.timeout_ms)
        if arguments[0].lower() == b"scan":
            return await Scan(keyspace, self._scan_positions, bucket_of(number), arguments).run()
        return await keyspace.run(number, arguments)
