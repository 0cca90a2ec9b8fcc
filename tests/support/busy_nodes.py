"""Client cores and three nodes of limited capacity that fall silent in turn, in virtual time.

The nodes share one queue, because each is a replica of every put. A retried put costs as much as four first attempts,
because it reads the replicas and is not batched.
"""

from heapq import heappush

from client.engine.test_core import A, B, C, member
from client.engine.test_health import NODE
from msgspec.structs import replace

from support.capacity import Cluster
from zdynamo.client.engine.events import Answered
from zdynamo.protocol.client import DescribeNode, KeysListed, ListKeys, Put, Topology


class BusyNodes(Cluster):
    def __init__(self, per_s, *, silent_ms=0, every_ms=1_000, ping_ms_max=0, **options):
        self.ping_ms_max = ping_ms_max  # The longest wait of a ping in the queue, which is short if turns are short.
        self.silent_ms = silent_ms
        self.every_ms = every_ms
        self.first_attempts = 0
        self.retries = 0
        super().__init__(per_s, **options)

    def step(self, core, event):
        turn, elapsed_ms = divmod(self.now_ms, self.every_ms)
        is_silent = elapsed_ms >= self.every_ms - self.silent_ms
        if is_silent and isinstance(event, Answered) and event.address == (A, B, C)[turn % 3]:
            self._deliver(core, event, at_ms=(turn + 1) * self.every_ms)
        else:
            super().step(core, event)

    def _serve(self, core, address, message):
        self.busy_until_ms = max(self.busy_until_ms, self.now_ms)
        if isinstance(message, DescribeNode):  # Connections take turns, and a ping needs no replica.
            pong = replace(NODE, request=message.request)
            served_at_ms = min(self.busy_until_ms, self.now_ms + self.ping_ms_max)
            return self._deliver(core, Answered(address, pong), at_ms=served_at_ms + self.distance_ms)
        if isinstance(message, ListKeys):
            page = KeysListed(message.request, (), b"", False)
            return self._deliver(core, Answered(address, page), at_ms=self.busy_until_ms + self.distance_ms)
        if message.request in self.received:
            self.retries += 1
            self.busy_until_ms += 3 * 1000 / self.per_s
        elif isinstance(message, Put):
            self.first_attempts += 1
        return super()._serve(core, address, message)

    def _deliver(self, core, event, at_ms):
        heappush(self._responses, (at_ms, next(self._numbers), core, event))


class PausedNodes(BusyNodes):
    """No node responds before `resumed_at_ms`."""

    resumed_at_ms = 0

    def step(self, core, event):
        if isinstance(event, Answered) and self.now_ms < self.resumed_at_ms:
            self._deliver(core, event, at_ms=self.resumed_at_ms)
        else:
            super().step(core, event)


class FaultyOwner(BusyNodes):
    """The other nodes report the node C in `state`. If that is "down", C stays connected but never responds."""

    def __init__(self, per_s, *, state, **options):
        self.state = state
        super().__init__(per_s, **options)

    def step(self, core, event):
        if isinstance(event, Answered) and isinstance(event.answer, Topology):
            members = (member(A, "alive"), member(B, "alive"), member(C, self.state))
            event = Answered(event.address, replace(event.answer, members=members))
        super().step(core, event)

    def _serve(self, core, address, message):
        if address != C or self.state != "down":
            super()._serve(core, address, message)
