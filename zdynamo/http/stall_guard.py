"""Has this process stood still? Then what it is asked to write may have been given up long ago."""

import asyncio
from collections.abc import Callable

from zdynamo.system import monotonic
from zdynamo.system.backlog import Backlog

LOOK_S = 0.25


class StallDetector:
    """Notices that an event loop has stood still, while `watch` runs in it."""

    def __init__(self, now_ms: Callable[[], int] = monotonic.now_ms) -> None:
        self._now_ms = now_ms
        self._backlog = Backlog()
        self._looked_at_ms: int | None = None

    def waited_ms(self) -> int:
        """For how long a request that is here now may have waited."""
        return 0 if self._looked_at_ms is None else self._look(self._looked_at_ms)

    async def watch(self) -> None:
        """Look at the clock now and then, until cancelled."""
        self._looked_at_ms = self._now_ms()
        while True:
            self._look(self._looked_at_ms)
            await asyncio.sleep(LOOK_S)

    def _look(self, before_ms: int) -> int:
        self._looked_at_ms = now_ms = self._now_ms()
        return self._backlog.waited_ms(before_ms, now_ms, fresh=True)
