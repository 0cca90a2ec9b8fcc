"""Proposes amendments, which are layouts that keep the owners and change only the buckets or the voter IDs.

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
        self._voter_id = 0  # The voter ID that awaits readmission, or 0.
        self._retry_ms = RETRY_MIN_MS
        self._propose_due_ms = 0

    @property
    def next_due_ms(self) -> int | None:
        """The time of the next proposal of a pending readmission."""
        return self._propose_due_ms if self._voter_id else None

    def on_layout_change(self, now_ms: int) -> None:
        """Reset the backoff, because the next layout number has a new vote."""
        self._retry_ms, self._propose_due_ms = RETRY_MIN_MS, now_ms

    def on_request(self, request: AmendLayout, now_ms: int) -> list[MembershipEffect]:
        """Propose a change of the buckets, unless it derives from an older layout. The sender repeats the request."""
        layout = self._cluster.joined_layout
        if request.number != layout.number or now_ms < self._propose_due_ms:
            return []
        return self._propose(amended(layout, request.buckets, request.voter_ids), now_ms)

    def on_readmit(self, voter_id: int, now_ms: int) -> list[MembershipEffect]:
        """Propose layouts until one names this voter ID for the node."""
        self._voter_id = voter_id
        return self.tick(now_ms)

    def tick(self, now_ms: int) -> list[MembershipEffect]:
        """Propose a pending readmission if it is due and still necessary."""
        if not self._voter_id or now_ms < self._propose_due_ms:
            return []
        layout, me = self._cluster.joined_layout, self._cluster.me.id
        voter_ids = dict(layout.voter_ids)
        is_member = any(member.id == me for member in layout.members)
        if not (is_member and layout.has_linearizable("active")) or voter_ids.get(me) == self._voter_id:
            self._voter_id = 0
            return []
        voter_ids[me] = self._voter_id
        return self._propose(amended(layout, layout.buckets, tuple(sorted(voter_ids.items()))), now_ms)

    def _propose(self, layout: Layout, now_ms: int) -> list[MembershipEffect]:
        self._propose_due_ms = now_ms + self._retry_ms + self._random.getrandbits(16) % self._retry_ms
        self._retry_ms = min(2 * self._retry_ms, RETRY_MAX_MS)
        return self._paxos.propose(layout)
