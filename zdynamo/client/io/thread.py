"""The thread that drives a client's core; callers hand it requests and say where the outcomes go.

A signal handler may raise an exception at any point of a caller's code, and what that has begun is then never finished.
So this thread takes no lock that a caller may hold and runs no code of users, and what a caller has left half done is
either not seen here or done anew by the next one.
"""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import zmq

from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Cancelled
from zdynamo.client.engine.outcomes import CLOSED, DriverEnded
from zdynamo.client.io.futures import FutureQueue
from zdynamo.client.io.sockets import Sockets
from zdynamo.errors import RequestError
from zdynamo.security.tokens import OPEN, Credential
from zdynamo.system.connections import new_context
from zdynamo.system.daemons import started
from zdynamo.system.monotonic import now_ms
from zdynamo.system.waker import Waker

JOIN_S = 2.0  # the thread only has to close its sockets
ENDED = -1  # instead of the number of a thread, which another one may get


class IoThread(Driver):
    """Starts with the first request. In a fork it is neither running nor to be touched."""

    def __init__(
        self,
        new_core: Callable[[], ClientCore],
        *,
        context: "zmq.Context[Any] | None",
        credentials: tuple[Credential, ...] = (OPEN,),
    ) -> None:
        super().__init__(new_core())
        self.futures = FutureQueue()
        self._new_core = new_core
        self._context = context
        self._credentials = credentials
        self._waker = Waker()
        self._sleeps = False  # or is about to: set before the last look at the inbox
        self._owner = threading.Lock()  # of core and sockets: the thread that has taken it
        self._thread: threading.Thread | None = None  # that thread, as soon as it runs
        self._ident = 0  # its number
        self._closing = False
        self._ended: DriverEnded | None = None  # set before the last look at the inbox

    def tell(self, event: Submission[Any] | Cancelled) -> None:
        if sys.is_finalizing() or threading.get_ident() == self._ident or not (self._ident or self._begin()):
            self._serve_here(event)
            return
        self._inbox.append(event)
        if self._sleeps:
            self._waker.wake()
        if self._ended is not None:
            self._end_inbox(self._ended)

    def close(self, *, waits: bool = True) -> None:
        self._closing = True
        self._waker.wake()
        thread = self._thread
        if waits and thread is not None and thread is not threading.current_thread():
            thread.join(JOIN_S)
            self.futures.join(JOIN_S)

    def _begin(self) -> bool:
        """False: the interpreter is ending. Callers that come together start a thread each; one of these will own."""
        return started(self._run, "zdynamo-client") is not None

    def _run(self) -> None:
        if not self._owner.acquire(blocking=False):
            return
        self._thread, self._ident = threading.current_thread(), threading.get_ident()
        ended = DriverEnded(RequestError(CLOSED))
        try:
            with self._connected(self._waker) as sockets:
                while not self._closing:
                    self._wait_and_turn(sockets)
        except BaseException as error:  # whatever it is, nobody may wait for a thread that is gone
            ended = DriverEnded(error)
        self._ended, self._ident = ended, ENDED
        self._end(ended)
        self.futures.close()

    def _wait_and_turn(self, sockets: Sockets) -> None:
        wait_ms = self.futures.look()
        if self._due_ms is not None:
            left_ms = max(0, self._due_ms - now_ms())
            wait_ms = left_ms if wait_ms is None else min(left_ms, wait_ms)
        self._sleeps = True
        events = sockets.wait(0 if self._inbox or self._closing else wait_ms)
        self._sleeps = False
        self._turn(events, now_ms(), sockets)

    def _serve_here(self, event: Submission[Any] | Cancelled) -> None:
        """On the thread of the caller, over connections of its own, where no other can do it.

        The interpreter is ending and runs no other thread, or a finalizer calls that the collector runs on this one.
        """
        if sys.is_finalizing():  # it has forgotten all modules, and pyzmq imports from these while it works
            sys.modules.update({"zmq": zmq, "zmq.backend": zmq.backend})
        other = IoThread(self._new_core, context=self._context, credentials=self._credentials)
        if threading.get_ident() != self._ident:
            self._core = other._core  # nobody else uses the other any more
        other._inbox.append(event)
        with other._connected() as sockets:
            while other._inbox or other._pending:
                other._wait_and_turn(sockets)

    @contextmanager
    def _connected(self, waker: Waker | None = None) -> Iterator[Sockets]:
        context = self._context or new_context()
        try:
            with Sockets(context, waker, credentials=self._credentials) as sockets:
                yield sockets
        finally:
            if self._context is None:
                context.destroy(0)
