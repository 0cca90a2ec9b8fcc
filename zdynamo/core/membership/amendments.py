"""Proposes amendments, which keep the owners and change only the buckets, drops, voter IDs or placement.

Each node proposes its own amendments, even if it is not a voter. A proposal that loses to another layout is not carried
over: the process thread derives its next request from the layout that won.
"""

from msgspec.structs import replace

from zdynamo.core.membership.cluster_state import ClusterState
from zdynamo.core.membership.events import MembershipEffect
from zdynamo.core.membership.layout_paxos import LayoutPaxos
from zdynamo.core.ring.layout import amended
from zdynamo.protocol.internal import AmendLayout


class Amendments:
    """Proposes the amendments that this node requests."""

    def __init__(self, cluster: ClusterState, paxos: LayoutPaxos) -> None:
        self._cluster = cluster
        self._paxos = paxos
        self._voter_id = 0  # The voter ID that awaits readmission, or 0.

    def on_request(self, request: AmendLayout, now_ms: int) -> list[MembershipEffect]:
        """Propose the amendment, unless it derives from an older layout. The sender repeats the request."""
        layout = self._cluster.joined_layout
        if request.number != layout.number or not self._paxos.is_due(now_ms):
            return []
        if request.converts:
            layout = replace(layout, placement="pending")
        return self._paxos.propose(amended(layout, request.buckets, request.voter_ids, request.drops), now_ms)

    def on_readmit(self, voter_id: int, now_ms: int) -> list[MembershipEffect]:
        """Propose layouts until one names this voter ID for the node."""
        self._voter_id = voter_id
        return self.tick(now_ms)

    def tick(self, now_ms: int) -> list[MembershipEffect]:
        """Propose an empty amendment until the layout has passed this node's fork, and then a pending readmission."""
        layout, me = self._cluster.joined_layout, self._cluster.me.id
        if self._cluster.fork:
            return self._paxos.propose(amended(layout, layout.buckets, layout.voter_ids), now_ms)
        if not self._voter_id or not self._paxos.is_due(now_ms):
            return []
        voter_ids = dict(layout.voter_ids)
        is_member = me in layout.member_ids
        if not (is_member and layout.has_linearizable("active")) or voter_ids.get(me) == self._voter_id:
            self._voter_id = 0
            return []
        voter_ids[me] = self._voter_id
        return self._paxos.propose(amended(layout, layout.buckets, tuple(sorted(voter_ids.items()))), now_ms)
