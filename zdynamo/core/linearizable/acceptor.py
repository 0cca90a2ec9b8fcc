"""The acceptor: promises terms and stores proposed registers.

A vote is sent only after the turn's commit, which fsyncs every promise and register regardless of the durability
setting.
"""

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.peers.fencing import outdated
from zdynamo.core.records.record import decode_stored
from zdynamo.core.records.register import stamp_of
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import looks_like_storage_key
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.linearizable import Accept, Prepare, RegisterVote, VoteResult
from zdynamo.protocol.peer import ReplicaRefused


class Acceptor(Service):
    """Votes on the proposals of other owners."""

    def __init__(self, context: NodeContext, on_peer_round: OnPeerRound) -> None:
        super().__init__(context)
        self._on_peer_round = on_peer_round
        self._votes = self._replica.votes

    def handlers(self) -> Handlers:
        return {Prepare: self.on_request, Accept: self.on_request}

    def on_request(self, sender: NodeId, message: Prepare | Accept, placement: Placement, now: Now) -> list[Effect]:
        """Vote, or report the reason for a refusal."""
        key = message.key
        if not looks_like_storage_key(key, placement.partitions):
            self._counters["replica.refused"] += 1
            return []
        number = key[0] << 8 | key[1]
        effects = [outdated(sender, placement)] if message.layout > placement.layout else []
        if message.round > self._partitions[number].round + 1:
            effects += self._on_peer_round(sender, number, message.round, placement)
        result = self._check(message, number, placement)
        if result == "granted":
            self._votes.promise(number, message.term)
            if type(message) is Prepare:
                return [*effects, Send(sender, self._report(message, number))]
            if not self._store_register(message):
                result = "unavailable"
        vote = RegisterVote(message.request, result, self._votes.promised(number), partition=number)
        return [*effects, Send(sender, vote)]

    def _check(self, message: Prepare | Accept, number: int, placement: Placement) -> VoteResult:
        if message.layout != placement.layout:
            return "other layout"
        if not self._votes.can_vote(number, placement) or self._partitions[number].state == "quarantining":
            return "unavailable"
        promised = self._votes.promised(number)
        is_claim = type(message) is Prepare and not message.is_held
        if message.term < promised or (is_claim and message.term == promised):
            return "outbid"
        return "unavailable" if message.term > promised and self._store.disk_space == "none" else "granted"

    def _report(self, message: Prepare, number: int) -> RegisterVote:
        encoded = self._replica.fetch(message.key)
        stamp = stamp_of(decode_stored(encoded)) if encoded else 0
        record = encoded if stamp > message.known_stamp else b""
        return RegisterVote(message.request, "granted", message.term, stamp, self._votes.horizon_ms(number), record)

    def _store_register(self, message: Accept) -> bool:
        return type(self._replica.merge(0, message.key, message.record, message.round)) is not ReplicaRefused
