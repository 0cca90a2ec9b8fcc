"""The proposer's memory: the term of each partition, and the proposal of each busy key."""

from typing import Literal

from zdynamo.core.linearizable.commands import Command
from zdynamo.core.pending import Operation
from zdynamo.core.records.register import SEQUENCE_BITS, Register
from zdynamo.core.ring.majorities import voting_sets
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.linearizable import Accept, Prepare, RegisterVote

SEQUENCE_MAX = 2 ** (
    SEQUENCE_BITS - 1
)  # No proposal starts beyond this. The other half suffices for those in progress.


class Term:
    """This node's claim to a partition. The claim exists only in memory, so a restart ends it."""

    def __init__(self, partition: int, placement: Placement) -> None:
        self.partition = partition
        self.number = 0  # Zero while this node neither holds nor claims a term.
        self.is_held = False  # A quorum has granted the term.
        self.sequence = 0
        self.highest_seen = 0
        self.losses = 0  # Consecutive terms that were lost before a proposal completed.
        self.latency_ms = 0  # The response time of the latest vote.
        self.retry_at_ms = 0  # No term is claimed before this time.
        self.proposals: dict[bytes, Proposal] = {}  # By storage key.
        self.adopt(placement)

    def adopt(self, placement: Placement) -> None:
        """Use a view's voters."""
        self.replica_sets = voting_sets(placement.view.layout, self.partition)
        self.peers = tuple(sorted(set().union(*self.replica_sets) - {placement.me}))
        self.peers_up = tuple(peer for peer in self.peers if not placement.is_down(peer))
        self.has_quorum = self.is_quorum({placement.me, *self.peers_up})
        self.needs_peers = self.has_quorum and not self.is_quorum({placement.me})

    def is_quorum(self, nodes: set[NodeId]) -> bool:
        for owners in self.replica_sets:  # noqa: SIM110 - a generator would double the cost of this hot path
            if 2 * len(nodes.intersection(owners)) <= len(owners):
                return False
        return True

    def draw(self) -> int:
        """Return the next stamp or version."""
        self.sequence += 1
        return self.number << SEQUENCE_BITS | self.sequence


class Proposal(Operation):
    """The commands for one key. At most one batch of them is in progress, and each phase has a new request number."""

    answer_type = RegisterVote
    requests = 0  # Commands count against the admission limits individually, also while they are queued.
    phase: Literal["waiting", "preparing", "accepting"] = "waiting"
    message: Prepare | Accept
    register: Register  # The highest stamp reported so far, or the proposed register.
    votes: set[NodeId]
    holders: set[NodeId]  # The voters that have reported the stamp of `register`.
    horizon_ms = 0  # The highest partition horizon that a voter has reported.
    reaping_round = 0  # As of the start of the proposal, so that a delayed `Accept` cannot restore a reaped key.
    started_ms = 0
    retry_at_ms = 0  # When to resend the message, or to stop waiting.
    resends = 0
    has_other_layout = False  # A voter has refused because of its layout, which is a temporary condition.

    def __init__(self, key: bytes, term: Term) -> None:
        self.waiting = set()
        self.number = 0
        self.votes = set()
        self.key = key
        self.term = term
        self.queue: list[Command] = []  # A command never joins a started proposal, which could return an older value.
        self.batch: list[Command] = []
