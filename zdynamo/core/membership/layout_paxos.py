"""Decides each layout number with one instance of Paxos (Lamport, Paxos Made Simple, 2001).

The voters are the nodes that serve reads under the current layout. A voter persists its promise or vote before it
responds. A voter with a lost or stale disk first performs a recall: it obtains promises from enough voters to intersect
every majority, and adopts their highest vote. If too few voters have intact disks, it needs a response from all.

A recall cannot recover a promise that only its proposer knows. Voters therefore persist the recalls that they serve,
and report them with every promise. A proposer that learns of a recall starts a new ballot, which discards the lost
promise. It also ignores the node that the recalling process replaced, because that node may still be running.
"""

from collections.abc import Iterable, Set

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.core.events import Send
from zdynamo.core.membership.cluster_state import ClusterState
from zdynamo.core.membership.events import MembershipEffect, Persist, SavedVote
from zdynamo.core.membership.validation import LEAP_MAX
from zdynamo.core.ring.layout import is_genuine
from zdynamo.protocol.cluster import Layout, NodeId, is_quorum
from zdynamo.protocol.epochs import is_replaced
from zdynamo.protocol.layouts import (
    Ballot,
    LayoutAccept,
    LayoutAccepted,
    LayoutPrepare,
    LayoutPromise,
    PaxosMessage,
    Recall,
)

NOBODY = Ballot()
RECALL_MS = 1_000  # Interval between recall attempts.


class Proposal(Struct):
    """The state of this node's current ballot."""

    number: int
    ballot: Ballot
    layout: Layout | None  # None during a recall.
    heard: dict[NodeId, LayoutPromise] = {}
    is_voting: bool = False  # A quorum has promised, so the layout is fixed for this ballot.
    votes: set[NodeId] = set()


class LayoutPaxos:
    """This node's Paxos acceptor and proposer."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        self._proposal: Proposal | None = None
        self._voters: tuple[Layout | None, set[NodeId]] = None, set()  # A layout and its cached voters.
        self._attempts = 0  # The highest attempt number seen.
        self._recalls: set[Recall] = set()  # All were known before the current ballot began.
        self._recall_due_ms = 0
        self._may_outbid = False  # One immediate retry per recall attempt, so that proposers cannot starve it.
        self._told: set[NodeId] = set()  # Members whose tables this process has received.

    @property
    def voters(self) -> set[NodeId]:
        """The nodes that serve reads under the current layout."""
        layout, _ = self._voters
        if layout is not self._cluster.layout:
            assert self._cluster.layout is not None
            layout = self._cluster.layout
            self._voters = layout, layout.voters
        return self._voters[1]

    def told(self, member: NodeId) -> None:
        """Record the receipt of a member's table, which would have revealed a stale data directory."""
        self._told.add(member)

    def propose(self, layout: Layout) -> list[MembershipEffect]:
        """Start a ballot for `layout`, unless a recall is pending. A layout with earlier votes takes precedence."""
        return [] if self._has_forgotten else self._bid(layout)

    def tick(self, now_ms: int) -> list[MembershipEffect]:
        """Start or retry a recall if this node has lost its votes, before another voter can lose them too."""
        cluster = self._cluster
        assert cluster.layout is not None
        number = cluster.layout.number + 1
        if not self._has_forgotten or now_ms < self._recall_due_ms:
            return []
        self._recall_due_ms, self._may_outbid = now_ms + RECALL_MS, True
        return self._bid(None) if self._others else self._recalled(number, NOBODY, NOBODY, None)

    def hears(self, sender: NodeId, message: PaxosMessage) -> list[MembershipEffect]:
        """Handle a Paxos message. The caller then checks `decided`."""
        cluster = self._cluster
        assert cluster.layout is not None
        number = message.layout.number if isinstance(message, LayoutAccept) else message.number
        ballot = message.promised if isinstance(message, LayoutPromise) else message.ballot
        if ballot.attempt > max(self._attempts, cluster.vote.promised.attempt) + LEAP_MAX:  # Could exhaust the numbers.
            return []
        if number != cluster.layout.number + 1:
            asks = isinstance(message, LayoutPrepare | LayoutAccept) and number <= cluster.layout.number
            return [Send(sender, cluster.table_for(sender, answer=False))] if asks and sender != cluster.me.id else []
        match message:
            case LayoutPromise() | LayoutAccepted() if self._is_replaced(sender, message.generation):
                return []
            case LayoutPrepare():
                return self._bid_heard(sender, message)
            case LayoutPromise():
                return self._promised(sender, message)
            case LayoutAccept():
                return self._vote(sender, message)
            case LayoutAccepted():
                return self._voted(sender, message)

    def _is_replaced(self, voter: NodeId, generation: int) -> bool:
        return any(each.member == voter and is_replaced(generation, by=each.generation) for each in self._recalls)

    @property
    def _has_forgotten(self) -> bool:
        """True if this node may have lost a vote on the next layout."""
        cluster = self._cluster
        assert cluster.layout is not None
        forgot = cluster.vote.recalled != cluster.layout.number + 1 <= cluster.votes_forgotten_to
        return forgot and cluster.me.id in self.voters

    @property
    def decided(self) -> Layout | None:
        """The layout that this node proposed, once a quorum has voted for it."""
        proposal = self._proposal
        return proposal.layout if proposal and self._is_quorum(proposal.votes) else None

    def _is_quorum(self, nodes: Set[NodeId]) -> bool:
        return is_quorum(nodes, self.voters, self._cluster.table.removed)

    @property
    def _others(self) -> set[NodeId]:
        """The other voters, excluding removed members."""
        return {record.id for record in self._cluster.others if record.id in self.voters}

    def _is_whole(self, heard: dict[NodeId, LayoutPromise]) -> bool:
        """Return True if a recall is complete: all responded, or the intact responders intersect every majority."""
        remember = sum(not each.forgot for each in heard.values())
        return remember * 2 >= len(self.voters) or heard.keys() == self._others

    def _bid(self, layout: Layout | None) -> list[MembershipEffect]:
        cluster = self._cluster
        assert cluster.layout is not None
        self._attempts = max(self._attempts, cluster.vote.promised.attempt) + 1
        number, ballot = cluster.layout.number + 1, Ballot(self._attempts, cluster.me.process_id)
        if self._proposal is not None and self._proposal.number != number:
            self._recalls.clear()
        self._recalls.update(cluster.vote.recalls)
        if layout is None:
            self._recalls.add(Recall(cluster.me.id, cluster.me.generation, cluster.me.process_id))
        self._proposal = Proposal(number, ballot, layout)
        return self._tell_voters(LayoutPrepare(number, ballot, layout is None, cluster.me.generation))

    def _tell_voters(self, message: LayoutPrepare | LayoutAccept) -> list[MembershipEffect]:
        effects: list[MembershipEffect] = []
        for voter in sorted(self.voters):
            effects += self._tell(voter, message)
        return effects

    def _tell(self, to: NodeId, message: PaxosMessage) -> list[MembershipEffect]:
        """Send a message, or handle it immediately if this node is the recipient."""
        return self.hears(to, message) if to == self._cluster.me.id else [Send(to, message)]

    @property
    def _remembers(self) -> bool:
        """True if this node can trust its saved vote. It first needs a peer's table to rule out a stale disk."""
        return not self._has_forgotten and (bool(self._told) or not self._others)

    def _bid_heard(self, sender: NodeId, message: LayoutPrepare) -> list[MembershipEffect]:
        cluster = self._cluster
        if not self._remembers:
            return self._promise(sender, message, forgot=True) if message.recalls and sender != cluster.me.id else []
        return self._promise(sender, message, forgot=False)

    def _promise(self, sender: NodeId, message: LayoutPrepare, *, forgot: bool) -> list[MembershipEffect]:
        """Promise to reject lower ballots, and report this node's vote and the recalls that it knows."""
        cluster = self._cluster
        if message.ballot > cluster.vote.promised:
            cluster.vote = replace(cluster.vote, promised=message.ballot)
        if message.recalls:
            recall = Recall(sender, message.generation, message.ballot.process_id)
            cluster.vote = replace(cluster.vote, recalls=_add_recalls(cluster.vote.recalls, [recall]))
        vote, generation = cluster.vote, cluster.me.generation
        heard = LayoutPromise(message.number, vote.promised, vote.voted, vote.layout, forgot, generation, vote.recalls)
        return [Persist(cluster.saved), *self._tell(sender, heard)]

    def _recalled(self, number: int, promised: Ballot, voted: Ballot, layout: Layout | None) -> list[MembershipEffect]:
        """Complete a recall. A lost vote can concern at most the next number, or peers would know a later layout."""
        cluster = self._cluster
        cluster.votes_forgotten_to = min(cluster.votes_forgotten_to, number + 1)
        recalls = _add_recalls(cluster.vote.recalls, self._recalls)
        cluster.vote = SavedVote(max(promised, cluster.vote.promised), voted, layout, number, recalls)
        cluster.is_rejoining = False  # Enough peers have accepted this node's epoch.
        self._proposal = None
        return [Persist(cluster.saved)]

    def _promised(self, sender: NodeId, message: LayoutPromise) -> list[MembershipEffect]:
        """Count a promise. With a quorum, request votes for the highest reported vote, or else for the proposal."""
        proposal = self._proposal
        self._attempts = max(self._attempts, message.promised.attempt)
        if proposal is None or proposal.number != message.number or proposal.is_voting or sender in proposal.heard:
            return []
        if not self._recalls.issuperset(message.recalls):
            self._recalls.update(message.recalls)
            return self._bid(proposal.layout)
        if message.promised != proposal.ballot:  # The voter promised another ballot.
            again, self._may_outbid = self._may_outbid and proposal.layout is None, False
            return self._bid(None) if again else []
        proposal.heard[sender] = message
        best = max(proposal.heard.values(), key=lambda heard: heard.voted)
        if proposal.layout is None:
            if not self._is_whole(proposal.heard):
                return []
            return self._recalled(message.number, proposal.ballot, best.voted, best.layout)
        if not self._is_quorum(proposal.heard.keys()):
            return []
        proposal.is_voting = True
        proposal.layout = best.layout or proposal.layout
        return self._tell_voters(LayoutAccept(proposal.ballot, proposal.layout))

    def _vote(self, sender: NodeId, message: LayoutAccept) -> list[MembershipEffect]:
        cluster, number = self._cluster, message.layout.number
        if not self._remembers or not is_genuine(message.layout, cluster.constants):
            return []
        if message.ballot < cluster.vote.promised:
            return []
        cluster.vote = replace(cluster.vote, promised=message.ballot, voted=message.ballot, layout=message.layout)
        return [
            Persist(cluster.saved),
            *self._tell(sender, LayoutAccepted(number, message.ballot, cluster.me.generation)),
        ]

    def _voted(self, sender: NodeId, message: LayoutAccepted) -> list[MembershipEffect]:
        if self._proposal is not None and message.ballot == self._proposal.ballot:
            self._proposal.votes.add(sender)
        return []


def _add_recalls(known: Iterable[Recall], added: Iterable[Recall]) -> tuple[Recall, ...]:
    """Return the union. To bound its size, an added recall supersedes its member's recalls of earlier generations."""
    recalls = set(known)
    for new in sorted(added):
        recalls = {old for old in recalls if old.member != new.member or old.generation >= new.generation} | {new}
    return tuple(sorted(recalls))
