"""A client that performs I/O on its event loop instead of a separate thread.

This suits a process that mostly waits for the cluster, such as the HTTP server. Passing the GIL between two threads
would cost more than handling the request. The loop must have `add_reader`: see `run_on_selector_loop`.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from functools import cached_property, partial
from typing import Any

import zmq
from msgspec.structs import replace

from zdynamo.client.aio import AsyncClient
from zdynamo.client.api.resolvers import BucketResolver
from zdynamo.client.api.steps import StepsTo
from zdynamo.client.engine.calls import Batch, Call, Submission, T
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Cancelled
from zdynamo.client.engine.outcomes import CLOSED, DriverEnded, Outcome, raw_outcome
from zdynamo.client.io.call_log import CallLogger, log_call
from zdynamo.client.io.connection import ANONYMOUS
from zdynamo.client.io.loop_delivery import LoopDelivery
from zdynamo.client.io.recovery import RESTART_S, ErrorLogger, RecoveringDriver, log_io_error
from zdynamo.client.io.sockets import Sockets, earliest
from zdynamo.client.values import Resolver
from zdynamo.common.security.tokens import OPEN, Credential
from zdynamo.common.system.connections import new_context
from zdynamo.common.system.monotonic import now_ms
from zdynamo.errors import RequestError
from zdynamo.protocol.client import ClientRequest, Topology


class IoLoop(RecoveringDriver):
    """Performs a client's I/O on one event loop.

    All work waits for the end of the loop's iteration, so that the calls of one iteration share a frame. Callbacks run
    in an empty context, because they serve all callers, and must not inherit the token or the span of one.
    """

    def __init__(
        self,
        new_core: Callable[[], ClientCore],
        *,
        context: "zmq.Context[Any] | None",
        credentials: tuple[Credential, ...] = (OPEN,),
        report: ErrorLogger = log_io_error,
        log_call: CallLogger = log_call,
    ) -> None:
        super().__init__(new_core, report, log_call)
        self._loop = asyncio.get_running_loop()
        self._own_context = context is None
        self._context: zmq.Context[Any] = context or new_context()
        self._variables = Context()
        self._signalled: dict[int, None] = {}  # The descriptors that the loop has found readable.
        self._new_sockets = partial(
            Sockets, self._context, credentials=credentials, opened=self._opened, closing=self._closing
        )
        self._sockets = self._new_sockets()
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at_ms = 0  # When `_timer` fires.
        self._closed = False

    def submit(self, *events: Submission[Any] | Cancelled) -> None:
        self._inbox.extend(events)
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._run_once, context=self._variables)

    def close(self, *, waits: bool = True) -> None:
        """Close the sockets and fail pending calls. Safe after the event loop has closed."""
        if self._closed:
            return
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._sockets.close()
        if self._own_context:
            self._context.destroy(0)
        if not self._loop.is_closed():
            self._end(DriverEnded(RequestError(CLOSED, may_be_applied=True)))

    def _run_once(self) -> None:
        """Process events until idle. ZeroMQ descriptors are edge-triggered, and a send can consume the edge."""
        self._scheduled = False
        try:
            while not (self._closed or self._needs_new_core):
                signalled, self._signalled, now = self._signalled, {}, now_ms()
                is_due = self._due_ms is not None and self._due_ms <= now
                # A response may have arrived since the loop polled, and must not count as late.
                events = self._sockets.wait(0) if is_due else self._sockets.read(signalled)
                if not (events or self._inbox or is_due):
                    self._set_timer(now)
                    return
                self._turn(events, now_ms(), self._sockets)
        except Exception as error:
            self._on_error(error)

    def _on_error(self, error: Exception) -> None:
        self._loop.call_later(RESTART_S, self._restart)
        self._sockets.close()
        self._fail_calls(error)

    def _restart(self) -> None:
        try:
            if not self._closed:
                self._sockets = self._new_sockets()
                self._replace_core()
                self._run_once()
        except Exception as error:
            self._on_error(error)

    def _set_timer(self, now: int) -> None:
        """Schedule the next wake-up. Keep an existing earlier timer, because waking early is harmless."""
        in_ms = self._sockets.connects_in_ms
        due_ms = earliest(self._due_ms, None if in_ms is None else now + in_ms)
        if due_ms is None or (self._timer is not None and now < self._timer_at_ms <= due_ms):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at_ms = due_ms
        self._timer = self._loop.call_later(max(0, due_ms - now) / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None  # A loop with a coarse clock, as on Windows, fires early. The timer must then be set again.
        self._run_once()

    def _opened(self, descriptor: int) -> None:
        Context().run(self._loop.add_reader, descriptor, self._on_readable, descriptor)

    def _on_readable(self, descriptor: int) -> None:
        self._signalled[descriptor] = None
        self.submit()

    def _closing(self, descriptor: int) -> None:
        if not self._loop.is_closed():
            self._loop.remove_reader(descriptor)


class DirectDelivery(LoopDelivery):
    """Passes calls and outcomes directly, because I/O runs on the same event loop."""

    def submit_soon(self, driver: Driver, submission: Submission[Any]) -> None:
        driver.submit(submission)

    def wake(self) -> None:
        self._deliver()


class LoopClient(AsyncClient):
    """An `AsyncClient` that performs I/O on a single event loop. It traces only under a recording span."""

    _requires_parent_span = True
    _io: Driver | None = None
    # Returns the token for the current call, or None to use the client's token.
    token_shown: Callable[[], bytes | None] | None = None
    report_io_error: ErrorLogger = staticmethod(log_io_error)  # Replace it before the first call.
    report_call: CallLogger = staticmethod(log_call)  # Likewise.
    _direct_delivery: DirectDelivery | None = None

    def _driver(self) -> Driver:
        """Return the cached `IoLoop`. No process ID check is needed, because an event loop does not survive a fork."""
        if self._io is None or self._closed:
            self._io = super()._driver()
        return self._io

    def _new_driver(self, context: "zmq.Context[Any] | None") -> Driver:
        return IoLoop(
            self._core_factory(),
            context=context,
            credentials=self._credentials,
            report=self.report_io_error,
            log_call=self.report_call,
        )

    def _delivery(self) -> LoopDelivery:
        if self._direct_delivery is None:
            self._direct_delivery = DirectDelivery(asyncio.get_running_loop())
        return self._direct_delivery

    @cached_property
    def has_token(self) -> bool:
        return any(credential.token for credential in self._credentials)

    def _caller_token(self) -> bytes:
        token = self.token_shown() if self.token_shown else None
        return b"" if token is None else token or ANONYMOUS

    def _begin(self, submission: Submission[Any]) -> Driver:
        if token := self._caller_token():
            if isinstance(submission, Batch):
                submission.requests = [replace(request, token=token) for request in submission.requests]
            elif isinstance(submission, Call):
                submission.request = replace(submission.request, token=token)
        return super()._begin(submission)

    async def ask(
        self, request: ClientRequest, deadline_ms: int | None = None, *, at: str = "", skips_queue: bool = False
    ) -> Outcome:
        """Send a request and return its raw outcome. If `at` is set, send only to that address."""
        deadline_ms = self._within_ms(deadline_ms)
        call = Call(request, only_at=at, skips_queue=skips_queue, read=raw_outcome, deadline_ms=deadline_ms)
        return await self._wait(call)

    async def ask_many(self, requests: list[ClientRequest], deadline_ms: int | None = None) -> list[Outcome]:
        """Send requests with bounded concurrency and return their raw outcomes in order."""
        return await self._wait(Batch(requests, read=list, deadline_ms=self._within_ms(deadline_ms)))

    def send(
        self,
        request: ClientRequest,
        deadline_ms: int | None,
        on_outcome: Callable[[Outcome], None],
        *,
        skips_queue: bool = False,
    ) -> None:
        """Send a request with its own `token` field, untraced, and call `on_outcome` once with its raw outcome.

        The callback runs later on the event loop, and must not raise. If the client is closed, it gets `DriverEnded`.
        """
        if deadline_ms is None:
            deadline_ms = self._deadline_ms
        due_ms = now_ms() + deadline_ms
        call = Call(request, read=raw_outcome, deadline_ms=deadline_ms, due_ms=due_ms, completion=on_outcome)
        call.skips_queue = skips_queue
        try:
            self._driver().submit(call)
        except RequestError as error:
            asyncio.get_running_loop().call_soon(on_outcome, DriverEnded(error))

    def send_many(
        self, requests: list[ClientRequest], deadline_ms: int, on_outcomes: Callable[[list[Outcome]], None]
    ) -> None:
        """Send requests like `send`, but as one batch. `on_outcomes` receives their outcomes in order."""
        due_ms = now_ms() + deadline_ms
        batch = Batch(requests, read=list, deadline_ms=deadline_ms, due_ms=due_ms, completion=on_outcomes)
        try:
            self._driver().submit(batch)
        except RequestError as error:
            asyncio.get_running_loop().call_soon(on_outcomes, batch.outcome_at_end(DriverEnded(error)))

    async def run_steps(self, steps: StepsTo[T]) -> T:
        """Run a multi-step operation whose requests keep their own `token` fields, as in `send`."""
        return await asyncio.create_task(self._run(steps), context=Context())

    def resolver_of(self, bucket: str) -> Resolver | None:
        """Return the bucket's resolver, or None if it has no merge function. Raises: MergeFunctionError."""
        resolver = BucketResolver(self._driver(), bucket)
        return resolver if resolver.can_merge() else None

    @property
    def topology_known(self) -> Topology | None:
        """The cached topology. Reading it sends no request."""
        return self._driver().topology

    async def _close_now(self) -> None:
        """Close the client. Call this from the event loop that used it."""
        self._shut_down()
