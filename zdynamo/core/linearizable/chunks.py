"""Writes a chunk of keys with one `Ballots` to each voter, and without a proposal for each key.

A key is executed only if a proposal would send its `Accept` at once: this node holds the term, needs no `Prepare`, and
has no command for the key. Nothing then marks the key as busy. A later command sees the register of an abandoned
proposal, which it builds on or confirms with a quorum.

The ballots are sent once. Unless a quorum grants all of them, their keys have unknown outcomes, and the client's
retries find the receipts.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import asdict

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.chunks import undecided
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.linearizable.commands import Command
from zdynamo.core.linearizable.proposals import Nodes, Term, VoterSet
from zdynamo.core.linearizable.proposer import Proposer
from zdynamo.core.linearizable.steps import is_blocked
from zdynamo.core.pending import Operation
from zdynamo.core.records.register import decode_register
from zdynamo.core.ring.majorities import majority_of
from zdynamo.protocol.chunks import build_all, columns_of
from zdynamo.protocol.client import ANY_VERSION, KeysServed, Mutate, OutcomeUnknown, WriteKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import storage_keys
from zdynamo.protocol.linearizable import (
    BUNDLE_BYTES_MAX,
    CONTENT_TYPE_MAX,
    TIME_MS_MAX,
    VALUE_BYTES_MAX,
    Accept,
    Ballots,
    BallotVotes,
)

Respond = Callable[[list[Any], int], list[Effect]]  # Takes the results of a chunk, and the fsync that they wait for.


class ChunkVote(Operation):
    """The vote on the executed keys of a chunk. They all have the same voters."""

    answer_type = BallotVotes
    voters: VoterSet
    votes: Nodes  # The voters that have granted every ballot.
    fsync = 0  # This node's own votes count from then on.

    def __init__(self, request: bytes, count: int, respond: Respond) -> None:
        super().__init__()
        self.request = request
        self.respond = respond
        self.results: list[Any] = [None] * count  # Valid once the ballots are committed.
        self.ballots: list[Accept] = []
        self.terms: dict[int, int] = {}  # The number of the term in each of their partitions.


class LinearizableChunks(Service):
    """Serves `WriteKeys` in linearizable buckets, and executes the chunks of steps (`step_chunks.py`)."""

    def __init__(self, context: NodeContext, proposer: Proposer) -> None:
        super().__init__(context)
        self._proposer = proposer

    @property
    def can_write(self) -> bool:
        """True unless the state of this node could make it refuse a write."""
        return self._clock.is_trusted and self._store.disk_space == "enough"

    def write(self, client: bytes, request: WriteKeys, due_ms: int) -> list[Effect]:
        """Serve a client's chunk."""
        if not (self.can_write and _is_acceptable(request)):
            return undecided(client, request)
        keys = storage_keys(request.bucket.encode(), request.keys, self._placement.partitions, self._placement.grouped)
        ttl_ms = self._buckets.of(request.bucket).expiry_ms if request.ttl_ms < 0 else request.ttl_ms
        shared = asdict(request) | {"ttl_ms": ttl_ms, "version": 0 if request.condition else ANY_VERSION}
        commands = [
            Command(client, mutate.request, key, key[0] << 8 | key[1], 0, mutate, expects_done=True)
            for key, mutate in zip(keys, build_all(Mutate, columns_of(request), shared), strict=True)
        ]

        def respond(results: list[Any], fsync: int) -> list[Effect]:
            return [Reply(client, KeysServed(request.request, tuple(results)), after=fsync)]

        return self.execute(request.request, commands, due_ms, respond)

    def execute(self, request: bytes, commands: list[Command], due_ms: int, respond: Respond) -> list[Effect]:
        """Execute the commands that need only an `Accept`, and ask for the votes. The result of any other is None."""
        vote = ChunkVote(request, len(commands), respond)
        self._stage(vote, commands)
        if not vote.ballots:
            return respond(vote.results, 0)
        for name in ("linearizable.writes", "linearizable.proposals", "linearizable.bundled"):
            self._counters[name] += len(vote.ballots)
        vote.fsync = self._store.syncs.requested
        vote.votes = vote.voters.me
        vote.waiting = set(vote.voters.peers_up)
        vote.requests = len(vote.ballots)
        vote.due_ms = vote.deadline_at_ms = due_ms
        self._pending.add(vote, self)
        message = Ballots(vote.number, tuple(vote.ballots))
        fsync = self._proposer.bundles.fsync_before(vote.ballots)
        return [*(Send(peer, message, fsync) for peer in vote.voters.peers_up), *self._advance(vote)]

    def _stage(self, vote: ChunkVote, commands: list[Command]) -> None:
        """Stage the new registers, and add their ballots to the vote until these fill a bundle."""
        replica, queues = self._replica, self._proposer.waiting.queues
        partition, term = -1, None
        for position, command in enumerate(commands):
            key = command.key
            if command.partition != partition:  # Clients order the keys by partition.
                partition = command.partition
                term = self._term_for(vote, partition)
                reaping_round, horizon_ms = self._partitions[partition].round, replica.votes.horizon_ms(partition)
            if term is None or key in term.proposals or key in queues:
                continue
            encoded = replica.fetch(key)
            register = decode_register(encoded)
            if register.lease_ms or not (term.is_prepared or register.term == term.number):
                continue
            if register.intent and is_blocked(command, register.intent):
                continue
            ballot = self._proposer.execute(term, [command], register, encoded, reaping_round, horizon_ms)
            if replica.accept(ballot):  # Nothing was stored.
                continue
            vote.ballots.append(ballot)
            vote.results[position] = command.response
            vote.size += len(ballot.record)
            if vote.size > BUNDLE_BYTES_MAX:
                return

    def _term_for(self, vote: ChunkVote, partition: int) -> Term | None:
        """Return a partition's term if its keys can join the vote."""
        term = self._proposer.ready_term(partition)
        if term is None or (vote.terms and term.voters is not vote.voters):
            return None
        vote.voters = term.voters
        vote.terms[partition] = term.number
        return term

    def on_response(self, voter: NodeId, message: BallotVotes, vote: ChunkVote) -> list[Effect]:
        if not self._pending.stop_waiting(vote, voter):
            return []
        if message.votes == (None,) * len(vote.ballots):
            vote.votes |= {voter}
        return self._advance(vote)

    def on_failure(self, voter: NodeId, vote: ChunkVote, *, unavailable: bool = False) -> list[Effect]:
        return self._advance(vote) if self._pending.stop_waiting(vote, voter) else []

    def on_timeout(self, vote: ChunkVote) -> list[Effect]:
        return self._fail(vote)

    def _advance(self, vote: ChunkVote) -> list[Effect]:
        """Commit once a quorum has granted the ballots, if a proposal could: in the same layout and terms."""
        if not vote.voters.is_quorum(vote.votes):
            return [] if vote.voters.is_quorum(vote.votes | vote.waiting) else self._fail(vote)
        terms = {term.partition: term.number for term in map(self._proposer.ready_term, vote.terms) if term}
        if vote.ballots[0].layout != self._placement.layout or terms != vote.terms:
            return self._fail(vote)
        self._pending.mark_succeeded(vote)
        return self._respond(vote, vote.results)

    def _fail(self, vote: ChunkVote) -> list[Effect]:
        needed = majority_of(vote.voters.replica_sets[0])
        unknown = OutcomeUnknown(vote.request, needed, min(needed - 1, len(vote.votes)))
        return self._respond(vote, [result and unknown for result in vote.results])

    def _respond(self, vote: ChunkVote, results: list[Any]) -> list[Effect]:
        self._pending.drop(vote)
        return vote.respond(results, vote.fsync)


def _is_acceptable(request: WriteKeys) -> bool:
    """Return True if no key of the chunk is invalid, or needs its context checked."""
    return (
        not request.contexts
        and 0 < request.issued_ms < TIME_MS_MAX
        and max(map(len, request.values), default=0) <= VALUE_BYTES_MAX
        and max(map(len, request.content_types), default=0) <= CONTENT_TYPE_MAX
    )
