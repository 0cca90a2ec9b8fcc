"""The cluster's time, which the gateway needs because it computes expiry times that the nodes enforce."""

import asyncio
import time
from functools import partial

from zdynamo.admin.readiness import has_voting_majority
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.loop import LoopClient
from zdynamo.protocol.client import DescribeNode, NodeDescription
from zdynamo.system import monotonic

MEASURE_MS = 5_000  # The interval between measurements while the gateway is in use.
TOLERANCE_MS = 50  # A smaller difference is left uncorrected, because a synchronized system clock is more accurate.


class ClusterClock:
    """Starts from the system clock, and follows the nodes if their time differs."""

    def __init__(self, client: LoopClient, deadline_ms: int) -> None:
        """Create the clock. `deadline_ms` limits a measurement, and is also the interval between failed ones."""
        self._client = client
        self._deadline_ms = deadline_ms
        self._epoch_ns = time.time_ns() - time.clock_gettime_ns(monotonic.CLOCK)
        self._measure_at_ms = 0
        self.measured = asyncio.Event()  # Set once the first measurement has succeeded or failed.

    def now_ms(self) -> int:
        """Return the Unix time."""
        return (self._epoch_ns + time.clock_gettime_ns(monotonic.CLOCK)) // 1_000_000

    def refresh(self, monotonic_ms: int) -> None:
        """Start a measurement if one is due."""
        if monotonic_ms >= self._measure_at_ms:
            self._measure_at_ms = monotonic_ms + self._deadline_ms
            self._client.send(DescribeNode(UNSENT, ""), self._deadline_ms, partial(self._on_measured, monotonic_ms))

    def _on_measured(self, sent_at_ms: int, outcome: Outcome) -> None:
        self.measured.set()
        if not isinstance(outcome, NodeDescription) or not self._is_reliable(outcome):
            return
        self._measure_at_ms = sent_at_ms + MEASURE_MS
        uncertainty_ms = (monotonic.now_ms() - sent_at_ms) // 2
        behind_ms = outcome.wall_ms + uncertainty_ms - self.now_ms()
        if abs(behind_ms) > uncertainty_ms + TOLERANCE_MS:
            self._epoch_ns += behind_ms * 1_000_000

    def _is_reliable(self, node: NodeDescription) -> bool:
        """Return False if the node is starting or cut off, because it may then report its own, unchecked clock."""
        topology = self._client.topology_known
        return bool(node.wall_ms) and (topology is None or has_voting_majority(topology, node))
