"""Watches: the iterators that connect a `Watcher` to a client's I/O."""

import os
import sys
import threading
from _queue import SimpleQueue  # not from `queue`, where gevent puts its own
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Generic, Self

from zdynamo.client.api.resolvers import BucketResolver
from zdynamo.client.api.validation import Duration, check_duration
from zdynamo.client.api.watching import AnyEvent, Scope, Watcher
from zdynamo.client.api.watching.feeds import NEVER
from zdynamo.client.api.watching.watcher import DEADLINE_MS, Action
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Cancelled
from zdynamo.client.values import N, Resolver, V
from zdynamo.common.system.greenlets import new_queue
from zdynamo.common.system.uwsgi import allow_threads_for_watch
from zdynamo.errors import RequestError
from zdynamo.protocol.client import Found

SLEEP_MS_MAX = 60_000  # Keeps the timeout within the range that every platform accepts.

Known = Mapping[bytes, str] | Mapping[str, str]
Arrivals = deque[tuple[Submission[Any], Any]]


class BaseWatch(ABC):
    """The part of a watch that does not depend on how its consumer waits.

    The I/O thread only queues outcomes and wakes the consumer. The holder of `_lock` owns the watcher.
    """

    def __init__(self, client: BaseClient, scope: Scope, known: Known | None, resolver: Resolver | None) -> None:
        if resolver is not None and not callable(resolver):
            raise TypeError(f"resolver must be a function that merges siblings, not {type(resolver).__name__}")
        self._client = client
        self._scope = scope
        self._resolver = resolver
        self._closed = False
        self._begin(scope.check_known(known))

    @property
    def known(self) -> dict[bytes, str]:
        """A copy of the versions delivered so far. Pass it to a new watch to receive only the differences.

        It contains no values, so save it together with your view, after handling events. To save it as JSON, decode
        its keys first; `known` also accepts str keys.
        """
        return self._watcher.known.copy()

    @property
    def key_count(self) -> int:
        """The number of keys in `known`."""
        return len(self._watcher.known)

    @property
    def closed(self) -> bool:
        """True once the watch or its client has been closed."""
        return self._closed or self._client._closed

    def close(self) -> None:
        """End the iteration and the subscriptions. Safe to repeat, and to call from any thread."""
        self._closed = True
        self._wake()
        self._release()

    @abstractmethod
    def _wake(self) -> None:
        """End the consumer's wait. Safe on any thread."""

    def _begin(self, known: dict[bytes, str]) -> None:
        """Start over from the delivered versions, with new subscriptions."""
        client = self._client
        self._watcher = Watcher(
            self._scope, id=os.urandom(16), jitter=client._jitter, known=known, bootstrap=client._addresses,
            deadline_ms=min(client._deadline_ms, DEADLINE_MS),
        )  # fmt: skip
        self._arrivals: Arrivals = deque()
        self._lock = threading.Lock()
        self._pid = os.getpid()  # Zero while the watcher is being changed, and so also after an interruption.

    def _end_at_ms(self, timeout_ms: Duration | None) -> int:
        return NEVER if timeout_ms is None else self._client._now_ms() + check_duration("timeout_ms", timeout_ms)

    def _sleep_ms(self, end_at_ms: int) -> int | None:
        """Return how long to wait for an outcome, or None if `next` must return."""
        now_ms = self._client._now_ms()
        if self.closed or now_ms >= end_at_ms:
            return None
        return max(0, min(end_at_ms - now_ms, self._watcher.due_ms - now_ms, SLEEP_MS_MAX))

    @contextmanager
    def _waking_on_client_close(self) -> Iterator[None]:
        self._client._background.add(self._wake)
        try:
            yield
        finally:
            self._client._background.discard(self._wake)

    def _take(self) -> AnyEvent | None:
        """Do the work that is due, and return the next event if there is one."""
        if self.closed:
            return None
        if self._pid != os.getpid():  # The process has forked, or a signal handler has interrupted `_advance`.
            self._begin(self._watcher.known)
        allow_threads_for_watch()
        try:
            with self._lock:
                if self.closed:
                    return None
                driver = self._client._driver()
                pid, self._pid = self._pid, 0
                self._advance(driver)
                self._pid = pid
                event = self._watcher.next_event()
                if event is not None:
                    event.value_type = self._client._type
                    if type(event.response) is Found and len(event.response.siblings) > 1:
                        event.resolver = self._resolver or BucketResolver(driver, self._scope.bucket).fixed()
                return event
        except RequestError:
            if self.closed:
                return None
            raise
        finally:
            if self._closed:
                self._release()

    def _advance(self, driver: Driver) -> None:
        now_ms = self._client._now_ms()
        if not self._arrivals and self._watcher.awaits_consumer(now_ms):
            return
        while self._arrivals:
            submission, outcome = self._arrivals.popleft()
            with suppress(RequestError):
                submission.read(outcome)  # Ends the trace span.
            self._watcher.on_outcome(submission, outcome, now_ms)
        self._submit(self._watcher.advance(driver.newest_topology, now_ms), driver)

    def _submit(self, actions: list[Action], driver: Driver) -> None:
        for action in actions:
            if isinstance(action, Cancelled):
                self._client._cancel(action.submission, driver)
            else:
                self._client._begin(action)
                action.completion = partial(_arrive, self._arrivals, self._wake, action)
                driver.submit(action)

    def _release(self) -> None:
        """End the subscriptions, unless the consumer is working and will do so. Otherwise they lapse on the nodes."""
        if self._pid == os.getpid() and not sys.is_finalizing() and self._lock.acquire(blocking=False):
            try:
                with suppress(RequestError):  # The client is closed.
                    if actions := self._watcher.close():
                        self._submit(actions, self._client._driver())
            finally:
                self._lock.release()


def _arrive(
    arrivals: Arrivals, wake: Callable[[], None], submission: Submission[Any], outcome: Any
) -> Callable[[], None]:
    arrivals.append((submission, outcome))
    return wake


class Watch(BaseWatch, Iterator[AnyEvent[V, N]], Generic[V, N]):
    """An iterator over the events of a key or prefix, from `Client.watch`. Iterate from one thread at a time."""

    def __init__(
        self,
        client: BaseClient,
        scope: Scope,
        known: Known | None,
        resolver: Resolver | None,
        wait: "Callable[[SimpleQueue[None], int], None]",
    ) -> None:
        super().__init__(client, scope, known, resolver)
        self._wait = wait

    def next(self, timeout_ms: Duration | None = None) -> AnyEvent[V, N] | None:
        """Wait for the next event.

        Args:
            timeout_ms: How long to wait. If None, wait indefinitely.

        Returns:
            The event, or None after the timeout or if the watch is closed.

        Raises:
            Refused: The cluster refuses the watch permanently, or it has more than `keys_max` keys.
            Unreachable: No node has ever been reached.
        """
        end_at_ms = self._end_at_ms(timeout_ms)
        if self._watcher.has_events and (event := self._take()):
            return event
        with self._waking_on_client_close():
            while True:
                while not self._wake_ups.empty():
                    self._wake_ups.get()
                if event := self._take():
                    return event
                if (sleep_ms := self._sleep_ms(end_at_ms)) is None:
                    return None
                self._wait(self._wake_ups, sleep_ms)

    def __next__(self) -> AnyEvent[V, N]:
        event = self.next()
        if event is None:
            raise StopIteration
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin(self, known: dict[bytes, str]) -> None:
        self._wake_ups: SimpleQueue[None] = new_queue()
        super()._begin(known)

    def _wake(self) -> None:
        self._wake_ups.put(None)
