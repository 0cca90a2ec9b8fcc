"""Stall detection, so that a paused process does not apply writes that clients have abandoned."""

import asyncio
from collections.abc import Callable

from zdynamo.system import monotonic
from zdynamo.system.backlog import Backlog

LOOK_S = 0.25


class StallDetector:
    """Detects stalls of the event loop that runs `watch`."""

    def __init__(self, now_ms: Callable[[], int] = monotonic.now_ms) -> None:
        self._now_ms = now_ms
        self._backlog = Backlog()
        self._looked_at_ms: int | None = None

    def waited_ms(self) -> int:
        """Return how long a request read now may have been delayed by a stall."""
        return 0 if self._looked_at_ms is None else self._look(self._looked_at_ms)

    async def watch(self) -> None:
        """Sample the clock every `LOOK_S` seconds until cancelled."""
        self._looked_at_ms = self._now_ms()
        while True:
            self._look(self._looked_at_ms)
            await asyncio.sleep(LOOK_S)

    def _look(self, before_ms: int) -> int:
        self._looked_at_ms = now_ms = self._now_ms()
        return self._backlog.waited_ms(before_ms, now_ms, fresh=True)
