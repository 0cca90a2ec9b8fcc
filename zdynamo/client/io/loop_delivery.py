"""Outcomes for event loops: each loop is woken once for all that a turn of the I/O thread has for it."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from zdynamo.client.io.completions import complete


class LoopDelivery:
    """What is on its way into one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._arrived: deque[tuple[asyncio.Future[Any], Callable[[Any], Any], Any]] = deque()

    def add(self, future: "asyncio.Future[Any]", read: Callable[[Any], Any], outcome: Any) -> Callable[[], None]:
        """Returns what wakes the loop."""
        self._arrived.append((future, read, outcome))
        return self.wake

    def wake(self) -> None:
        """Nothing, if the loop is closed: nobody waits then."""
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
            if self._arrived:  # a signal handler has raised an exception
                self.wake()
