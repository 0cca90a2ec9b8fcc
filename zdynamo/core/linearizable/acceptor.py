"""The acceptor: promises terms and stores proposed registers.

A vote waits for the fsync of the register and the promise that it reports, regardless of the durability setting.
"""

from collections.abc import Sequence
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import Any

from msgspec.structs import replace

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.peers.fencing import outdated
from zdynamo.core.records.record import decode_stored
from zdynamo.core.records.register import decode_register, header_in
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import PREFIX_BYTES, looks_like_storage_key, partition_of_storage_key
from zdynamo.protocol.linearizable import (
    BUNDLE_BYTES_MAX,
    Accept,
    Ballot,
    Ballots,
    BallotVotes,
    LeaseBound,
    Prepare,
    RegisterVote,
    VoteResult,
)

ALIKE_MIN = 8  # The ballots of a smaller bundle rarely share a partition.

_key_of = attrgetter("key")
_prefix_of = itemgetter(slice(PREFIX_BYTES))
_scope_of = attrgetter("layout", "term", "round")  # Within a partition, nothing else decides a vote on an `Accept`.


class Acceptor(Service):
    """Votes on the proposals of other owners."""

    def __init__(self, context: NodeContext, on_peer_round: OnPeerRound) -> None:
        super().__init__(context)
        self._on_peer_round = on_peer_round
        self._votes = self._replica.votes

    def handlers(self) -> Handlers:
        return {Prepare: self.on_ballot, Accept: self.on_ballot, Ballots: self.on_ballots}

    def on_ballot(self, sender: NodeId, ballot: Ballot) -> list[Effect]:
        """Vote on one key."""
        effects = self._inspect(sender, (ballot,))
        if effects is None:
            return []
        known_stamp = ballot.known_stamp if type(ballot) is Prepare else 0
        vote = self._vote(ballot) or RegisterVote(ballot.request, "granted", ballot.term, known_stamp)
        return [*effects, Send(sender, vote, after=self._fsync_for(ballot, vote))]

    def on_ballots(self, sender: NodeId, message: Ballots) -> list[Effect]:
        """Vote on each key of a bundle."""
        if len(message.group) >= ALIKE_MIN and self._accept_alike(message.group):
            granted = BallotVotes(message.request, (None,) * len(message.group))
            return [Send(sender, granted, after=self._store.syncs.requested)]
        effects = self._inspect(sender, message.group)
        if effects is None:
            return []
        votes, size = [], 0
        for ballot in message.group:
            vote = self._vote(ballot)
            if vote is not None and (size := size + len(vote.record)) > BUNDLE_BYTES_MAX:
                size, vote = size - len(vote.record), replace(vote, record=b"")
            votes.append(vote)
        after = max(map(self._fsync_for, message.group, votes), default=0)
        return [*effects, Send(sender, BallotVotes(message.request, tuple(votes)), after)]

    def _accept_alike(self, ballots: Sequence[Any]) -> bool:
        """Store a bundle of `Accept` ballots that need no new promise, with one check for those of each partition.

        If this returns False, each ballot needs its own vote. Storing one again changes nothing.
        """
        keys = list(map(_key_of, ballots))
        if set(map(type, ballots)) != {Accept}:
            return False
        if not all(map(looks_like_storage_key, keys, repeat(self._placement.partitions))):
            return False
        scopes = zip(map(_prefix_of, keys), map(_scope_of, ballots), strict=True)
        for ballot in dict(zip(scopes, ballots, strict=True)).values():
            number = partition_of_storage_key(ballot.key)
            is_current = ballot.term == self._votes.promised(number) and ballot.round == self._partitions[number].round
            if not is_current or self._check(ballot, number, ballot.term) != "granted":
                return False
        return not any(map(self._replica.accept, ballots))

    def _fsync_for(self, ballot: Ballot, vote: RegisterVote | None) -> int:
        """Return the fsync that a vote waits for. A matching digest reports every register of the partition."""
        return self._store.syncs.requested if vote and vote.has_same_registers else self._votes.vote_fsync(ballot.key)

    def _inspect(self, sender: NodeId, ballots: tuple[Ballot, ...]) -> list[Effect] | None:
        """React to a sender whose layout or reaping round is ahead. Return None if a key is invalid."""
        effects = [outdated(sender, self._placement)] if ballots and ballots[0].layout > self._placement.layout else []
        for ballot in ballots:
            key = ballot.key
            if not looks_like_storage_key(key, self._placement.partitions):
                self._counters["replica.refused"] += 1
                return None
            if ballot.round > self._partitions[key[0] << 8 | key[1]].round + 1:
                effects += self._on_peer_round(sender, key[0] << 8 | key[1], ballot.round)
        return effects

    def _vote(self, ballot: Ballot) -> RegisterVote | None:
        """Decide a ballot. Return None if it is granted and there is nothing to report."""
        key = ballot.key
        number = key[0] << 8 | key[1]
        promised = self._votes.promised(number)
        result = self._check(ballot, number, promised)
        if result == "granted":
            if ballot.term > promised:
                self._votes.promise(number, ballot.term)
            if type(ballot) is Prepare:
                return self._report(ballot, number)
            if not self._replica.accept(ballot):
                return None
            result = "unavailable"
        return RegisterVote(ballot.request, result, self._votes.promised(number), partition=number)

    def _check(self, message: Ballot, number: int, promised: int) -> VoteResult:
        if message.layout != self._placement.layout:
            return "other layout"
        if not self._votes.can_vote(number, self._placement) or self._partitions[number].state == "quarantining":
            return "unavailable"
        is_claim = type(message) is Prepare and not message.is_held
        if message.term < promised or (is_claim and message.term == promised):
            return "outbid"
        return "unavailable" if message.term > promised and self._store.disk_space == "none" else "granted"

    def _report(self, message: Prepare, number: int) -> RegisterVote | None:
        """Report a matching digest, a differing register or an overdue lease.

        The horizon matters only for keys without a register.
        """
        is_same = message.digest is not None and message.digest == self._partitions[number].register_digest
        encoded = self._replica.fetch(message.key)
        stamp, lease = 0, None
        if encoded:
            header = header_in(decode_stored(encoded))
            stamp = header.stamp
            if 0 < header.expires_ms <= self._clock.latest_wall_ms + self._clock.skew_ms:
                lease = self._bound_on_lease(message.key, encoded)
        if stamp == message.known_stamp and (stamp or not self._votes.horizon_ms(number)) and not (is_same or lease):
            return None
        record = encoded if stamp > message.known_stamp else b""
        horizon_ms = self._votes.horizon_ms(number)
        return RegisterVote(
            message.request, "granted", message.term, stamp, horizon_ms, record, has_same_registers=is_same, lease=lease
        )

    def _bound_on_lease(self, key: bytes, encoded: bytes) -> LeaseBound | None:
        register = decode_register(encoded)
        if not register.lease_ms or register.is_lock:
            return None
        return LeaseBound(register.revision, self._replica.leases.left_ms(key, register))
