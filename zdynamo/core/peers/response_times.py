"""Timeouts of background requests that follow the measured response times.

A background request that times out is started again, and its response is then ignored. With a fixed timeout, work would
never complete on a link or disk that is slower than that. A late response therefore lengthens the next timeout. A lost
message does not, so work resumes promptly after an outage.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol, cast

from zdynamo.core.component import Component
from zdynamo.core.events import Effect, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol import background
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.linearizable import RegisterPage
from zdynamo.protocol.peer import PeerMessage, ReplicaStored

TIMED_RESPONSES = frozenset((
    background.PartitionPage, background.RecordsCompared, background.Hashes, background.LeafKeys,
    background.RecordsSwapped, background.ReapHeld, background.RoundBegun, background.Reaped, RegisterPage,
    ReplicaStored, background.JournalPage,
))  # fmt: skip
TIMEOUT_MAX_MS = 120_000  # Work does not complete if its responses take longer than this.
PEAK_KEPT = 0.75  # The share of a peak that remains after a faster response.
REQUESTS_MAX = 4_096  # Requests without a response. The oldest is forgotten, and its response is not measured.


class Numbered(Protocol):
    """A request to a peer, or the response that repeats its number."""

    @property
    def request(self) -> int: ...


class ResponseTimes(Component):
    """The recent peak response time of each peer. Response types are separate, because only some need an fsync."""

    def __init__(self, step: Step) -> None:
        super().__init__(step)
        self._sent_at_ms: dict[tuple[NodeId, type, int], int] = {}
        self._peak_ms: dict[tuple[NodeId, type], int] = {}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        self._sent_at_ms = {key: at_ms for key, at_ms in self._sent_at_ms.items() if key[0] in placement.members}
        self._peak_ms = {key: peak_ms for key, peak_ms in self._peak_ms.items() if key[0] in placement.members}

    def timeout_ms(self, peers: Iterable[NodeId], response: type, min_ms: int) -> int:
        """Return how long to wait for a response of this type from all the peers."""
        peak_ms = max((self._peak_ms.get((peer, response), 0) for peer in peers), default=0)
        return max(min_ms, 2 * peak_ms)

    def send(self, peers: Sequence[NodeId], request: Numbered, response: type) -> list[Effect]:
        """Send a background request, and start to measure the time until each peer's response of this type."""
        for peer in peers:
            self._sent_at_ms[peer, response, request.request] = self._step.now_ms
        while len(self._sent_at_ms) > REQUESTS_MAX:
            del self._sent_at_ms[next(iter(self._sent_at_ms))]
        return [Send(peer, cast("PeerMessage", request)) for peer in peers]

    def on_response(self, peer: NodeId, response: type, request: int) -> None:
        """Measure a response, even if its request has timed out."""
        sent_at_ms = self._sent_at_ms.pop((peer, response, request), None)
        if sent_at_ms is not None:
            kept_ms = int(self._peak_ms.get((peer, response), 0) * PEAK_KEPT)
            self._peak_ms[peer, response] = min(max(self._step.now_ms - sent_at_ms, kept_ms), TIMEOUT_MAX_MS // 2)
