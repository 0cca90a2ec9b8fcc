"""The futures of `submit_*`, and the threads that complete them.

To complete a future takes locks that an interrupted caller may have left locked for ever, and runs callbacks of users.
So the I/O thread does not do it, and a thread that hangs in one future leaves the rest to another thread.
"""

from _queue import SimpleQueue  # not from `queue`, where gevent puts its own
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from sys import is_finalizing
from threading import Thread, current_thread
from time import monotonic
from typing import Any, TypeVar

from zdynamo.client.io.completions import GRACE_MS, complete, overdue
from zdynamo.errors import DeadlineExceeded
from zdynamo.system.daemons import started

PATIENCE_S = 0.02  # that one future may take while others wait; then another thread goes on with these
IDLE = float("inf")
THREADS_MAX = 256  # that hang at a time; then the futures behind wait until one is free, or until their deadline

T = TypeVar("T")


class CallFuture(Future[Any]):
    """The future of a call. Waiting for it ends soon after the deadline of the call, whoever should have completed it.

    It cannot be cancelled: what is asked is asked.
    """

    def __init__(self, within_ms: int) -> None:
        super().__init__()
        self.set_running_or_notify_cancel()
        self._within_ms = within_ms
        self._end_s = monotonic() + (within_ms + GRACE_MS) / 1000

    @property
    def is_locked(self) -> bool:
        """Whether a thread is busy with it, or was interrupted then and has left it locked."""
        if free := self._condition.acquire(blocking=False):
            self._condition.release()
        return not free

    @property
    def is_over(self) -> bool:
        """Whether nobody waits for it any more."""
        return monotonic() > self._end_s

    def result(self, timeout: float | None = None) -> Any:
        """As that of every future; raises DeadlineExceeded."""
        return self._waited(super().result, timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """As that of every future; gives DeadlineExceeded."""
        try:
            return self._waited(super().exception, timeout)
        except DeadlineExceeded as error:
            return error

    def _waited(self, wait: Callable[[float], T], timeout: float | None) -> T:
        left_s = max(0.0, self._end_s - monotonic())
        if timeout is not None and timeout < left_s:
            return wait(timeout)
        try:
            return wait(left_s)
        except TimeoutError:
            raise overdue(self._within_ms) from None


Arrival = tuple[CallFuture, Callable[[Any], Any], Any]  # a future, what reads the outcome, and that


class Worker:
    """A thread that completes futures, until another one has replaced it."""

    __slots__ = ("busy_since_s", "replaced", "thread")

    def __init__(self) -> None:
        self.busy_since_s = IDLE  # with the present future
        self.replaced = False
        self.thread: Thread | None = None


class FutureQueue:
    """What is on its way to futures. The I/O thread puts it in, and looks whether anybody gets on with it."""

    def __init__(self) -> None:
        self._arrived: SimpleQueue[Arrival | None] = SimpleQueue()
        self._workers: list[Worker] = []  # the last one goes on, the others hang
        self._locked: deque[Arrival] = deque()  # to be tried again
        self._look_at_s = 0.0
        self._closed = False

    def put(self, future: CallFuture, read: Callable[[Any], Any], outcome: Any) -> None:
        if self._closed or is_finalizing() or not (self._workers or self._begin()):
            complete(future, read, outcome)  # here: no other thread will
        else:
            self._arrived.put((future, read, outcome))

    def look(self) -> int | None:
        """Let another thread go on if the present one hangs. Returns when to look again, in ms; None: nothing waits."""
        if self._arrived.empty() and not self._locked:
            return None
        now_s = monotonic()
        if now_s >= self._look_at_s:
            self._look_at_s = now_s + PATIENCE_S
            if now_s - self._workers[-1].busy_since_s >= PATIENCE_S:
                self._begin()
            for _ in range(len(self._locked)):
                self._arrived.put(self._locked.popleft())
        return int(PATIENCE_S * 1000)

    def close(self) -> None:
        """What has arrived is still completed."""
        self._closed = True
        self._arrived.put(None)

    def join(self, timeout_s: float) -> None:
        thread = self._workers[-1].thread if self._workers else None
        if thread is not None and thread is not current_thread():
            thread.join(timeout_s)

    def _begin(self) -> bool:
        """False: no thread is to be had."""
        hanging = [worker for worker in self._workers if worker.thread and worker.thread.is_alive()]
        worker = Worker()
        if len(hanging) < THREADS_MAX:
            with suppress(RuntimeError):
                worker.thread = started(partial(self._work, worker), "zdynamo-futures")
        if worker.thread is None:
            return False
        for other in hanging:
            other.replaced = True
        self._workers = [*hanging, worker]
        return True

    def _work(self, worker: Worker) -> None:
        while not worker.replaced:
            arrived = self._arrived.get()
            if arrived is None:
                self._arrived.put(None)  # for the others
                return
            future = arrived[0]
            if future.is_locked:
                if not future.is_over:
                    self._locked.append(arrived)
                continue
            worker.busy_since_s = monotonic()
            complete(*arrived)
            worker.busy_since_s = IDLE
