"""Starts the plans of one connection as the rule in `order.py` permits, and turns their results into replies.

Each batch reads and writes a whole collection, so a long pipeline needs large batches. A light command that fits its
key's streak (`database/streaks.py`) is therefore an *extra* job, which does not count towards the connection's window.
"""

import asyncio
from collections.abc import Callable
from functools import partial

from msgspec import Struct

from zdynamo.gateways.redis.commands import Operation, Plan, keys_of
from zdynamo.gateways.redis.database.context import is_script
from zdynamo.gateways.redis.database.requests import Conditions
from zdynamo.gateways.redis.database.streaks import STREAK_MAX
from zdynamo.gateways.redis.replies import NULL_ARRAY, CommandError, Error, Reply
from zdynamo.gateways.redis.session.buffers import SMALL_BYTES_MAX
from zdynamo.gateways.redis.session.order import SCRIPT_COST, Access, Verdict, decide
from zdynamo.gateways.redis.session.state import Session
from zdynamo.gateways.redis.session.steps import Barrier, Step
from zdynamo.gateways.shared.shedding import Caller

WINDOW = 256  # Unanswered commands. Later ones wait.
EXTRA_JOBS_MAX = STREAK_MAX  # For the whole process. Further light commands count towards their window.


class Job(Struct, eq=False):
    """A request whose reply has not reached the output."""

    offset: int  # The position of the request in the input.
    size: int  # The memory that the job occupies.
    name: bytes = b""  # Empty unless the request was dispatched.
    barrier: Barrier | None = None  # Set while the job waits for earlier ones.
    task: "asyncio.Task[Step] | None" = None
    may_have_written: bool = False
    reply: bytes | None = None
    has_failed: bool = False  # The reply is TRYAGAIN or UNKNOWN.
    is_extra: bool = False


class Work(Access, kw_only=True):
    """The plan of a job."""

    job: Job
    plan: Plan
    conditions: Conditions | None


class Scheduler:
    """The plans of one connection. Invariant: each job that is added gets one call of `finish` or `on_exception`."""

    __slots__ = ("_caller", "_finish", "_on_exception", "_on_progress", "_session", "key", "waiting", "window")

    def __init__(
        self,
        session: Session,
        caller: Caller,
        finish: Callable[[Job, Reply], None],
        on_exception: Callable[[Job, Exception], None],
        on_progress: Callable[[bool], None],
    ) -> None:
        self.waiting: list[Work] = []  # The plans that have not started.
        self.key = b""  # The `Access.key` of the plans in progress.
        self.window = WINDOW  # Plus one for each extra job.
        self._session = session
        self._caller = caller
        self._finish = finish
        self._on_exception = on_exception
        self._on_progress = on_progress

    def add(self, job: Job, planned: Plan, conditions: Conditions | None = None) -> None:
        if planned.operations:
            self.waiting.append(_work_of(job, planned, conditions, self._session.number))
        else:
            self._finish(job, planned.combine([]))

    def start_next(self, oldest: Job, refusal: Error | None) -> bool:
        """Act on the verdict for the first waiting plan, and return False if it must keep waiting.

        `oldest` is the connection's first unanswered job, and `refusal` the reason why the plan may not run.
        """
        waiting = self.waiting
        running = None if waiting[0].job is oldest else self.key
        verdict, count = decide(waiting, running, may_run=not refusal, can_join=self._can_join)
        if verdict is Verdict.WAIT:
            return False
        group = waiting[:count]
        del waiting[:count]
        try:
            if verdict is Verdict.REFUSE:
                self._finish(group[0].job, refusal)
            else:
                self._submit(group)
        except Exception as error:
            for work in group:
                self._on_exception(work.job, error)
        return True

    def _can_join(self, work: Work) -> bool:
        keys = keys_of(work.plan.operations)
        return self._session.gateway.database.can_join_write(self._session.token, self._session.number, keys)

    def _submit(self, group: list[Work]) -> None:
        """Start one plan, or several joined ones."""
        session, first, is_joined = self._session, group[0], len(group) > 1
        operations = [each for work in group for each in work.plan.operations] if is_joined else first.plan.operations
        if not (is_joined or first.conditions) and self._can_be_extra(first.plan):
            self.count_extra(first.job, is_extra=True)
        database = session.gateway.database
        future = database.execute(session.token, session.number, operations, first.conditions, is_joined=is_joined)
        self.key = b"" if is_joined else first.key
        for work in group:
            work.job.may_have_written = work.writes
        count = 1 if self.key else len(operations)
        self._caller.on_started(count)
        future.add_done_callback(partial(self._on_result, group, count))

    def _on_result(self, group: list[Work], count: int, future: "asyncio.Future[list[Reply] | None]") -> None:
        """Answer a group. If one of several commands may be to blame for its failure, run each alone instead."""
        self._caller.on_finished(count)
        error = future.exception()
        is_answered = group[0].job.reply is not None  # By `interrupt`.
        if len(group) > 1 and not is_answered and isinstance(error, CommandError) and error.may_blame_one_command:
            for work in group:
                work.runs_alone = True
                work.job.may_have_written = False
            self.waiting[:0] = group
        elif not is_answered:
            self._answer(group, future)
        self._on_progress(not self._caller.running or group[0].job.size > SMALL_BYTES_MAX)

    def _answer(self, group: list[Work], future: "asyncio.Future[list[Reply] | None]") -> None:
        end = 0
        for work in group:
            start = end
            end += len(work.plan.operations)
            try:
                replies = future.result()
                self._session.gateway.isolation.has_served_command = True
                self._finish(work.job, NULL_ARRAY if replies is None else work.plan.combine(replies[start:end]))
            except Exception as error:
                self._on_exception(work.job, error)

    def _can_be_extra(self, planned: Plan) -> bool:
        if len(planned.operations) != 1 or self._session.gateway.extra_jobs >= EXTRA_JOBS_MAX:
            return False
        (operation,) = planned.operations
        session = self._session
        return operation.is_light and session.gateway.database.can_extend_batch(
            session.token, session.number, operation.key
        )

    def count_extra(self, job: Job, *, is_extra: bool) -> None:
        change = is_extra - job.is_extra
        job.is_extra = is_extra
        self.window += change
        self._session.gateway.extra_jobs += change


def _work_of(job: Job, planned: Plan, conditions: Conditions | None, number: int) -> Work:
    operations = planned.operations
    if len(operations) == 1 and type(first := operations[0]) is Operation and not conditions:  # A shortcut.
        return Work(first.key, first.writes, 1, job.size, job=job, plan=planned, conditions=None)
    keys = keys_of(operations)
    is_on_one_key = len(keys) == 1 and (not conditions or conditions.keys() == {(number, operations[0].key)})
    cost = max(len(keys), sum(SCRIPT_COST if is_script(each) else 1 for each in operations))
    writes = any(each.writes for each in operations)
    key = operations[0].key if is_on_one_key else b""
    return Work(key, writes, cost, job.size, bool(conditions), job=job, plan=planned, conditions=conditions)
