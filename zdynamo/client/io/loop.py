"""A client whose event loop does its I/O as well: no thread beside it, and nobody to wake.

For a process that does little else than wait for the cluster, such as one that serves HTTP. There a thread of its own
costs more than the work: the two would hand the GIL to each other for each request.
"""

import asyncio
from collections.abc import Callable
from functools import cached_property
from typing import Any

import zmq
from msgspec.structs import replace

from zdynamo.client.aio import AsyncClient
from zdynamo.client.api.update import BucketResolver
from zdynamo.client.engine.calls import Batch, Call, Submission
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Cancelled
from zdynamo.client.engine.outcomes import CLOSED, DriverEnded, Outcome, raw_outcome
from zdynamo.client.io.connection import NOBODY
from zdynamo.client.io.loop_delivery import LoopDelivery
from zdynamo.client.io.sockets import Sockets, sooner
from zdynamo.client.values import Resolver
from zdynamo.errors import RequestError
from zdynamo.protocol.client import ClientRequest, Topology
from zdynamo.security.tokens import OPEN, Credential
from zdynamo.system.connections import new_context
from zdynamo.system.monotonic import now_ms


class IoLoop(Driver):
    """Made, used and closed in one event loop. What is submitted goes out when the loop comes round."""

    def __init__(
        self,
        new_core: Callable[[], ClientCore],
        *,
        context: "zmq.Context[Any] | None",
        credentials: tuple[Credential, ...] = (OPEN,),
    ) -> None:
        super().__init__(new_core())
        self._loop = asyncio.get_running_loop()
        self._own_context = context is None
        self._context: zmq.Context[Any] = context or new_context()
        self._sockets = Sockets(self._context, credentials=credentials, opened=self._opened, closing=self._closing)
        self._scheduled = False
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_ms = 0  # when it rings
        self._closed = False

    def tell(self, event: Submission[Any] | Cancelled) -> None:
        self._inbox.append(event)
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._go_on)

    def close(self, *, waits: bool = True) -> None:
        """Also when the loop has ended."""
        if self._closed:
            return
        self._closed = True
        if self._alarm is not None:
            self._alarm.cancel()
        self._sockets.close()
        if self._own_context:
            self._context.term()
        if not self._loop.is_closed():
            self._end(DriverEnded(RequestError(CLOSED)))

    def _go_on(self) -> None:
        """Turns until nothing more has happened: a socket tells of news once, and sending may swallow that."""
        self._scheduled = False
        while not self._closed:
            events, now = self._sockets.wait(0), now_ms()
            if not events and not self._inbox and (self._due_ms is None or now < self._due_ms):
                self._set_alarm(now)
                return
            self._turn(events, now, self._sockets)

    def _set_alarm(self, now: int) -> None:
        """One that rings too early does no harm, so it is set anew only if it would ring too late."""
        in_ms = self._sockets.connects_in_ms
        due_ms = sooner(self._due_ms, None if in_ms is None else now + in_ms)
        if due_ms is None or (self._alarm is not None and now < self._alarm_ms <= due_ms):
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm_ms = due_ms
        self._alarm = self._loop.call_later(max(0, due_ms - now) / 1000, self._go_on)

    def _opened(self, descriptor: int) -> None:
        self._loop.add_reader(descriptor, self._go_on)

    def _closing(self, descriptor: int) -> None:
        if not self._loop.is_closed():
            self._loop.remove_reader(descriptor)


class DirectDelivery(LoopDelivery):
    """Delivery into the event loop that does the I/O as well, and need not be woken."""

    def wake(self) -> None:
        self._deliver()


class LoopClient(AsyncClient):
    """An `AsyncClient` for one event loop, which does its I/O as well. Whoever calls it decides what is traced."""

    _only_below = True
    _io: Driver | None = None
    token_shown: Callable[[], bytes | None] | None = None  # says what present calls are made with; None: its own
    _direct_delivery: DirectDelivery | None = None

    def _driver(self) -> Driver:
        """Without asking each time which process this is: a loop does not outlive a fork."""
        if self._io is None or self._closed:
            self._io = super()._driver()
        return self._io

    def _open(self) -> Driver:
        return IoLoop(self._core_factory(), context=self._context, credentials=self._credentials)

    def _delivery(self) -> LoopDelivery:
        if self._direct_delivery is None:
            self._direct_delivery = DirectDelivery(asyncio.get_running_loop())
        return self._direct_delivery

    @cached_property
    def has_token(self) -> bool:
        return any(credential.token for credential in self._credentials)

    def _begin(self, submission: Submission[Any]) -> Driver:
        token = self.token_shown() if self.token_shown else None
        if token is not None:
            token = token or NOBODY
            if isinstance(submission, Batch):
                submission.requests = [replace(request, token=token) for request in submission.requests]
            elif isinstance(submission, Call):
                submission.request = replace(submission.request, token=token)
        return super()._begin(submission)

    async def ask(self, request: ClientRequest, deadline_ms: int | None = None, *, at: str = "") -> Outcome:
        """The outcome as it is, for who reads it himself; `at`: the address of the one node to ask."""
        return await self._wait(Call(request, only_at=at, read=raw_outcome, deadline_ms=self._within_ms(deadline_ms)))

    async def ask_many(self, requests: list[ClientRequest], deadline_ms: int | None = None) -> list[Outcome]:
        """The outcome of each; a bounded number is in flight at a time."""
        return await self._wait(Batch(requests, read=list, deadline_ms=self._within_ms(deadline_ms)))

    def resolver_of(self, bucket: str) -> Resolver | None:
        """What the bucket says siblings amount to; None if it leaves that to readers. Raises: MergeFunctionError."""
        resolver = BucketResolver(self._driver(), bucket)
        return resolver if resolver.can_merge() else None

    @property
    def topology_known(self) -> Topology | None:
        """The cluster as last told by a node, without asking."""
        return self._driver().topology

    async def close(self) -> None:
        """As `AsyncClient.close`, in the loop that has used it."""
        self._shut()
