"""Stall detection, so that a paused process does not apply writes that clients have abandoned."""

import asyncio
from collections.abc import Callable

from zdynamo.common.system import monotonic
from zdynamo.common.system.backlog import Backlog
from zdynamo.gateways.shared.log import ProcessLog

SAMPLE_INTERVAL_MS = 250  # A sample that is late by a whole interval is logged as a stall.


class StallDetector:
    """Detects stalls of the event loop that runs `watch`."""

    def __init__(self, now_ms: Callable[[], int] = monotonic.now_ms) -> None:
        self._now_ms = now_ms
        self._backlog = Backlog()
        self._sampled_at_ms: int | None = None

    def waited_ms(self) -> int:
        """Return how long a request read now may have been delayed by a stall."""
        return 0 if self._sampled_at_ms is None else self._sample(self._sampled_at_ms)

    async def watch(self, log: ProcessLog) -> None:
        """Sample the clock every `SAMPLE_INTERVAL_MS`, and log stalls, until cancelled."""
        self._sampled_at_ms = self._now_ms()
        while True:
            self._sample(self._sampled_at_ms)
            due_ms = self._sampled_at_ms + SAMPLE_INTERVAL_MS
            await asyncio.sleep(SAMPLE_INTERVAL_MS / 1000)
            if (gap_ms := self._now_ms() - due_ms) >= SAMPLE_INTERVAL_MS:
                log.note("warning", "gateway.paused", {"gap_ms": gap_ms})

    def _sample(self, before_ms: int) -> int:
        self._sampled_at_ms = now_ms = self._now_ms()
        return self._backlog.waited_ms(before_ms, now_ms, fresh=True)
