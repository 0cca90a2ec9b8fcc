"""Delivery of outcomes to event loops, with one wake-up per loop and I/O thread iteration."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from zdynamo.client.io.completions import complete


class LoopDelivery:
    """The outcomes queued for one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._arrived: deque[tuple[asyncio.Future[Any], Callable[[Any], Any], Any]] = deque()

    def add(self, future: "asyncio.Future[Any]", read: Callable[[Any], Any], outcome: Any) -> Callable[[], None]:
        """Queue an outcome and return the function that wakes the loop."""
        self._arrived.append((future, read, outcome))
        return self.wake

    def wake(self) -> None:
        """Schedule delivery, or discard the outcomes if the loop is closed."""
        try:
            self.loop.call_soon_threadsafe(self._deliver)
        except RuntimeError:
            self._arrived.clear()

    def _deliver(self) -> None:
        try:
            while self._arrived:
                complete(*self._arrived[0])
                self._arrived.popleft()
        finally:
            if self._arrived:  # A signal handler raised an exception.
                self.wake()
