"""The proposer: executes the commands of each key in rounds.

Any voting owner may claim the next *term* of a partition, with the `Prepare` that also reads the first key. There is no
election and no lease. The holder of a term needs one round trip for most operations:

- A write builds on the local register if that was written in the held term. Otherwise it first reads the highest stamp
  from a quorum. The result is stored under a new stamp and is committed once a quorum has accepted it.
- A read always queries a quorum. The value is returned directly only if a quorum has it from the held term. Agreement
  on an older stamp proves nothing, because anti-entropy also copies uncommitted registers. Such a register, like an
  expired one, is first rewritten under a new stamp.
"""

from zdynamo.core.component import Handlers
from zdynamo.core.congestion import LARGE_BYTES, RETRY_READ_MS, SMALL_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Randomness, Send
from zdynamo.core.linearizable.commands import Command, Continuation, Executor, read
from zdynamo.core.linearizable.proposals import SEQUENCE_MAX, Round, Term, clock_term
from zdynamo.core.pending import answer
from zdynamo.core.records.register import decode_register, encode_register
from zdynamo.core.ring.majorities import majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.errors import Malformed
from zdynamo.protocol.client import Found, OutcomeUnknown, Overloaded, QuorumNotMet, Refused, Stale
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.linearizable import TERM_MAX, Accept, Prepare, RegisterVote
from zdynamo.protocol.peer import DataAnswer, ReplicaRefused

BATCH_COMMANDS_MAX = 128  # Further commands wait for the next round.
BACKOFF_MS_MIN = 2  # The shortest random delay before a claim, after two consecutive terms were lost.
BACKOFF_LATENCIES_MAX = 10  # The longest, as a multiple of the latency of a vote.
LATENCY_MS_MIN, LATENCY_MS_MAX = 10, 200  # A measured latency is clamped to this range.
STORED_BYTES_PER_MS = 8 * 2**10  # Assumed speed at which a busy voter merges and fsyncs a large value.
LOSSES_KEPT_MS = 1_000
REWRITES_MAX = 256  # Concurrent rewrites for tombstone GC. Further ones are left to a later pass.
REWRITE_DEADLINE_MS = 5_000
NOT_VOTING = "this node cannot vote on the key: retry, and run zdynamo status to see whether recovery is needed"
NO_SPACE = "the disk is full (storage.disk_free_min): free disk space"


class Proposer(Service):
    """Runs the rounds of the keys that this node proposes for. The methods follow the order of a round's steps."""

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

    def submit(self, key: bytes, command: Command, placement: Placement, now: Now) -> list[Effect]:
        """Queue a command for a storage key. The command receives exactly one response, by its deadline."""
        partition = key[0] << 8 | key[1]
        term = self._terms.get(partition) or self._terms.setdefault(partition, Term(partition, placement))
        self._pending.unanswered += 1
        self._pending.bytes_in_flight += command.size
        round = term.rounds.get(key)
        if round is None:
            round = term.rounds[key] = Round(key, term)
            round.queue.append(command)
            return self._start(round, placement, now)
        round.queue.append(command)
        if command.deadline_at_ms < round.due_ms:
            self._pending.reschedule(round, command.deadline_at_ms)
        return []

    def read(
        self, key: bytes, deadline_at_ms: int, continuation: Continuation, placement: Placement, now: Now
    ) -> list[Effect]:
        """Read a storage key, and pass the response that a client would receive to `continuation`."""
        return self.submit(key, Command(continuation, bytes(16), deadline_at_ms), placement, now)

    def rewrite(self, key: bytes, placement: Placement, now: Now) -> list[Effect]:
        """Store a register on all voters under a new stamp, deleting an expired value, so that it can be reaped."""
        if self._rewrites >= REWRITES_MAX:
            self._counters["repairs.skipped"] += 1
            return []
        self._rewrites += 1
        return self.submit(key, Command(None, b"", now.monotonic_ms + REWRITE_DEADLINE_MS), placement, now)

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> list[Effect]:
        """Give up all terms on a new layout, because votes count only under one layout number."""
        effects: list[Effect] = []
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

    # Step 1: start a round, with a claim if this node has no term.

    def _start(self, round: Round, placement: Placement, now: Now) -> list[Effect]:
        """Start the next round of a key that has none in progress, or forget the key if no command is queued."""
        term, partition = round.term, round.term.partition
        self._pending.drop(round)
        if not round.queue:
            del term.rounds[round.key]
            return []
        is_outbid = term.number < term.highest_seen or term.number < self._votes.promised(partition)
        if term.number and (is_outbid or term.sequence > SEQUENCE_MAX):
            return self._give_up(term, placement, now)
        if not term.is_held and (term.number or now.monotonic_ms < term.retry_at_ms):
            round.phase, round.waiting, round.votes, round.size = "waiting", set(), {placement.me}, 0
            self._track(round, NEVER if term.number else term.retry_at_ms)
            return []
        round.batch, round.queue = round.queue[:BATCH_COMMANDS_MAX], round.queue[BATCH_COMMANDS_MAX:]
        round.votes, round.started_ms = {placement.me}, now.monotonic_ms
        if not self.can_propose(partition, placement):
            return self._fail(round, placement, now, NOT_VOTING)
        if not term.has_quorum:
            return self._fail(round, placement, now)
        encoded = self._replica.fetch(round.key)
        round.register, round.size = decode_register(encoded), len(encoded)
        round.horizon_ms, round.reaping_round = self._votes.horizon_ms(partition), self._partitions[partition].round
        if term.is_held and round.register.term == term.number and _has_writes(round):
            return self._propose(round, placement, now)
        if not term.number:
            if self._store.disk_space == "none":
                return self._fail(round, placement, now, NO_SPACE)
            self._claim(term)
        round.phase, round.holders = "preparing", {placement.me}
        return self._broadcast(round, b"", placement, now)

    def _claim(self, term: Term) -> None:
        highest = max(term.highest_seen, self._votes.promised(term.partition))
        term.number, term.sequence = min(TERM_MAX, max(highest + 1, clock_term(self._clock.wall_ms))), 0
        self._votes.promise(term.partition, term.number)
        self._counters["linearizable.claims"] += 1

    def _broadcast(self, round: Round, proposal: bytes, placement: Placement, now: Now) -> list[Effect]:
        """Send an `Accept` with the encoded `proposal` to the other voters, or a `Prepare` if `proposal` is empty."""
        term = round.term
        peers = term.peers_up
        round.waiting, round.resends, round.has_other_layout = set(peers), 0, False
        self._track(round, now.monotonic_ms + 2 * self._timeout_ms(round))
        header = round.number, placement.layout, round.reaping_round, round.key, term.number
        round.message = Accept(*header, proposal) if proposal else Prepare(*header, term.is_held, round.register.stamp)
        effects: list[Effect] = [Send(peer, round.message) for peer in peers]
        return effects if term.needs_peers else effects + self._advance(round, placement, now)

    def _timeout_ms(self, round: Round) -> int:
        """Return the time in which the awaited voters should respond. A resend would delay a voter of a large value."""
        storing_ms = max(0, len(round.register.value) - LARGE_BYTES) // STORED_BYTES_PER_MS
        return self._peer_timeouts.timeout_ms(round.waiting, round.size) + storing_ms

    def _track(self, round: Round, retry_at_ms: int) -> None:
        round.retry_at_ms, round.answered, round.extended_ms = retry_at_ms, False, 0
        round.deadline_at_ms = min([command.deadline_at_ms for command in round.batch + round.queue])
        round.due_ms = min(retry_at_ms, round.deadline_at_ms)
        self._pending.add(round, self)

    # Step 2: count the votes.

    def _on_vote(self, voter: NodeId, vote: RegisterVote, placement: Placement, now: Now) -> list[Effect]:
        """Note a higher promise even if the round has ended, or the slowest voter could refuse proposals forever."""
        if vote.result == "outbid" and (term := self._terms.get(vote.partition)):
            term.highest_seen = max(term.highest_seen, vote.promised)
        return self._pending.on_response(voter, vote, placement, now)

    def on_response(
        self, voter: NodeId, vote: RegisterVote, round: Round, placement: Placement, now: Now
    ) -> list[Effect]:
        if not self._pending.stop_waiting(round, voter):
            return []
        latency_ms = round.term.latency_ms = now.monotonic_ms - round.began_ms
        if vote.result == "outbid":
            self._counters["linearizable.outbid"] += 1
            return self._back_off(round.term, placement, now)
        if latency_ms > self._peer_timeouts.quick_ms:
            self._peer_timeouts.answered(voter, latency_ms)
        if vote.result != "granted":
            round.has_other_layout |= vote.result == "other layout"
        elif round.phase == "accepting" or _merge_report(round, voter, vote):
            round.votes.add(voter)
        return self._advance(round, placement, now)

    def _advance(self, round: Round, placement: Placement, now: Now) -> list[Effect]:
        term = round.term
        if not term.is_quorum(round.votes):
            if term.is_quorum(round.votes | round.waiting):
                return []
            return self._back_off(term, placement, now) if round.has_other_layout else self._fail(round, placement, now)
        if not self.can_propose(term.partition, placement):  # This node's own vote may have been lost.
            return self._fail(round, placement, now, NOT_VOTING)
        if round.phase == "accepting":
            return self._commit(round, placement, now)
        is_new_term, term.is_held = not term.is_held, True
        register = round.register
        is_committed = not register.stamp or (register.term == term.number and term.is_quorum(round.holders))
        if is_committed and not _has_writes(round) and not register.has_expired(self._clock.wall_ms):
            for command in round.batch:
                command.response = read(register, round.key, command.request)
            effects = self._commit(round, placement, now)
        else:
            effects = self._propose(round, placement, now)
        return effects + self._resume(term, placement, now) if is_new_term else effects

    # Step 3: apply the commands, and replicate the result.

    def _propose(self, round: Round, placement: Placement, now: Now) -> list[Effect]:
        term, register = round.term, round.register
        if self._votes.promised(term.partition) > term.number:
            return self._back_off(term, placement, now)
        if not register.stamp:  # The key may have been reaped together with its receipts.
            register.horizon_ms = round.horizon_ms
        self._executor.execute(round.batch, register, round.key, term.draw)
        register.stamp = term.draw()
        proposal = encode_register(register)
        stored = self._replica.merge(0, round.key, proposal, round.reaping_round)
        if type(stored) is ReplicaRefused:
            if stored.reason == "disk":
                return self._fail(round, placement, now, NO_SPACE)
            round.queue, round.batch = round.batch + round.queue, []  # Tombstone GC has outdated the reports.
            return self._start(round, placement, now)
        self._pending.drop(round)
        self._counters["linearizable.proposals"] += 1
        round.phase, round.votes, round.size = "accepting", {placement.me}, len(proposal)
        return self._broadcast(round, proposal, placement, now)

    def _commit(self, round: Round, placement: Placement, now: Now) -> list[Effect]:
        batch, round.batch, round.term.losses = round.batch, [], 0
        self._throttle.answered(now.monotonic_ms - round.started_ms, now.monotonic_ms, len(batch))
        effects = self._start(round, placement, now)
        for command in batch:
            response = command.response
            assert response is not None
            if type(response) is Stale and command.may_be_applied:
                response = OutcomeUnknown(command.request, majority_of(round.term.replica_sets[0]), 0)
            effects += self._respond(command, response, placement, now)
        return effects

    def _respond(self, command: Command, response: DataAnswer, placement: Placement, now: Now) -> list[Effect]:
        self._pending.unanswered -= 1
        self._pending.bytes_in_flight -= command.size
        origin = command.origin
        if origin is None:
            self._rewrites -= 1
            return []
        if not isinstance(origin, bytes | tuple):
            return origin(response, placement, now)
        size = len(response.siblings[0].value) if type(response) is Found else 0
        if size > SMALL_BYTES and not self._congestion.clients.reserve(origin, size, self._limits.in_flight_bytes_max):
            self._counters["requests.overloaded"] += 1
            response = Overloaded(command.request, RETRY_READ_MS)
        return [answer(origin, response)]

    # Failures. The register of a failed round stays, so a later round may still commit its commands.

    def on_failure(
        self, voter: NodeId, round: Round, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        if self._pending.get(round.number) is not round or not self._pending.stop_waiting(round, voter):
            return []
        return self._advance(round, placement, now)

    def on_timeout(self, round: Round, placement: Placement, now: Now) -> list[Effect]:
        """Fail the commands that have reached their deadlines, and resend the message or end the backoff."""
        now_ms = now.monotonic_ms
        if self._pending.get(round.number) is not round:
            return []
        late = [command for command in round.batch + round.queue if command.deadline_at_ms <= now_ms]
        round.batch = [command for command in round.batch if command.deadline_at_ms > now_ms]
        round.queue = [command for command in round.queue if command.deadline_at_ms > now_ms]
        failures = [(command, self._failure(command, round, placement)) for command in late]
        effects: list[Effect] = []
        if round.phase == "waiting":
            effects = self._start(round, placement, now)
        elif not round.batch:
            effects = self._abandon(round, placement, now)
        else:
            if now_ms >= round.retry_at_ms:
                round.resends += 1
                round.retry_at_ms = now_ms + (self._timeout_ms(round) << round.resends)
                effects = [Send(peer, round.message) for peer in sorted(round.waiting)]
            round.deadline_at_ms = min(command.deadline_at_ms for command in round.batch + round.queue)
            self._pending.reschedule(round, min(round.retry_at_ms, round.deadline_at_ms))
        for command, failure in failures:
            effects += self._respond(command, failure, placement, now)
        return effects

    def _fail(self, round: Round, placement: Placement, now: Now, refusal: str = "") -> list[Effect]:
        """Fail the commands of a key, so that their clients try another owner."""
        commands = round.batch + round.queue
        failures = [(command, self._failure(command, round, placement, refusal)) for command in commands]
        round.batch, round.queue = [], []
        effects = self._abandon(round, placement, now)
        for command, failure in failures:
            effects += self._respond(command, failure, placement, now)
        return effects

    def _abandon(self, round: Round, placement: Placement, now: Now) -> list[Effect]:
        """End a round whose batch is empty, together with the claim that it may carry."""
        is_claim = round.term.number and not round.term.is_held
        return self._back_off(round.term, placement, now) if is_claim else self._start(round, placement, now)

    def _failure(self, command: Command, round: Round, placement: Placement, refusal: str = "") -> DataAnswer:
        term = round.term
        needed = majority_of(term.replica_sets[0])
        got = min(needed - 1, len(round.votes))
        if command.may_be_applied:
            return OutcomeUnknown(command.request, needed, got)
        if refusal:
            return Refused(command.request, refusal, retry=True)
        absent = placement.names(peer for peer in term.peers if peer not in round.votes)
        return QuorumNotMet(command.request, needed, got, f"no vote from: {absent}" if absent else "")

    def _back_off(self, term: Term, placement: Placement, now: Now) -> list[Effect]:
        """Give up a term, and claim the next one immediately the first time and after a random delay thereafter.

        The delay must let a competitor finish two round trips, or slow proposers would outbid each other indefinitely.
        """
        latency_ms = min(max(LATENCY_MS_MIN, term.latency_ms), LATENCY_MS_MAX)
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
        """End the term and all its rounds, and queue their commands again."""
        term.number, term.is_held = 0, False
        for round in term.rounds.values():
            self._pending.drop(round)
            round.phase, round.queue, round.batch = "waiting", round.batch + round.queue, []

    def _resume(self, term: Term, placement: Placement, now: Now) -> list[Effect]:
        effects: list[Effect] = []
        for round in list(term.rounds.values()):
            if round.phase == "waiting" and term.rounds.get(round.key) is round:
                effects += self._start(round, placement, now)
        return effects


def _has_writes(round: Round) -> bool:
    return any([command.mutate or command.origin is None for command in round.batch])  # noqa: C419 - faster


def _merge_report(round: Round, voter: NodeId, vote: RegisterVote) -> bool:
    """Merge a voter's response to `Prepare`. Return False if its register is invalid."""
    if vote.stamp > round.register.stamp:
        try:
            register = decode_register(vote.record)
        except Malformed:
            return False
        if register.stamp != vote.stamp:
            return False
        round.register, round.holders = register, set()
    if vote.stamp == round.register.stamp:
        round.holders.add(voter)
    round.horizon_ms = max(round.horizon_ms, vote.horizon_ms)
    return True
