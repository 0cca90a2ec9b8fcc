"""The proposer: executes the commands of each key, one proposal at a time.

Any voting owner may claim the next *term* of a partition, with the `Prepare` that also reads the first key. There is no
election and no lease. The holder of a term needs one round trip for most operations:

- A write builds on the local register if that was written in the held term. Otherwise it first reads the highest stamp
  from a quorum. The result is stored under a new stamp and is committed once a quorum has accepted it.
- A read always queries a quorum. The value is returned directly only if a quorum has it from the held term. Agreement
  on an older stamp proves nothing, because anti-entropy also copies uncommitted registers. Such a register, like an
  expired one, is first rewritten under a new stamp.

A majority of a key's owners can be a minority of the members, all with wrong clocks. A proposer whose clock is not
trusted therefore refuses the keys that have, or would get, an expiry time.
"""

from zdynamo.core.component import Handlers
from zdynamo.core.congestion import LARGE_BYTES, RETRY_READ_MS, SMALL_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Randomness, Send
from zdynamo.core.linearizable.commands import Command, Executor, read
from zdynamo.core.linearizable.proposals import SEQUENCE_MAX, Proposal, Term
from zdynamo.core.pending import answer
from zdynamo.core.records.register import decode_register, encode_register
from zdynamo.core.records.terms import clock_term
from zdynamo.core.ring.majorities import majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.errors import Malformed
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import DISK_FULL, Found, OutcomeUnknown, Overloaded, QuorumNotMet, Refused, Stale
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.levels import REVISIONS_LEVEL
from zdynamo.protocol.linearizable import TERM_MAX, Accept, Prepare, RegisterVote
from zdynamo.protocol.peer import DataAnswer, ReplicaRefused

BATCH_COMMANDS_MAX = 128  # Further commands wait for the next proposal.
BACKOFF_MS_MIN = 2  # The shortest random delay before a claim, after two consecutive terms were lost.
BACKOFF_LATENCIES_MAX = 10  # The longest, as a multiple of the latency of a vote.
LATENCY_MS_MIN, LATENCY_MS_MAX = 10, 200  # A measured latency is clamped to this range, plus the round trip.
STORED_BYTES_PER_MS = 8 * 2**10  # Assumed speed at which a busy voter merges and fsyncs a large value.
LOSSES_KEPT_MS = 1_000
REWRITES_MAX = 256  # Concurrent rewrites for tombstone GC. Further ones are left to a later pass.
REWRITE_DEADLINE_MS = 5_000
NOT_VOTING = "this node cannot vote on the key: retry, and run zdynamo status to see whether recovery is needed"
UNTRUSTED_CLOCK = (
    "expiry needs a confirmed clock, but this node has reached too few members: retry, or use another node"
)
NO_SPACE = f"the disk is full {DISK_FULL}: free disk space"


class Proposer(Service):
    """Runs the proposals of this node. The methods follow the order of a proposal's steps."""

    def __init__(self, context: NodeContext, random: Randomness) -> None:
        super().__init__(context)
        self._random = random
        self._votes = self._replica.votes
        self._executor = Executor(self._clock, self._limits)
        self._terms: dict[int, Term] = {}  # By partition.
        self._rewrites = 0

    def handlers(self) -> Handlers:
        return {RegisterVote: self._on_vote}

    def can_propose(self, partition: int, placement: Placement) -> bool:
        """Return True if this node is a voting owner. Incoming owners vote but do not propose."""
        is_voter = partition in placement.read_here and self._votes.can_vote(partition, placement)
        return is_voter and self._partitions[partition].state != "quarantining"

    def submit(self, command: Command, placement: Placement, now: Now) -> list[Effect]:
        """Queue a command. It receives exactly one response, by its deadline."""
        key, partition = command.key, command.partition
        term = self._terms.get(partition) or self._terms.setdefault(partition, Term(partition, placement))
        self._pending.unanswered += 1
        self._pending.bytes_in_flight += command.size
        proposal = term.proposals.get(key)
        if proposal is None:
            proposal = term.proposals[key] = Proposal(key, term)
            proposal.queue.append(command)
            return self._start(proposal, placement, now)
        proposal.queue.append(command)
        if command.deadline_at_ms < proposal.due_ms:
            self._pending.reschedule(proposal, command.deadline_at_ms)
        return []

    def rewrite(self, key: bytes, timeout_ms: int, placement: Placement, now: Now) -> list[Effect]:
        """Store a register on all voters under a new stamp, deleting an expired value, so that it can be reaped."""
        if self._rewrites >= REWRITES_MAX:
            self._counters["repairs.skipped"] += 1
            return []
        self._rewrites += 1
        deadline_ms = max(REWRITE_DEADLINE_MS, 2 * timeout_ms)  # A claim, and then a vote.
        partition, deadline_at_ms = partition_of_storage_key(key), now.monotonic_ms + deadline_ms
        command = Command(self._on_rewritten, b"", key, partition, deadline_at_ms, is_rewrite=True)
        return self.submit(command, placement, now)

    def _on_rewritten(self, response: DataAnswer) -> list[Effect]:
        self._rewrites -= 1
        return []

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> list[Effect]:
        """Give up all terms on a new layout, because votes count only under one layout number."""
        effects: list[Effect] = []
        self._executor.has_revisions = placement.level >= REVISIONS_LEVEL
        for term in self._terms.values():
            term.adopt(placement)
        if before is None or before.layout == placement.layout:
            return effects
        for term in self._terms.values():  # End all terms first: a failed command may submit others.
            self._end(term)
            term.losses = term.retry_at_ms = 0
        for term in list(self._terms.values()):
            effects += self._resume(term, placement, now)
        return effects

    # Step 1: start a proposal, with a claim if this node has no term.

    def _start(self, proposal: Proposal, placement: Placement, now: Now) -> list[Effect]:
        """Start the next proposal of a key that has none in progress, or forget the key if no command is queued."""
        term, partition = proposal.term, proposal.term.partition
        self._pending.drop(proposal)
        if not proposal.queue:
            del term.proposals[proposal.key]
            return []
        is_outbid = term.number < term.highest_seen or term.number < self._votes.promised(partition)
        if term.number and (is_outbid or term.sequence > SEQUENCE_MAX):
            return self._give_up(term, placement, now)
        if not term.is_held and (term.number or now.monotonic_ms < term.retry_at_ms):
            proposal.phase, proposal.waiting, proposal.votes, proposal.size = "waiting", set(), {placement.me}, 0
            self._track(proposal, NEVER if term.number else term.retry_at_ms)
            return []
        proposal.batch, proposal.queue = proposal.queue[:BATCH_COMMANDS_MAX], proposal.queue[BATCH_COMMANDS_MAX:]
        proposal.votes, proposal.started_ms = {placement.me}, now.monotonic_ms
        if not self.can_propose(partition, placement):
            return self._fail(proposal, placement, now, NOT_VOTING)
        if not term.has_quorum:
            return self._fail(proposal, placement, now)
        encoded = self._replica.fetch(proposal.key)
        proposal.register, proposal.size = decode_register(encoded), len(encoded)
        if not self._clock.is_trusted and _needs_clock(proposal):
            return self._fail(proposal, placement, now, UNTRUSTED_CLOCK)
        proposal.horizon_ms, proposal.reaping_round = (
            self._votes.horizon_ms(partition),
            self._partitions[partition].round,
        )
        if term.is_held and proposal.register.term == term.number and _has_writes(proposal):
            return self._accept(proposal, placement, now)
        if not term.number:
            if self._store.disk_space == "none":
                return self._fail(proposal, placement, now, NO_SPACE)
            self._claim(term)
        proposal.phase, proposal.holders = "preparing", {placement.me}
        return self._broadcast(proposal, b"", placement, now)

    def _claim(self, term: Term) -> None:
        highest = max(term.highest_seen, self._votes.promised(term.partition))
        lowest = clock_term(self._clock.wall_ms) if self._clock.is_trusted else 0
        term.number, term.sequence = min(TERM_MAX, max(highest + 1, lowest)), 0
        self._votes.promise(term.partition, term.number)
        self._counters["linearizable.claims"] += 1

    def _broadcast(self, proposal: Proposal, encoded: bytes, placement: Placement, now: Now) -> list[Effect]:
        """Send an `Accept` with the `encoded` register to the other voters, or a `Prepare` if `encoded` is empty."""
        term = proposal.term
        peers = term.peers_up
        proposal.waiting, proposal.resends, proposal.has_other_layout = set(peers), 0, False
        self._track(proposal, now.monotonic_ms + 2 * self._timeout_ms(proposal))
        header = proposal.number, placement.layout, proposal.reaping_round, proposal.key, term.number
        proposal.message = (
            Accept(*header, encoded) if encoded else Prepare(*header, term.is_held, proposal.register.stamp)
        )
        effects: list[Effect] = [Send(peer, proposal.message) for peer in peers]
        return effects if term.needs_peers else effects + self._advance(proposal, placement, now)

    def _timeout_ms(self, proposal: Proposal) -> int:
        """Return the time in which the awaited voters should respond. A resend would delay a voter of a large value."""
        storing_ms = max(0, len(proposal.register.value) - LARGE_BYTES) // STORED_BYTES_PER_MS
        return self._peer_timeouts.timeout_ms(proposal.waiting, proposal.size) + storing_ms

    def _track(self, proposal: Proposal, retry_at_ms: int) -> None:
        proposal.retry_at_ms, proposal.answered, proposal.extended_ms = retry_at_ms, False, 0
        proposal.deadline_at_ms = min([command.deadline_at_ms for command in proposal.batch + proposal.queue])
        proposal.due_ms = min(retry_at_ms, proposal.deadline_at_ms)
        self._pending.add(proposal, self)

    # Step 2: count the votes.

    def _on_vote(self, voter: NodeId, vote: RegisterVote, placement: Placement, now: Now) -> list[Effect]:
        """Note a higher promise even if the proposal has ended, or the slowest voter could refuse every `Accept`."""
        if vote.result == "outbid" and (term := self._terms.get(vote.partition)):
            term.highest_seen = max(term.highest_seen, vote.promised)
        return self._pending.on_response(voter, vote, placement, now)

    def on_response(
        self, voter: NodeId, vote: RegisterVote, proposal: Proposal, placement: Placement, now: Now
    ) -> list[Effect]:
        if not self._pending.stop_waiting(proposal, voter):
            return []
        latency_ms = proposal.term.latency_ms = now.monotonic_ms - proposal.began_ms
        if vote.result == "outbid":
            self._counters["linearizable.outbid"] += 1
            return self._back_off(proposal.term, placement, now)
        if latency_ms > self._peer_timeouts.quick_ms:
            self._peer_timeouts.answered(voter, latency_ms)
        if vote.result != "granted":
            proposal.has_other_layout |= vote.result == "other layout"
        elif proposal.phase == "accepting" or _merge_report(proposal, voter, vote):
            proposal.votes.add(voter)
        return self._advance(proposal, placement, now)

    def _advance(self, proposal: Proposal, placement: Placement, now: Now) -> list[Effect]:
        term = proposal.term
        if not term.is_quorum(proposal.votes):
            if term.is_quorum(proposal.votes | proposal.waiting):
                return []
            return (
                self._back_off(term, placement, now)
                if proposal.has_other_layout
                else self._fail(proposal, placement, now)
            )
        if not self.can_propose(term.partition, placement):  # This node's own vote may have been lost.
            return self._fail(proposal, placement, now, NOT_VOTING)
        if proposal.phase == "accepting":
            return self._commit(proposal, placement, now)
        is_new_term, term.is_held = not term.is_held, True
        register = proposal.register
        is_committed = not register.stamp or (register.term == term.number and term.is_quorum(proposal.holders))
        if not self._clock.is_trusted and _needs_clock(proposal):  # A voter may have reported an expiry time.
            effects = self._fail(proposal, placement, now, UNTRUSTED_CLOCK)
        elif is_committed and not _has_writes(proposal) and not register.has_expired(self._clock.wall_ms):
            for command in proposal.batch:
                command.response = read(register, proposal.key, command.request)
            effects = self._commit(proposal, placement, now)
        else:
            effects = self._accept(proposal, placement, now)
        return effects + self._resume(term, placement, now) if is_new_term else effects

    # Step 3: apply the commands, and replicate the result.

    def _accept(self, proposal: Proposal, placement: Placement, now: Now) -> list[Effect]:
        term, register = proposal.term, proposal.register
        if self._votes.promised(term.partition) > term.number:
            return self._back_off(term, placement, now)
        if not register.stamp:  # The key may have been reaped together with its receipts.
            register.horizon_ms = proposal.horizon_ms
        self._executor.execute(proposal.batch, register, proposal.key, term.draw)
        register.stamp = term.draw()
        encoded = encode_register(register)
        stored = self._replica.merge(0, proposal.key, encoded, proposal.reaping_round)
        if type(stored) is ReplicaRefused:
            if stored.reason == "disk":
                return self._fail(proposal, placement, now, NO_SPACE)
            proposal.queue, proposal.batch = (
                proposal.batch + proposal.queue,
                [],
            )  # Tombstone GC has outdated the reports.
            return self._start(proposal, placement, now)
        self._pending.drop(proposal)
        self._counters["linearizable.proposals"] += 1
        proposal.phase, proposal.votes, proposal.size = "accepting", {placement.me}, len(encoded)
        return self._broadcast(proposal, encoded, placement, now)

    def _commit(self, proposal: Proposal, placement: Placement, now: Now) -> list[Effect]:
        batch, proposal.batch, proposal.term.losses = proposal.batch, [], 0
        self._throttle.answered(now.monotonic_ms - proposal.started_ms, now.monotonic_ms, len(batch))
        effects = self._start(proposal, placement, now)
        for command in batch:
            response = command.response
            assert response is not None
            if type(response) is Stale and command.may_be_applied:
                response = OutcomeUnknown(command.request, majority_of(proposal.term.replica_sets[0]), 0)
            effects += self._respond(command, response)
        return effects

    def _respond(self, command: Command, response: DataAnswer) -> list[Effect]:
        self._pending.unanswered -= 1
        self._pending.bytes_in_flight -= command.size
        origin = command.origin
        size = len(response.siblings[0].value) if type(response) is Found and not callable(origin) else 0
        if size > SMALL_BYTES and not self._congestion.clients.reserve(origin, size, self._limits.in_flight_bytes_max):
            self._counters["requests.overloaded"] += 1
            response = Overloaded(command.request, RETRY_READ_MS)
        return answer(origin, response)

    # Failures. The register of a failed proposal stays, so a later proposal may still commit its commands.

    def on_failure(
        self, voter: NodeId, proposal: Proposal, placement: Placement, now: Now, *, unavailable: bool = False
    ) -> list[Effect]:
        if self._pending.get(proposal.number) is not proposal or not self._pending.stop_waiting(proposal, voter):
            return []
        return self._advance(proposal, placement, now)

    def on_timeout(self, proposal: Proposal, placement: Placement, now: Now) -> list[Effect]:
        """Fail the commands that have reached their deadlines, and resend the message or end the backoff."""
        now_ms = now.monotonic_ms
        if self._pending.get(proposal.number) is not proposal:
            return []
        late = [command for command in proposal.batch + proposal.queue if command.deadline_at_ms <= now_ms]
        proposal.batch = [command for command in proposal.batch if command.deadline_at_ms > now_ms]
        proposal.queue = [command for command in proposal.queue if command.deadline_at_ms > now_ms]
        failures = [(command, self._failure(command, proposal, placement)) for command in late]
        effects: list[Effect] = []
        if proposal.phase == "waiting":
            effects = self._start(proposal, placement, now)
        elif not proposal.batch:
            effects = self._abandon(proposal, placement, now)
        else:
            if now_ms >= proposal.retry_at_ms:
                proposal.resends += 1
                proposal.retry_at_ms = now_ms + (self._timeout_ms(proposal) << proposal.resends)
                effects = [Send(peer, proposal.message) for peer in sorted(proposal.waiting)]
            proposal.deadline_at_ms = min(command.deadline_at_ms for command in proposal.batch + proposal.queue)
            self._pending.reschedule(proposal, min(proposal.retry_at_ms, proposal.deadline_at_ms))
        for command, failure in failures:
            effects += self._respond(command, failure)
        return effects

    def _fail(self, proposal: Proposal, placement: Placement, now: Now, refusal: str = "") -> list[Effect]:
        """Fail the commands of a key, so that their clients try another owner."""
        commands = proposal.batch + proposal.queue
        failures = [(command, self._failure(command, proposal, placement, refusal)) for command in commands]
        proposal.batch, proposal.queue = [], []
        effects = self._abandon(proposal, placement, now)
        for command, failure in failures:
            effects += self._respond(command, failure)
        return effects

    def _abandon(self, proposal: Proposal, placement: Placement, now: Now) -> list[Effect]:
        """End a proposal whose batch is empty, together with the claim that it may carry."""
        is_claim = proposal.term.number and not proposal.term.is_held
        return self._back_off(proposal.term, placement, now) if is_claim else self._start(proposal, placement, now)

    def _failure(self, command: Command, proposal: Proposal, placement: Placement, refusal: str = "") -> DataAnswer:
        term = proposal.term
        needed = majority_of(term.replica_sets[0])
        got = min(needed - 1, len(proposal.votes))
        if command.may_be_applied:
            return OutcomeUnknown(command.request, needed, got)
        if refusal:
            return Refused(command.request, refusal, retry=True)
        absent = placement.names(peer for peer in term.peers if peer not in proposal.votes)
        return QuorumNotMet(command.request, needed, got, f"no vote from: {absent}" if absent else "")

    def _back_off(self, term: Term, placement: Placement, now: Now) -> list[Effect]:
        """Give up a term, and claim the next one immediately the first time and after a random delay thereafter.

        The delay must let a competitor finish two round trips, or slow proposers would outbid each other indefinitely.
        """
        latency_ms = min(
            max(LATENCY_MS_MIN, term.latency_ms), LATENCY_MS_MAX + self._round_trips.longest_ms(term.peers)
        )
        if now.monotonic_ms - term.retry_at_ms > LOSSES_KEPT_MS + 4 * latency_ms:
            term.losses, term.retry_at_ms = 0, now.monotonic_ms
        if term.losses:
            limit_ms = latency_ms * min(BACKOFF_LATENCIES_MAX, 1 << min(term.losses, 4))
            term.retry_at_ms = now.monotonic_ms + max(BACKOFF_MS_MIN, self._random.getrandbits(16) % limit_ms)
        term.losses += 1
        return self._give_up(term, placement, now)

    def _give_up(self, term: Term, placement: Placement, now: Now) -> list[Effect]:
        self._end(term)
        return self._resume(term, placement, now)

    def _end(self, term: Term) -> None:
        """End the term and all its proposals, and queue their commands again."""
        term.number, term.is_held = 0, False
        for proposal in term.proposals.values():
            self._pending.drop(proposal)
            proposal.phase, proposal.queue, proposal.batch = "waiting", proposal.batch + proposal.queue, []

    def _resume(self, term: Term, placement: Placement, now: Now) -> list[Effect]:
        effects: list[Effect] = []
        for proposal in list(term.proposals.values()):
            if proposal.phase == "waiting" and term.proposals.get(proposal.key) is proposal:
                effects += self._start(proposal, placement, now)
        return effects


def _has_writes(proposal: Proposal) -> bool:
    return any([command.mutate or command.is_rewrite for command in proposal.batch])  # noqa: C419 - faster


def _needs_clock(proposal: Proposal) -> bool:
    writes = (command.mutate for command in proposal.batch if command.mutate)
    return proposal.register.expires_ms > 0 or any(each.sets_expiry for each in writes)


def _merge_report(proposal: Proposal, voter: NodeId, vote: RegisterVote) -> bool:
    """Merge a voter's response to `Prepare`. Return False if its register is invalid."""
    if vote.stamp > proposal.register.stamp:
        try:
            register = decode_register(vote.record)
        except Malformed:
            return False
        if register.stamp != vote.stamp:
            return False
        proposal.register, proposal.holders = register, set()
    if vote.stamp == proposal.register.stamp:
        proposal.holders.add(voter)
    proposal.horizon_ms = max(proposal.horizon_ms, vote.horizon_ms)
    return True
