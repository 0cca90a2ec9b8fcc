"""Proposes amendments, which are layouts that keep the owners and change only the buckets or the incarnations.

Each node proposes its own amendments, even if it is not a voter. A proposal that loses to another layout is not carried
over: the process thread derives its next request from the layout that won.
"""

from zdynamo.core.events import Randomness
from zdynamo.core.membership.cluster_state import ClusterState
from zdynamo.core.membership.events import MembershipEffect
from zdynamo.core.membership.layout_paxos import LayoutPaxos
from zdynamo.core.ring.layout import amended
from zdynamo.protocol.cluster import Layout
from zdynamo.protocol.internal import AmendLayout

RETRY_MIN_MS = 40  # The delay before a second ballot for the same layout number. It doubles with each ballot.
RETRY_MAX_MS = 1_000


class Amendments:
    """Proposes the amendments that this node requests, with a random backoff that separates competing proposers."""

    def __init__(self, cluster: ClusterState, paxos: LayoutPaxos, random: Randomness) -> None:
        self._cluster = cluster
        self._paxos = paxos
        self._random = random
        self._incarnation = 0  # The incarnation that awaits readmission, or 0.
        self._retry_ms = RETRY_MIN_MS
        self._propose_due_ms = 0

    @property
    def next_due_ms(self) -> int | None:
        """The time of the next proposal of a pending readmission."""
        return self._propose_due_ms if self._incarnation else None

    def on_layout_change(self, now_ms: int) -> None:
        """Reset the backoff, because the next layout number has a new vote."""
        self._retry_ms, self._propose_due_ms = RETRY_MIN_MS, now_ms

    def on_request(self, request: AmendLayout, now_ms: int) -> list[MembershipEffect]:
        """Propose a change of the buckets, unless it derives from an older layout. The sender repeats the request."""
        layout = self._cluster.joined_layout
        if request.number != layout.number or now_ms < self._propose_due_ms:
            return []
        return self._propose(amended(layout, request.buckets, request.incarnations), now_ms)

    def on_readmit(self, incarnation: int, now_ms: int) -> list[MembershipEffect]:
        """Propose layouts until one names this incarnation of the node's store."""
        self._incarnation = incarnation
        return self.tick(now_ms)

    def tick(self, now_ms: int) -> list[MembershipEffect]:
        """Propose a pending readmission if it is due and still necessary."""
        if not self._incarnation or now_ms < self._propose_due_ms:
            return []
        layout, me = self._cluster.joined_layout, self._cluster.me.id
        incarnations = dict(layout.incarnations)
        is_member = any(member.id == me for member in layout.members)
        if not (is_member and layout.has_linearizable("active")) or incarnations.get(me) == self._incarnation:
            self._incarnation = 0
            return []
        incarnations[me] = self._incarnation
        return self._propose(amended(layout, layout.buckets, tuple(sorted(incarnations.items()))), now_ms)

    def _propose(self, layout: Layout, now_ms: int) -> list[MembershipEffect]:
        self._propose_due_ms = now_ms + self._retry_ms + self._random.getrandbits(16) % self._retry_ms
        self._retry_ms = min(2 * self._retry_ms, RETRY_MAX_MS)
        return self._paxos.propose(layout)
