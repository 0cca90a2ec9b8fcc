"""The queue of one key or `KeySet`, which executes its jobs in order and in batches.

An *attempt* takes a batch from the queue, reads the key, applies the operations and stores the result with a
compare-and-set. The batch takes effect at that write, or at the read if nothing was written. Both are sent after the
batch is complete, so every job takes effect between its arrival and its reply.

The batch of a `KeySet` is a transaction instead (`transactions.py`), and so is one whose scripts use further keys.

A job that may write returns to the queue only if its write has certainly not been applied.
"""

import asyncio
import random
import time
from collections import deque
from collections.abc import Awaitable, Generator, Sequence
from typing import Any

from msgspec import Struct

from zdynamo.client.engine.outcomes import Outcome
from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import Operation, Workspace, keys_of
from zdynamo.gateways.redis.database.context import TIMED_OUT, WRITE_RESERVE, Context, MissingKeys, needs_time, time_for
from zdynamo.gateways.redis.database.failures import error_in, failure_of, is_invalid, report_bug, unknown
from zdynamo.gateways.redis.database.native import native_write
from zdynamo.gateways.redis.database.requests import Condition, Conditions, KeySet, Target
from zdynamo.gateways.redis.database.transactions import Transaction
from zdynamo.gateways.redis.replies import CommandError, Reply, Unavailable
from zdynamo.protocol.client import ConditionFailed, Get, Mutate, Mutated, WrongType
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX

BATCH_OPERATIONS_MAX = 256  # Further jobs wait for the next batch, except in a streak. A job is never divided.
BATCH_SCRIPTS_MAX = 32  # Scripts are slow, and a slow batch is likely to have a conflict.
BATCH_WORK_BYTES_MAX = 4 * 2**20  # A batch ends after this much `Workspace.work_bytes`, which blocks the event loop.
BACKOFF_MS_MAX = 100

# Yields a request, a delay in milliseconds or an awaitable. Receives the outcome, None or the finished task.
Steps = Generator[Get | Mutate | float | Awaitable[Any], Any, None]


class Job(Struct, eq=False):
    """Operations that take effect atomically: one command, a MULTI block, or joined commands of a pipeline."""

    operations: Sequence[Operation]
    condition: Condition | None  # If set, the job runs only if the key is unchanged.
    future: "asyncio.Future[list[Reply] | None]"
    due_ms: int
    conditions: Conditions = {}  # The same, for a transaction.
    is_joined: bool = False  # The caller can run the operations separately, so the job need not persist.
    writes: bool = False
    scripts: int = 0  # The number of operations that are scripts.
    is_slow: bool = False  # The job has a script, a joint command or many operations, so `RunBatch` must apply it.
    is_isolated: bool = False  # The job runs alone, because it has `conditions` or has shared a refused write.
    is_finished: bool = False  # Unlike `future.done()`, this ignores cancellation.

    def finish(self, result: list[Reply] | CommandError | None) -> None:
        self.is_finished = True
        if self.future.done():
            return
        if isinstance(result, CommandError):
            self.future.set_exception(result)
        else:
            self.future.set_result(result)


class KeyQueue:
    """Serves one key until its queue is empty.

    Jobs are ordered by deadline, and each step ends by the deadline of the first, so waiting jobs need no timers. The
    steps form a generator, which costs less than a task.
    """

    __slots__ = ("_batch", "_conflicts", "_context", "_has_sent", "_latency_ms", "_steps", "_target", "_task", "jobs")

    def __init__(self, context: Context, target: Target, job: Job) -> None:
        self._context = context
        self._target = target
        self.jobs = deque((job,))
        self._batch: list[Job] = []  # The jobs of the current attempt.
        self._has_sent = False  # Only the first request of an attempt waits for the client's window.
        self._conflicts = 0  # Since the last successful write.
        self._latency_ms = 0.0  # Of the last write.
        self._steps = self._serve()
        self._task: asyncio.Future[Any] | None = None  # The event loop keeps only a weak reference.

    def resume(self, result: object = None) -> None:
        """Pass the result of the previous step to the generator, and start the next step."""
        try:
            step = self._steps.send(result)
        except Exception as error:
            del self._context.queues[self._target]
            if not isinstance(error, StopIteration):
                self._abort(error)
            return
        left_ms = self._batch[0].due_ms - monotonic.now_ms()
        if isinstance(step, Get | Mutate):
            self._context.client.send(step, left_ms, self.resume, skips_queue=self._has_sent)
            self._has_sent = True
        elif isinstance(step, int | float):
            asyncio.get_running_loop().call_later(min(step, left_ms) / 1000, self.resume)
        else:
            self._task = asyncio.ensure_future(step)
            self._task.add_done_callback(self.resume)

    def _abort(self, error: Exception) -> None:
        """Fail all jobs after an internal error, so that no client waits forever."""
        failure = report_bug(error)
        for job in (*self._batch, *self.jobs):
            job.finish(failure)

    def _serve(self) -> Steps:
        while self._take_batch():
            self._has_sent = False
            try:
                yield from self._transact(self._batch) if type(self._target) is KeySet else self._attempt()
            except CommandError as failure:
                for job in self._batch:
                    job.finish(failure)
            self.jobs.extendleft([job for job in reversed(self._batch) if not job.is_finished])

    def _take_batch(self) -> bool:
        """Move jobs from the queue to a new batch, and fail those that are overdue. Return False if none is left."""
        jobs, now_ms = self.jobs, monotonic.now_ms()
        batch = self._batch = []
        operations = scripts = 0
        light_jobs_left = self._context.streaks.length(self._target, now_ms) if len(jobs) > 1 else 0
        while jobs and operations < BATCH_OPERATIONS_MAX and scripts < BATCH_SCRIPTS_MAX:
            job = jobs[0]
            if self._is_overdue(job, now_ms):
                jobs.popleft().finish(Unavailable(TIMED_OUT))
                continue
            if batch and (batch[0].is_isolated or job.is_isolated):
                break
            # A batch has the deadline of its first job, which must not cost another job more than half of its time.
            if batch and job.due_ms - now_ms > 2 * (batch[0].due_ms - now_ms):
                break
            batch.append(jobs.popleft())
            if light_jobs_left and len(job.operations) == 1 and job.operations[0].is_light:
                light_jobs_left -= 1
            else:
                operations += len(job.operations)
            scripts += job.scripts
        return bool(batch)

    def _is_overdue(self, job: Job, now_ms: int) -> bool:
        return job.due_ms - now_ms <= job.writes * WRITE_RESERVE * self._context.timeout_ms

    def _attempt(self) -> Steps:
        """Try to execute the batch. Jobs that remain unfinished return to the queue."""
        context, batch = self._context, self._batch
        writes = any([job.writes for job in batch])  # noqa: C419 - faster
        may_pause = writes and not self._conflicts
        if may_pause and (delay_ms := context.hot_keys.delay_ms(self._hash(), context.clock.now_ms())):
            context.clock.measure()  # The quiet windows of all gateways must coincide.
            yield delay_ms
            return
        is_plain = writes and all([job.condition is None and not job.is_slow for job in batch])  # noqa: C419 - faster
        read = None
        if timed := [job for job in batch if any(map(needs_time, job.operations))]:
            task = asyncio.create_task(context.clock.confirm(batch[0].due_ms - monotonic.now_ms()))
            if not is_plain:  # The batch needs a read, which can share the clock's round trip.
                read = yield self._target.read()
            yield task
            if isinstance(failure := task.exception(), CommandError):
                return _fail(timed, failure)
        if is_plain and (native := native_write(self._target, _operations_of(batch), context.clock.now_ms())):
            outcome = yield from self._write(native.request)
            if isinstance(outcome, Mutated | ConditionFailed):
                return _finish(batch, native.replies(outcome))
            if not isinstance(outcome, WrongType):
                return _fail_writes(batch, outcome, self._target.bucket)
        yield from self._apply_to((yield self._target.read()) if read is None else read)

    def _apply_to(self, outcome: Any) -> Steps:
        """Apply the batch to the state that a read found, and store the result."""
        current, state = self._target.condition_in(outcome), self._context.cache.state_in(self._target, outcome)
        now_ms = time_for(outcome, self._context.clock)
        workspace = Workspace(state, now_ms)
        jobs = _finish_reads(self._batch, workspace, current)
        if not jobs:
            return self._extend_streak()
        if slow_batch := _select_slow_batch(jobs, value_bytes=len(outcome.siblings[0].value) if state else 0):
            jobs = slow_batch
            key = self._target.key
            task = yield self._context.run_until(self._batch[0].due_ms, {key: state}, _operations_of(jobs), now_ms)
            try:
                states, replies = _result_of(task)
            except MissingKeys:
                return (yield from self._transact(jobs))
            except CommandError as failure:
                return _fail([job for job in jobs if job.is_slow], failure)
            after = states[key]
        else:
            jobs, replies = _apply_quick_jobs(jobs, workspace)
            after = workspace.result()
        if after is not state:
            if self._is_overdue(jobs[0], monotonic.now_ms()):  # The job fails when it returns to the queue.
                return
            request = self._target.write(after, *current, state)
            outcome = yield from self._write(request)
            if isinstance(outcome, ConditionFailed):
                # Without a reservation, the batch would lose to every transaction that is already waiting for the key.
                can_reserve = jobs[0].condition is None and len(request.value) < TRANSACTION_BYTES_MAX // 2
                return (yield from self._transact(jobs) if outcome.has_waited and can_reserve else self._back_off())
            if not isinstance(outcome, Mutated):
                return _fail_writes(jobs, outcome, self._target.bucket)
            self._context.cache.add(self._target, request, after)
        self._conflicts = 0
        _finish(jobs, replies)
        return self._extend_streak()

    def _transact(self, jobs: list[Job]) -> Steps:
        """Execute jobs as one transaction. If one of several may be to blame for a refusal, run each alone instead."""
        context, first, operations = self._context, jobs[0], _operations_of(jobs)
        written = keys_of([each for each in operations if each.writes]).keys()
        transaction = Transaction(context, self._target, operations, first.conditions, first.due_ms)
        context.writing.update(written)
        task = yield transaction.run(is_joined=first.is_joined)
        context.writing.difference_update(written)
        try:
            replies = _result_of(task)
        except CommandError as failure:
            for job in jobs:
                if len(jobs) > 1 and failure.may_blame_one_command:
                    job.is_isolated = True
                elif job.writes or not written:
                    job.finish(failure)
            return None
        return first.finish(None) if replies is None else _finish(jobs, replies)

    def _extend_streak(self) -> None:
        if len(self._batch) > 1:
            finished = sum(job.is_finished for job in self._batch)
            self._context.streaks.extend(self._target, finished, monotonic.now_ms())

    def _write(self, request: Mutate) -> Generator[Mutate, Outcome, Outcome]:
        sent_at_s = time.perf_counter()
        outcome = yield request
        self._latency_ms = (time.perf_counter() - sent_at_s) * 1000
        if isinstance(outcome, Mutated):
            self._conflicts = 0
            self._context.hot_keys.record(self._hash(), self._latency_ms, self._context.clock.now_ms())
        return outcome

    def _back_off(self) -> Steps:
        """Pause after a conflict. An immediate retry would stay one step behind the winner, and lose every time.

        The pause does not grow, because a batch that has waited longer must not be at a disadvantage.
        """
        self._context.metrics.conflicts += 1
        self._context.streaks.end(self._target)
        self._conflicts += 1
        yield random.random() * min(self._latency_ms, BACKOFF_MS_MAX)

    def _hash(self) -> int:
        return hash((self._target.bucket, self._target.key))


def _operations_of(jobs: list[Job]) -> list[Operation]:
    return [operation for job in jobs for operation in job.operations]


def _result_of(task: "asyncio.Future[Any]") -> Any:
    """Return the result of a step. Raises: CommandError, also if the end of the event loop has cancelled it."""
    if task.cancelled():
        raise unknown("the gateway is shutting down")
    return task.result()


def _select_slow_batch(jobs: list[Job], value_bytes: int) -> list[Job]:
    """Return the leading jobs for `RunBatch`, or none if they are all quick.

    `RunBatch` cannot stop at the work limit, so each job counts as one pass over the value.
    """
    leading = jobs[: 1 + BATCH_WORK_BYTES_MAX // max(value_bytes, 1)]
    return leading if any(job.is_slow for job in leading) else []


def _apply_quick_jobs(jobs: list[Job], workspace: Workspace) -> tuple[list[Job], list[Reply]]:
    """Apply the leading quick jobs until the work limit is reached. Return those jobs and their replies."""
    replies: list[Reply] = []
    for position, job in enumerate(jobs):
        if job.is_slow or workspace.work_bytes >= BATCH_WORK_BYTES_MAX:
            return jobs[:position], replies
        replies += map(workspace.apply, job.operations)
    return jobs, replies


def _finish_reads(batch: list[Job], workspace: Workspace, current: Condition) -> list[Job]:
    """Finish the leading quick jobs that need no write. Return the following jobs that can share one write."""
    jobs: list[Job] = []
    for job in batch:
        if workspace.work_bytes >= BATCH_WORK_BYTES_MAX:
            break
        if jobs and job.condition is not None:  # Its condition depends on whether the earlier jobs write.
            break
        if job.condition not in (None, current):
            job.finish(None)
        elif jobs or job.writes or job.is_slow:
            jobs.append(job)
        else:
            job.finish(list(map(workspace.apply, job.operations)))
    return jobs


def _finish(jobs: list[Job], replies: Sequence[Reply]) -> None:
    start = 0
    for job in jobs:
        end = start + len(job.operations)
        job.finish(list(replies[start:end]))
        start = end


def _fail(jobs: list[Job], failure: CommandError) -> None:
    for job in jobs:
        job.finish(failure)


def _fail_writes(jobs: list[Job], outcome: Outcome, bucket: str) -> None:
    """Fail the jobs that a failed write was to store. If one of several may be to blame, run each alone instead."""
    error = error_in(outcome)
    for job in jobs:
        if is_invalid(error) and len(jobs) > 1:
            job.is_isolated = True
        elif job.writes:
            job.finish(failure_of(error, bucket))
