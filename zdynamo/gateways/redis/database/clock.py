"""The cluster's time, for the commands that compare or report times. Durations are sent to the nodes instead."""

import asyncio
import time
from contextlib import suppress

from zdynamo.client.api.validation import UNSENT
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.system import monotonic
from zdynamo.errors import RequestError
from zdynamo.gateways.redis.replies import Unavailable
from zdynamo.protocol.client import DescribeNode, NodeDescription
from zdynamo.protocol.identity import answers_to

RETRY_MS = 100  # After this long without a reading, all nodes are asked, so that a frozen one delays few commands.
WAIT_FRACTION = 2 / 3  # A command waits for a reading for at most this fraction of its time.
STEP_US = 1_000_000  # TIME follows a larger correction backwards, instead of standing almost still until it has passed.
ANY_NODE = ""
NO_TIME = "TRYAGAIN the command needs the time, but the gateway has reached no node with a confirmed clock"


class ClusterClock:
    """Starts from the system clock, and follows the nodes' readings. The time is only reliable just after `confirm`."""

    def __init__(self, client: LoopClient, timeout_ms: int) -> None:
        """Create the clock for commands that have this timeout."""
        self._client = client
        self._timeout_ms = timeout_ms
        self._epoch_ns = time.time_ns() - monotonic.now_ns()
        self._drawn_us = 0
        self._requested_at_ns = 0  # Of the latest reading.
        self._source = ANY_NODE  # The address that gave the latest reading.
        self._measurements: dict[str, asyncio.Task[None]] = {}  # Those in progress, by address.

    def now_ms(self) -> int:
        """Return the Unix time."""
        return (self._epoch_ns + monotonic.now_ns()) // 1_000_000

    def draw_us(self, count: int = 1) -> range:
        """Return `count` Unix times for TIME, each later than all earlier ones. Programs use them as unique IDs."""
        now_us = (self._epoch_ns + monotonic.now_ns()) // 1_000
        first_us = self._drawn_us + 1 if 0 <= self._drawn_us - now_us < STEP_US else now_us
        self._drawn_us = first_us + count - 1
        return range(first_us, first_us + count)

    async def confirm(self, left_ms: int | None = None) -> None:
        """Wait for a reading that is requested from now on. Concurrent commands share one.

        `left_ms` is the time that the command has left, by default its timeout. Raises: CommandError.
        """
        began_at_ns = monotonic.now_ns()
        wait_ms = WAIT_FRACTION * (self._timeout_ms if left_ms is None else left_ms)
        while self._requested_at_ns < began_at_ns:
            waited_ms = (monotonic.now_ns() - began_at_ns) / 1_000_000
            if waited_ms >= wait_ms:
                raise Unavailable(NO_TIME)
            self.measure(asks_all=waited_ms >= RETRY_MS)
            timeout_s = min(RETRY_MS, wait_ms - waited_ms) / 1000
            await asyncio.wait(self._measurements.values(), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)

    def measure(self, *, asks_all: bool = False) -> None:
        """Request a reading from the node that gave the last one, or from all nodes, without waiting for it."""
        addresses = {self._source}
        if asks_all and (topology := self._client.topology_known):
            addresses = {*self._client._addresses, *(member.record.addresses.client for member in topology.members)}
        sent_at_ns = monotonic.now_ns()
        for address in addresses - self._measurements.keys():
            self._measurements[address] = asyncio.create_task(self._measure(address, sent_at_ns))

    async def _measure(self, address: str, sent_at_ns: int) -> None:
        node = None
        with suppress(RequestError):  # The client was closed.
            request = DescribeNode(UNSENT, "", is_brief=True)
            node = await self._client.ask(request, self._timeout_ms, at=address, skips_queue=True)
        if isinstance(node, NodeDescription) and self._is_reliable(node):
            self._follow(node, address, sent_at_ns)
        else:
            await asyncio.sleep(RETRY_MS / 1000)
        del self._measurements[address]

    def _follow(self, node: NodeDescription, address: str, sent_at_ns: int) -> None:
        """Correct the time as far as a reading requires, which the node took at some point of the round trip.

        While the nodes' clocks are disputed, a node reports a range, within which the gateway keeps its own time.
        """
        if sent_at_ns > self._requested_at_ns:
            self._epoch_ns = max(self._epoch_ns, node.wall_ms * 1_000_000 - monotonic.now_ns())
            self._epoch_ns = min(self._epoch_ns, (node.latest_wall_ms + 1) * 1_000_000 - sent_at_ns)
            self._requested_at_ns = sent_at_ns
            self._source = address

    def _is_reliable(self, node: NodeDescription) -> bool:
        """Return True if the node is in the client's cluster, and its time is trusted."""
        topology = self._client.topology_known
        return bool(node.latest_wall_ms) and (topology is None or answers_to(node.cluster, topology.cluster))
