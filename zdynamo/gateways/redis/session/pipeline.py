"""The execution of one client's commands, from received bytes to reply bytes, without sockets.

Replies keep the order of the requests. Commands take effect in that order too, as `scheduler.py` starts them.
"""

import asyncio
import math
import traceback
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from zdynamo.common.system.monotonic import now_ms
from zdynamo.gateways.redis.commands import COMMANDS, Arguments, Operation, Plan, plan
from zdynamo.gateways.redis.database.failures import OVERLOADED
from zdynamo.gateways.redis.replies import (
    CommandError,
    Error,
    Pushes,
    Refusal,
    Reply,
    Unanswerable,
    Unavailable,
    as_unknown,
)
from zdynamo.gateways.redis.resp import (
    ARGUMENT_OVERHEAD_BYTES,
    REPLY_BYTES_MAX,
    ProtocolError,
    ReplyTooLarge,
    RequestParser,
    encode,
)
from zdynamo.gateways.redis.session import transactions
from zdynamo.gateways.redis.session.buffers import SMALL_BYTES_MAX
from zdynamo.gateways.redis.session.dispatch import dispatch
from zdynamo.gateways.redis.session.scheduler import Job, Scheduler
from zdynamo.gateways.redis.session.state import Gateway, Session
from zdynamo.gateways.redis.session.steps import Barrier, Conditional, Hangup, Step
from zdynamo.gateways.shared.shedding import WAITED_TICKS, Caller

UNSENT_BYTES_MAX = 8 * 2**20  # While this many bytes of replies are unsent, no command starts.
TURN_REQUESTS_MAX = 512  # After this many requests, other connections get a turn.
COMMAND_ARGUMENTS = 3  # Those of a SET. Load shedding estimates the length of a pipeline without parsing it.

STALE = Unavailable("TRYAGAIN the gateway was paused, so the command may be stale: send it again").reply
SKIPPED = Unavailable(
    "TRYAGAIN an earlier command of this connection failed, so this one did not run: send it again"
).reply
SHED = b"-%b\r\n" % OVERLOADED
SHUTTING_DOWN = Unavailable("TRYAGAIN the gateway is shutting down: reconnect").reply
NO_MEMORY = Unavailable("TRYAGAIN too many large requests and replies are in progress: try again later").reply
INTERNAL_ERROR = Error(b"UNKNOWN internal error: see the gateway's log", failure="unknown")
TOO_LARGE = Refusal(f"ERR the reply exceeds {REPLY_BYTES_MAX} bytes: read less data per command").reply


class Pipeline:
    """Executes the requests in `parser`, and appends their replies to `output`.

    Invariant: each request that is taken from the parser gets exactly one reply.
    """

    __slots__ = (
        "_blocker", "_gateway", "_is_input_shed", "_jobs", "_jobs_bytes", "_on_progress", "_scheduler",
        "_shed_until_tick", "_skipped_until", "_stale_until", "_unwatched_until", "caller",
        "final_error", "is_stopped", "needs_input", "output", "parser", "refusal", "session",
    )  # fmt: skip

    def __init__(self, gateway: Gateway, on_progress: Callable[[bool], None]) -> None:
        """Create the pipeline of a new client.

        `on_progress` must arrange a call to `advance`. If its argument is true, that call should not be deferred.
        """
        self.session = Session(gateway, next(gateway.client_ids), is_authenticated=not gateway.tokens.is_required)
        self.parser = RequestParser()
        self.output = bytearray()
        self.caller = Caller(gateway.shedder)
        self.needs_input = True  # The parser has no complete request.
        self.is_stopped = False  # No further request will be taken from the parser.
        self.final_error: Error | None = None  # The reason for stopping, unless the client asked for it.
        self.refusal: Error | None = None  # If set, the reply to every command that has not started.
        self._gateway = gateway
        self._on_progress = on_progress
        self._jobs: list[Job] = []  # An empty deque would add 700 bytes to each idle connection.
        self._jobs_bytes = 0
        self._is_input_shed = False  # A pipeline is refused whole, because its client would repeat an admitted part.
        self._shed_until_tick = 0  # Earlier input belongs to the refused pipeline, whose end the protocol omits.
        self._scheduler = Scheduler(self.session, self.caller, self._finish, self._on_exception, on_progress)
        self._blocker: Job | None = None  # Later requests wait until this job has finished.
        self._skipped_until = 0  # Requests before this input offset were sent before the client saw a failure.
        self._stale_until = 0  # Requests before this input offset may have waited through a pause of the process.
        self._unwatched_until = 0  # Requests before this offset were sent before the client saw a WATCH fail.

    @property
    def is_idle(self) -> bool:
        return not self._jobs

    @property
    def buffered_bytes(self) -> int:
        """The approximate memory used by requests and replies."""
        size, block = self.parser.buffered_bytes + self._jobs_bytes + len(self.output), self.session.block
        return size if block is None else size + block.buffered_bytes

    @property
    def can_start(self) -> bool:
        """True if the parser may have a request, and nothing makes that request wait."""
        if self.is_stopped or self._blocker or len(self._jobs) >= self._scheduler.window:
            return False
        unsent = len(self.output)
        return unsent < SMALL_BYTES_MAX or (
            unsent < UNSENT_BYTES_MAX and self.session.is_authenticated and not self._gateway.buffers.is_exhausted
        )

    def feed(self, data: bytes) -> bool:
        """Accept input. Return False if it needs no `advance`, because it is one single command that has started."""
        if self.is_stopped:
            return True
        self.caller.on_input()
        shedder = self._gateway.shedder
        if self._is_input_shed or shedder.running >= shedder.running_max:
            self._admit_or_shed(data)
        parser = self.parser
        if not (self._jobs or self.output) and (arguments := parser.parse_whole(data)):
            return not self._start(arguments, parser.parsed_bytes - len(data), len(data))
        parser.feed(data)
        self.needs_input = False
        return True

    def take_only_reply(self, bytes_max: int) -> bytes | None:
        """Remove and return a small reply if the pipeline contains nothing else. `advance` is then unnecessary."""
        jobs = self._jobs
        if len(jobs) != 1 or self.output or not self.needs_input or self.is_stopped:
            return None
        if jobs[0].reply is None or self._jobs_bytes > bytes_max:
            return None
        self._jobs_bytes = 0
        return jobs.pop().reply

    def advance(self) -> None:
        """Start the commands that may start, and move finished replies to `output`."""
        has_unsent_commands = not self.needs_input or self._blocker or self._scheduler.waiting
        if has_unsent_commands and self._gateway.stalls.waited_ms() >= self._gateway.settings.timeout_ms:
            self._stale_until = self.parser.received_bytes
        self._resume()
        for _ in range(TURN_REQUESTS_MAX):
            if self.needs_input or not self.can_start:
                break
            self._start_next()
            self._resume()

    def stop(self, error: Error | None = None) -> None:
        """Drop the input. Commands in progress finish, and `error` follows their replies."""
        if self.is_stopped:
            return
        self.is_stopped = self.needs_input = True
        self.final_error = error
        self.parser.discard()
        self.session.block = None
        if error is not None:
            job = Job(0, 0)
            self._jobs.append(job)
            self._finish(job, error)

    def interrupt(self) -> None:
        """Answer the commands in progress with errors, without waiting for their results."""
        self._scheduler.waiting.clear()
        for job in self._jobs:
            if job.reply is None:
                if job.task is not None:
                    job.task.cancel()
                self._fail(job, SHUTTING_DOWN)

    def _admit_or_shed(self, data: bytes) -> None:
        """Decide whether to refuse the pipeline that `data` begins. Input that continues one shares its outcome."""
        shedder = self._gateway.shedder
        follows_refusal = shedder.running_max < math.inf and shedder.ticks < self._shed_until_tick
        if self._jobs or self.parser.buffered_bytes or follows_refusal:
            return
        is_inline = not data.startswith(b"*")
        commands = data.count(b"\n") if is_inline else data.count(b"\r\n$") // COMMAND_ARGUMENTS
        self._is_input_shed = shedder.is_full_for(max(1, commands), self.caller)
        self._shed_until_tick = shedder.ticks + WAITED_TICKS if self._is_input_shed else 0

    def _start_next(self) -> None:
        parser = self.parser
        offset = parser.parsed_bytes
        try:
            arguments = parser.next_request(is_authenticated=self.session.is_authenticated)
        except ProtocolError as error:
            self.stop(error.reply)
            return
        self.needs_input = arguments is None or parser.parsed_bytes == parser.received_bytes
        if arguments:
            self._start(arguments, offset, parser.parsed_bytes - offset)

    def _start(self, arguments: Arguments, offset: int, size: int) -> bool:
        """Create the job of a request, and return True if it has started as a single command."""
        if (self._is_input_shed or self._gateway.shedder.is_active) and self._try_shed(arguments[0].lower(), offset):
            return False
        job = Job(offset, size + ARGUMENT_OVERHEAD_BYTES * len(arguments))
        self._jobs.append(job)
        self._jobs_bytes += job.size
        if self.refusal is not None:
            self._finish(job, self.refusal)
            return False
        if len(self._jobs) == 1 and offset >= self._skipped_until and self._start_single(job, arguments):
            return True
        block = self.session.block
        try:
            job.name, step = dispatch(self.session, arguments)
            if block is not None and job.name == b"exec":
                self._resize(job, block.buffered_bytes)
            self._take(job, step)
        except Exception as error:
            self._on_exception(job, error)
        return False

    def _try_shed(self, name: bytes, offset: int) -> bool:
        """Refuse a data command, a script or a whole MULTI block, and return True, if the gateway is too busy."""
        session, gateway = self.session, self._gateway
        starts_work = name == b"exec" if session.block else name in COMMANDS or name in (b"eval", b"evalsha")
        if not starts_work or session.subscriptions or not session.is_authenticated:
            return False
        is_late = name in COMMANDS and gateway.shedder.should_shed(gateway.settings.timeout_ms, now_ms())
        if not (self._is_input_shed or is_late):
            return False
        if session.block:
            transactions.discard(session, [name])
        gateway.metrics.shed += 1
        gateway.metrics.command(name, "unavailable")
        self._jobs.append(Job(offset, 0, reply=SHED, has_failed=True))
        return True

    def _start_single(self, job: Job, arguments: Arguments) -> bool:
        """Start a data command at a lower cost if the database accepts it as single. Otherwise return False."""
        session, gateway, name = self.session, self._gateway, arguments[0].lower()
        if name not in COMMANDS:
            return False
        if session.block or session.subscriptions or not session.is_authenticated:
            return False
        try:
            operations = plan(arguments).operations
            operation, on_result = operations[0], partial(self._on_single_result, job)
            may_be_stale = operation.writes and (job.offset < self._stale_until or gateway.stalls.waited_ms())
            if may_be_stale or len(operations) > 1 or type(operation) is not Operation:
                return False
            if not gateway.database.try_single(session.token, session.number, operation, on_result):
                return False
        except Exception:  # Nothing was sent. The general path fails in the same way, and reports the failure.
            return False
        job.name, job.may_have_written, self._scheduler.key = name, operation.writes, operation.key
        self.caller.on_started()
        return True

    def _on_single_result(self, job: Job, result: "Reply | CommandError") -> None:
        self.caller.on_finished()
        if job.reply is not None:  # The job was answered early.
            return
        try:
            if isinstance(result, CommandError):
                self._finish(job, result.reply)
            else:
                self._gateway.isolation.has_served_command = True
                self._finish(job, result)
        except Exception as error:
            self._on_exception(job, error)
        self._on_progress(job.size > SMALL_BYTES_MAX)

    def _take(self, job: Job, step: Step) -> None:
        """Begin the step that leads to a job's reply."""
        if self._blocker is job:
            self._blocker = None
        if isinstance(step, Plan):
            self._scheduler.add(job, step)
        elif isinstance(step, Conditional):
            self._scheduler.add(job, step.plan, step.conditions)
        elif isinstance(step, Barrier):
            job.barrier, self._blocker = step, job
        elif isinstance(step, Hangup):
            self._finish(job, step.reply)
            self.stop()
            self.final_error = step.reply if isinstance(step.reply, Error) else None
        else:
            self._finish(job, step)

    def _refusal_of(self, job: Job, *, writes: bool) -> Error | None:
        """Return the reason why a job that has waited may not run, if there is one."""
        if self.refusal or job.offset < self._skipped_until:
            return self.refusal or SKIPPED
        return STALE if writes and job.offset < self._stale_until else None

    def _resume(self) -> None:
        """Collect the finished replies, and start the jobs that have waited for them."""
        jobs, waiting = self._jobs, self._scheduler.waiting
        while True:
            while jobs and (reply := jobs[0].reply) is not None:
                if jobs[0].has_failed and jobs[0].offset >= self._skipped_until:
                    self._skipped_until = self.parser.received_bytes
                self._jobs_bytes -= jobs.pop(0).size
                self.output += reply
            if jobs and jobs[0].barrier is not None:
                self._run_barrier(jobs[0], jobs[0].barrier)
            elif not waiting or not self._scheduler.start_next(
                jobs[0], self._refusal_of(waiting[0].job, writes=waiting[0].writes)
            ):
                return

    def _run_barrier(self, job: Job, barrier: Barrier) -> None:
        job.barrier = None
        if barrier.writes and (refusal := self._refusal_of(job, writes=True)):
            self._finish(job, refusal)
            return
        try:
            step = barrier.run()
            if isinstance(step, Coroutine):
                job.task, job.may_have_written = asyncio.create_task(step), barrier.writes
                job.task.add_done_callback(partial(self._on_task_done, job))
            else:
                self._take(job, step)
        except Exception as error:
            self._on_exception(job, error)

    def _on_task_done(self, job: Job, task: "asyncio.Task[Step]") -> None:
        if job.reply is not None:  # The job was answered early.
            _ignore_result(task)
            return
        try:
            self._take(job, task.result())
        except asyncio.CancelledError:
            self._fail(job, SHUTTING_DOWN)
        except Exception as error:
            self._on_exception(job, error)
        self._on_progress(True)

    def _on_exception(self, job: Job, error: Exception) -> None:
        """Answer a job that raised an exception. Even after a bug, the client gets a reply and stays connected."""
        if isinstance(error, CommandError):
            self._finish(job, error.reply)
            return
        if isinstance(error, Unanswerable):
            self._gateway.metrics.command(job.name, "unavailable")
            job.name = b""
            self._take(job, Hangup(Pushes([])))
            return
        trace = "".join(traceback.format_tb(error.__traceback__))  # The message could contain a key or a value.
        self._gateway.log.note("error", "redis.internal_error", {"error": type(error).__name__, "traceback": trace})
        self._finish(job, INTERNAL_ERROR)

    def _fail(self, job: Job, error: Error) -> None:
        self._finish(job, as_unknown(error) if job.may_have_written else error)

    def _finish(self, job: Job, reply: Reply) -> None:
        try:
            encoded = encode(reply, self.session.protocol)
        except ReplyTooLarge:
            self._fail(job, TOO_LARGE)
            return
        size = len(encoded)
        if size > SMALL_BYTES_MAX and self._gateway.buffers.is_exhausted and self._has_large_backlog(job):
            self._fail(job, NO_MEMORY)
            return
        self._jobs_bytes += size - job.size
        job.reply, job.size = encoded, size
        job.barrier = job.task = None
        if job.is_extra:
            self._scheduler.count_extra(job, is_extra=False)
        if self._blocker is job:
            self._blocker = None
        if job.name:
            self._gateway.metrics.command(job.name, reply.outcome if type(reply) is Error else "ok")
        if type(reply) is Error:
            job.has_failed = bool(reply.failure)
            self._report(job.name, reply)
        if job.name == b"watch" and self.session.has_failed_watch:
            if isinstance(reply, Error):
                self._unwatched_until = self.parser.received_bytes
            elif job.offset >= self._unwatched_until:  # The client has started over.
                self.session.has_failed_watch = False

    def _report(self, name: bytes, error: Error) -> None:
        if error.failure == "overloaded":
            self._gateway.shedder.on_refusal(now_ms())
        if error.is_refusal:
            self._gateway.refusals.report(name, error.text)
        if error.is_denial:
            self._gateway.tokens.report_denial(error.text.decode())

    def _has_large_backlog(self, job: Job) -> bool:
        return len(self.output) + self._jobs_bytes - job.size >= SMALL_BYTES_MAX

    def _resize(self, job: Job, size: int) -> None:
        self._jobs_bytes += size - job.size
        job.size = size


def _ignore_result(future: "asyncio.Future[Any]") -> None:
    if not future.cancelled():
        future.exception()  # Otherwise asyncio logs the exception.
