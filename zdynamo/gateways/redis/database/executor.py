"""The entry point for commands that access data."""

import asyncio
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.completions import complete
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import DELETED, Arguments, Entry, Operation
from zdynamo.gateways.redis.database.batches import apply_in_turns
from zdynamo.gateways.redis.database.buckets import BUCKETS, bucket_of
from zdynamo.gateways.redis.database.cache import CollectionCache
from zdynamo.gateways.redis.database.clock import ClusterClock
from zdynamo.gateways.redis.database.failures import check_write_right, error_in, read_failure_of
from zdynamo.gateways.redis.database.hot_keys import HotKeys
from zdynamo.gateways.redis.database.key_queue import JOB_OPERATIONS_MAX, Context, Job, KeyQueue, RunBatch
from zdynamo.gateways.redis.database.keyspace import Keyspace
from zdynamo.gateways.redis.database.requests import Condition, Target
from zdynamo.gateways.redis.database.scan import Positions, Scan
from zdynamo.gateways.redis.database.shared_reads import SharedReads
from zdynamo.gateways.redis.database.single import OnResult, Single
from zdynamo.gateways.redis.database.streaks import Streaks
from zdynamo.gateways.redis.replies import CommandError, Reply
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.protocol.client import ConditionFailed, Mutated

QUEUED_MAX = 20_000  # Jobs that wait for one key. Further jobs fail with TRYAGAIN.
QUEUE_FULL = f"TRYAGAIN {QUEUED_MAX} commands are waiting for this key: send fewer concurrent commands"
TRIAL_FAILED = "TRYAGAIN too few owners of the target confirmed a trial write: check zdynamo status and free disk space"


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
            client, timeout_ms, metrics, run_batch, clock, HotKeys(), Streaks(timeout_ms), CollectionCache(), {}
        )
        self._scan_positions = Positions()

    def execute(
        self, token: bytes, number: int, operations: Sequence[Operation], *, condition: Condition | None = None
    ) -> "asyncio.Future[list[Reply] | None]":
        """Apply operations on one key atomically, after those that this token has already submitted for the key.

        The future completes within the timeout. Its result is one reply per operation, or None if the key does not
        meet the `condition`. Cancelling it does not withdraw the operations.
        """
        context, now_ms = self._context, monotonic.now_ms()
        job = Job(operations, condition, asyncio.get_running_loop().create_future(), now_ms + context.timeout_ms)
        for operation in operations:
            is_script = type(operation) is not Operation
            job.writes |= operation.writes or is_script
            job.scripts += is_script
        job.is_slow = job.scripts > 0 or len(operations) > JOB_OPERATIONS_MAX
        target = Target(token, bucket_of(number), operations[0].key)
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
            job.finish(CommandError(QUEUE_FULL))
        return job.future

    def try_single(self, token: bytes, number: int, operation: Operation, on_result: OnResult) -> bool:
        """Start one operation at a lower cost than `execute`, or return False if only `execute` can apply it."""
        return Single(self._context, Target(token, BUCKETS[number], operation.key), operation, on_result).start()

    def can_extend_batch(self, token: bytes, number: int, key: bytes) -> bool:
        """Return True if the key is busy, and its streak allows another light command in its next batch."""
        target = Target(token, BUCKETS[number], key)
        queue = self._context.queues.get(target)
        return queue is not None and len(queue.jobs) < self._context.streaks.length(target, monotonic.now_ms())

    def condition(self, token: bytes, number: int, key: bytes) -> "asyncio.Future[Condition]":
        """Read a key without waiting for queued operations, and return the condition that it is unchanged."""
        target = Target(token, bucket_of(number), key)
        future: asyncio.Future[Condition] = asyncio.get_running_loop().create_future()
        on_read = partial(complete, future, target.condition_in)
        self._context.client.send(target.read(), self._context.timeout_ms, on_read)
        return future

    def shared_reads(self, token: bytes, number: int) -> SharedReads:
        """Return a reader for the keys of one command."""
        return SharedReads(self._context, token, bucket_of(number))

    async def check_writable(self, token: bytes, number: int, key: bytes, entry: Entry) -> None:
        """Raise the CommandError that storing the entry would cause now, such as a full disk, without changing the key.

        The trial write applies only if the key is absent, and has already expired, so no read ever returns it.
        """
        trial = Target(token, bucket_of(number), key).write(replace(entry, expires_ms=DELETED.expires_ms, ttl_ms=0), 0)
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._context.client.send(
            trial, self._context.timeout_ms, partial(complete, future, partial(_check_trial, trial.bucket))
        )
        await future

    async def keyspace(self, token: bytes, number: int, arguments: Arguments) -> Reply:
        """Run SCAN, KEYS, DBSIZE, FLUSHDB or FLUSHALL. The timeout applies to each page of keys."""
        keyspace = Keyspace(self._context.client, token, self._context.timeout_ms)
        if arguments[0].lower() == b"scan":
            return await Scan(keyspace, self._scan_positions, bucket_of(number), arguments).run()
        return await keyspace.run(number, arguments)


def _check_trial(bucket: str, outcome: Outcome) -> None:
    if not isinstance(outcome, Mutated | ConditionFailed):
        error = error_in(outcome)
        raise CommandError(TRIAL_FAILED) if error.may_be_applied else read_failure_of(error, bucket)
