"""The cluster's time, which the gateway needs because it computes expiry times that the nodes enforce."""

import asyncio
import time
from contextlib import suppress

from zdynamo.admin.readiness import has_voting_majority
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import answer_of
from zdynamo.client.io.loop import LoopClient
from zdynamo.errors import RequestError
from zdynamo.gateway.views import find_view
from zdynamo.protocol.client import DescribeNode, NodeDescription
from zdynamo.system import monotonic

MEASURE_MS = 5_000  # The interval between measurements while the gateway is in use.
RETRY_MS = 100  # The interval until one has succeeded.
TOLERANCE_MS = 50  # A smaller difference is left uncorrected, because a synchronized system clock is more accurate.
STEP_US = 1_000_000  # TIME follows a larger correction backwards, instead of standing almost still until it has passed.


class ClusterClock:
    """Starts from the system clock, and follows the nodes if their time differs."""

    def __init__(self, client: LoopClient, timeout_ms: int) -> None:
        """Create the clock for commands that have this timeout."""
        self._client = client
        self._deadline_ms = timeout_ms // 3  # Of a request to one node.
        self._epoch_ns = time.time_ns() - monotonic.now_ns()
        self._drawn_us = 0
        self._measure_at_ms = 0
        self._task: asyncio.Task[None] | None = None
        self._confirmed = asyncio.Event()
        self.is_confirmed = self._confirmed.is_set  # Returns True once a node with a trusted time has responded.

    def now_ms(self) -> int:
        """Return the Unix time."""
        return (self._epoch_ns + monotonic.now_ns()) // 1_000_000

    def draw_us(self, count: int = 1) -> range:
        """Return `count` Unix times for TIME, each later than all earlier ones. Programs use them as unique IDs."""
        now_us = (self._epoch_ns + monotonic.now_ns()) // 1_000
        first_us = self._drawn_us + 1 if 0 <= self._drawn_us - now_us < STEP_US else now_us
        self._drawn_us = first_us + count - 1
        return range(first_us, first_us + count)

    def refresh(self, monotonic_ms: int) -> None:
        """Start a measurement if one is due."""
        if monotonic_ms >= self._measure_at_ms and (self._task is None or self._task.done()):
            self._measure_at_ms = monotonic_ms + (MEASURE_MS if self.is_confirmed() else RETRY_MS)
            self._task = asyncio.create_task(self._measure())

    async def confirm(self) -> None:
        """Measure until the time is confirmed, for at most two thirds of a command's timeout."""
        due_ms = monotonic.now_ms() + 2 * self._deadline_ms
        self.refresh(monotonic.now_ms())
        while not self.is_confirmed() and (left_ms := due_ms - monotonic.now_ms()) > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._confirmed.wait(), min(left_ms, RETRY_MS) / 1000)
            self.refresh(monotonic.now_ms())

    async def _measure(self) -> None:
        with suppress(RequestError):
            await find_view(self._client, self._follow, bool)

    async def _follow(self, address: str) -> bool:
        """Adopt the time of a node, or of any node if `address` is empty. Return False if that time is unchecked.

        While the nodes' clocks are disputed, a node reports a range, within which the gateway keeps its own time.
        """
        sent_at_ms = monotonic.now_ms()
        node = answer_of(
            await self._client.ask(DescribeNode(UNSENT, ""), self._deadline_ms, at=address), NodeDescription
        )
        if not self._is_reliable(node):
            return False
        uncertainty_ms = (monotonic.now_ms() - sent_at_ms) // 2
        own_ms = self.now_ms() - uncertainty_ms
        behind_ms = min(max(own_ms, node.wall_ms), node.latest_wall_ms or node.wall_ms) - own_ms
        if abs(behind_ms) > uncertainty_ms + TOLERANCE_MS:
            self._epoch_ns += behind_ms * 1_000_000
        self._measure_at_ms = sent_at_ms + MEASURE_MS
        self._confirmed.set()
        return True

    def _is_reliable(self, node: NodeDescription) -> bool:
        """Return True if the node's time is trusted. Release 0.3 also reports one while it is starting or cut off."""
        topology = self._client.topology_known
        return bool(node.latest_wall_ms or (node.wall_ms and topology and has_voting_majority(topology, node)))
