"""Lists the keys of a linearizable bucket, one page of one partition at a time.

A majority of voters return every register in a range, under the same layout. A key is included if they all have the
same register, from the term that they have promised, and its value has not expired. That register is committed, because
the quorum of any later term will report it. A register of an earlier term may be uncommitted (see `proposer.py`).

Any other key is confirmed with a linearizable read, even if it is deleted or expired on all of them: expiry takes
effect only when a proposer commits it. The read rewrites a register of an earlier term, so the next listing need not
read it. A request for values reads every key.
"""

from msgspec.structs import replace

from zdynamo.core.events import Effect, Send
from zdynamo.core.linearizable import commands
from zdynamo.core.linearizable.requests import NO_QUORUMS
from zdynamo.core.listing.base import READS_MAX, Listing, Listings
from zdynamo.core.listing.pages import KeyRange, read_page
from zdynamo.core.pending import answer
from zdynamo.core.records.record import digest_of
from zdynamo.core.records.register import decode_register
from zdynamo.core.ring.majorities import is_majority, majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import Absent, Found, ListKeys, Refused, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ListReplica, ReplicaListed, ReplicaRefused

DOUBTFUL = 0  # Reported in place of the digest of a register that is deleted, expired or from an earlier term.


class RegisterListings(Listings):
    """The listings of linearizable buckets."""

    def begin(self, client: bytes, request: ListKeys, due_ms: int) -> list[Effect]:
        if request.r:
            return answer(client, Refused(request.request, NO_QUORUMS))
        if request.with_values:
            request = replace(request, limit=min(request.limit, READS_MAX))
        return super().begin(client, request, due_ms)

    def list_replica(self, sender: NodeId, message: ListReplica) -> list[Effect]:
        if message.layout != self._placement.layout:
            return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=self._placement.layout))]
        return super().list_replica(sender, message)

    def is_quorum(self, nodes: set[NodeId], request: SurveyKeys, partition: int) -> bool:
        return not request.r and _is_quorum(nodes, partition, self._placement)  # `ListKeys` will refuse an `r`.

    def _needs_restart(self, listing: Listing) -> bool:
        return True  # Votes count only under one layout number.

    def _result_of(self, request: bytes, key: bytes, encoded: bytes) -> Found | Absent:
        return commands.read(decode_register(encoded), key, request)

    def _query(self, listing: Listing) -> list[Effect]:
        request = listing.request
        key_range = listing.range
        me = self._placement.me
        sets = self._placement.ring.voting_sets(request.partition)
        listing.needed = majority_of(sets[0])
        listing.waiting = {owner for owners in sets for owner in owners if not self._placement.is_down(owner)} | {me}
        self._pending.add(listing, self)
        self._in_progress += 1
        local = self.list_locally(listing.number, key_range, request.limit)
        effects = self._on_listed(me, local, listing)
        message = listing.message(self._placement, self._step.now)
        return effects if listing.answered else [*effects, *(Send(owner, message) for owner in sorted(listing.waiting))]

    def list_locally(self, number: int, key_range: KeyRange, limit: int) -> ReplicaListed:
        """List all local registers in a range, or none if this node does not vote in the partition."""
        partition = self._partitions.of(key_range.start)
        if not self._replica.votes.can_vote(partition.number, self._placement) or partition.state == "quarantining":
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        page = read_page(self._store, key_range, limit, self._digest_if_certain, self._placement)
        return ReplicaListed(number, True, partition.round, *page)

    def _digest_if_certain(self, key: bytes, encoded: bytes) -> int:
        try:
            register = decode_register(encoded)
        except Malformed:
            return DOUBTFUL
        if register.term != self._replica.votes.promised(partition_of_storage_key(key)):
            return DOUBTFUL
        return digest_of(encoded) if register.version and not register.has_expired(self._clock.wall_ms) else DOUBTFUL

    def _on_listed(self, replica: NodeId, message: ReplicaListed, listing: Listing) -> list[Effect]:
        listing.waiting.discard(replica)
        if message.settled:
            listing.responses[replica] = message
        if not _is_quorum(set(listing.responses), listing.request.partition, self._placement):
            return self._fail_if_impossible(listing)
        listing.waiting.clear()
        live = {key for key, digest in listing.agreed().items() if digest != DOUBTFUL}
        doubtful = listing.divide(certain=() if listing.request.with_values else live)
        return self._read(listing, doubtful, pr=0)

    def _fail_if_impossible(self, listing: Listing) -> list[Effect]:
        possible = listing.waiting | listing.responses.keys()
        if listing.answered or _is_quorum(possible, listing.request.partition, self._placement):
            return []
        sets = self._placement.ring.voting_sets(listing.request.partition)
        absent = self._placement.names(sorted(set().union(*sets) - listing.responses.keys() - listing.waiting))
        return self._fail(listing, f"no vote from: {absent}")

    def _votes(self, listing: Listing) -> int:
        return len(listing.responses)

    def on_timeout(self, listing: Listing) -> list[Effect]:
        return [] if listing.answered else self._fail(listing, "the voters did not respond in time")


def _is_quorum(nodes: set[NodeId], partition: int, placement: Placement) -> bool:
    return all(is_majority(nodes, each) for each in placement.ring.voting_sets(partition))
