"""The proposer's memory: the term of each partition, the proposal of each busy key, and the bundles in flight."""

from functools import cache
from typing import Literal

from zdynamo.core.linearizable.commands import Command
from zdynamo.core.pending import Operation
from zdynamo.core.records.register import SEQUENCE_BITS, Register, decode_register
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.linearizable import Ballot, Ballots, RegisterVote

# No proposal starts beyond this. The other half suffices for those in progress.
SEQUENCE_MAX = 2 ** (SEQUENCE_BITS - 1)

Nodes = frozenset[NodeId]
ReplicaSets = tuple[tuple[NodeId, ...], ...]


class VoterSet:
    """The voters of all partitions that have the same owners, under one view."""

    def __init__(self, replica_sets: ReplicaSets, placement: Placement) -> None:
        self.replica_sets = replica_sets
        self.is_quorum = cache(self._is_quorum)  # One entry for each subset of the voters that has occurred.
        self.me = frozenset((placement.me,))
        self.peers = tuple(sorted(set().union(*replica_sets) - self.me))
        self.ids = [each for each in placement.view.layout.voter_ids if each[0] in self.me.union(self.peers)]
        self.peers_up = placement.others_up(self.peers)
        self.has_quorum = self.is_quorum(self.me.union(self.peers_up))
        self.needs_peers = self.has_quorum and not self.is_quorum(self.me)
        self.fastest: tuple[NodeId, ...] = ()  # The peers that recently were the first to complete a quorum.
        self.fastest_until_ms = 0  # They must prove that again after this time.
        self.asks_all_until_ms = 0  # Set when they have failed to respond.

    def _is_quorum(self, nodes: Nodes) -> bool:
        return all(2 * len(nodes.intersection(owners)) > len(owners) for owners in self.replica_sets)


class Term:
    """This node's claim to a partition. The claim exists only in memory, so a restart ends it."""

    def __init__(self, partition: int, voters: VoterSet) -> None:
        self.partition = partition
        self.voters = voters
        self.number = 0  # Zero while this node neither holds nor claims a term.
        self.is_held = False  # A quorum has granted the term.
        self.matching = voters.me  # The voters that had this node's register digest after they granted the term.
        self.is_prepared = False  # They form a quorum, so no write needs a `Prepare`.
        self.horizon_ms = 0  # The highest partition horizon that a matching voter has reported.
        self.sequence = 0
        self.highest_seen = 0
        self.losses = 0  # Consecutive terms that were lost before a proposal completed.
        self.latency_ms = 0  # The response time of the latest vote.
        self.retry_at_ms = 0  # No term is claimed before this time.
        self.proposals: dict[bytes, Proposal] = {}  # By storage key.

    def add_matching(self, voter: Nodes, horizon_ms: int) -> None:
        """Count a voter that has granted the term and has this node's register digest."""
        self.matching |= voter
        self.horizon_ms = max(self.horizon_ms, horizon_ms)
        self.is_prepared = self.voters.is_quorum(self.matching)

    def end(self) -> None:
        """Forget the term and the votes for it."""
        self.number = 0
        self.is_held = False
        self.matching = self.voters.me
        self.is_prepared = False

    def draw(self) -> int:
        """Return the next stamp or version."""
        self.sequence += 1
        return self.number << SEQUENCE_BITS | self.sequence


class Proposal:
    """The commands for one key. At most one batch of them is in progress."""

    phase: Literal["waiting", "preparing", "accepting"]
    index: int  # Its place in `bundle`.
    register: Register  # The highest stamp reported so far, or the proposed register.
    encoded: bytes  # The record of `register` before the commands were applied, or b"" if there is none.
    votes: Nodes
    holders: Nodes  # The voters that have reported the stamp of `register`.
    has_writes: bool  # The batch has a command other than a read.
    horizon_ms: int  # The highest partition horizon that a voter has reported. Only a key without a register needs it.
    reaping_round: int  # As of the start of the proposal, so that a delayed `Accept` cannot restore a reaped key.
    started_ms: int
    has_other_layout: bool  # A voter has refused because of its layout, which is a temporary condition.
    window_bytes = 0  # Its part of the `ProposalWindow`.
    is_misplaced = False  # The bucket has been re-created with another grouping since `key` was derived.

    def __init__(self, term: Term, command: Command) -> None:
        self.key = command.key
        self.term = term
        self.queue = [command]  # A command never joins a started proposal, which could return an older value.
        self.batch: list[Command] = []
        self.bundle: Bundle | None = None  # Carries the current phase.

    @property
    def needs_clock(self) -> bool:
        """True if the key has an expiry time, or the batch may give it one."""
        return self.register.expires_ms > 0 or any(command.sets_expiry for command in self.batch)

    def merge_report(self, voter: Nodes, vote: RegisterVote) -> bool:
        """Merge a voter's response to `Prepare`. Return False if its register is invalid."""
        if vote.stamp > self.register.stamp:
            try:
                register = decode_register(vote.record)
            except Malformed:
                return False
            if register.stamp != vote.stamp:
                return False
            self.register, self.encoded, self.holders = register, vote.record, frozenset()
        if vote.stamp == self.register.stamp:
            self.holders |= voter
        self.horizon_ms = max(self.horizon_ms, vote.horizon_ms)
        return True

    def take_repeats(self, batch: list[Command]) -> list[Command]:
        """Remove the queued attempts of a committed batch's writes, such as hedges, and give them the same responses.

        Steps are no repeats, because all steps of a transaction have its request ID.
        """
        responses = {(each.request, each.mutate.issued_ms): each.response for each in batch if each.mutate}
        for each in self.queue:
            mutate = None if each.step else each.mutate
            each.response = responses.get((each.request, mutate.issued_ms)) if mutate else None
        repeats = [command for command in self.queue if command.response]
        self.queue = [command for command in self.queue if not command.response]
        return repeats


def has_writes(batch: list[Command]) -> bool:
    for command in batch:  # noqa: SIM110 - a generator would double the cost of this hot path
        if command.mutate or command.is_rewrite or command.step:
            return True
    return False


class Bundle(Operation):
    """Proposals that share one message to each voter, one response from each, and one timer.

    A bundle without ballots only times the wait of a proposal that cannot start yet.
    """

    answer_type: type = RegisterVote  # `BallotVotes` for several ballots.
    requests = 0  # Commands count against the admission limits individually, also while they are queued.
    message: Ballot | Ballots
    retry_at_ms = 0  # When to ask the spares, to resend the message, or to stop waiting.
    resends = 0
    fsync = 0  # The message leaves after this fsync.
    value_bytes = 0  # The size of the value, if the bundle has one large proposal.

    def __init__(self, voters: VoterSet) -> None:
        self.voters = voters
        self.waiting = set()
        self.number = 0
        self.spares: tuple[NodeId, ...] = ()  # The live voters that have not been asked.
        self.ballots: list[Ballot] = []
        self.proposals: dict[int, Proposal] = {}  # By the index of their ballots, until they leave the bundle.
