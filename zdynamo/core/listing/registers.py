"""Lists the keys of a linearizable bucket, one page of one partition at a time.

A majority of voters return every register in a range, under the same layout. A key is included if they all have the
same register and its value has not expired. Any other key is confirmed with a linearizable read, even if it is deleted
or expired on all of them: the tombstone may be uncommitted, and expiry takes effect only when a proposer commits it.

Equal registers may be uncommitted too (see `proposer.py`), so a request for values reads every key. A listing of keys
alone avoids that cost, and can therefore include a key whose only write had an unknown outcome.
"""

from msgspec.structs import replace

from zdynamo.core.events import Effect, Now, Send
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
from zdynamo.protocol.client import Absent, Found, ListKeys, Refused, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ListReplica, ReplicaListed, ReplicaRefused

NOT_LIVE = 0  # Reported in place of the digest of a deleted or expired register.


class RegisterListings(Listings):
    """The listings of linearizable buckets."""

    def begin(self, client: bytes, request: ListKeys, due_ms: int, placement: Placement, now: Now) -> list[Effect]:
        if request.r:
            return answer(client, Refused(request.request, NO_QUORUMS))
        if request.with_values:
            request = replace(request, limit=min(request.limit, READS_MAX))
        return super().begin(client, request, due_ms, placement, now)

    def list_replica(self, sender: NodeId, message: ListReplica, placement: Placement, now: Now) -> list[Effect]:
        if message.layout != placement.layout:
            return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=placement.layout))]
        return super().list_replica(sender, message, placement, now)

    def is_quorum(self, nodes: set[NodeId], request: SurveyKeys, partition: int, placement: Placement) -> bool:
        return not request.r and _is_quorum(nodes, partition, placement)  # `ListKeys` will refuse an `r`.

    def _needs_restart(self, listing: Listing, placement: Placement) -> bool:
        return True  # Votes count only under one layout number.

    def _result_of(self, request: bytes, key: bytes, encoded: bytes) -> Found | Absent:
        return commands.read(decode_register(encoded), key, request)

    def _query(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        request, key_range, me = listing.request, listing.range, placement.me
        sets = placement.ring.voting_sets(request.partition)
        listing.needed = majority_of(sets[0])
        listing.waiting = {owner for owners in sets for owner in owners if not placement.is_down(owner)} | {me}
        self._pending.add(listing, self)
        self._in_progress += 1
        local = self.list_locally(listing.number, key_range, request.limit, placement)
        effects = self._on_listed(me, local, listing, placement, now)
        message = listing.message(placement, now)
        return effects if listing.answered else [*effects, *(Send(owner, message) for owner in sorted(listing.waiting))]

    def list_locally(self, number: int, key_range: KeyRange, limit: int, placement: Placement) -> ReplicaListed:
        """List all local registers in a range, or none if this node does not vote in the partition."""
        partition = self._partitions.of(key_range.start)
        if not self._replica.votes.can_vote(partition.number, placement) or partition.state == "quarantining":
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        page = read_page(self._store, key_range, limit, self._digest_if_live, placement)
        return ReplicaListed(number, True, partition.round, *page)

    def _digest_if_live(self, key: bytes, encoded: bytes) -> int:
        try:
            register = decode_register(encoded)
        except Malformed:
            return NOT_LIVE
        return digest_of(encoded) if register.version and not register.has_expired(self._clock.wall_ms) else NOT_LIVE

    def _on_listed(
        self, replica: NodeId, message: ReplicaListed, listing: Listing, placement: Placement, now: Now
    ) -> list[Effect]:
        listing.waiting.discard(replica)
        if message.settled:
            listing.responses[replica] = message
        if not _is_quorum(set(listing.responses), listing.request.partition, placement):
            return self._fail_if_impossible(listing, placement)
        listing.waiting.clear()
        live = {key for key, digest in listing.agreed().items() if digest != NOT_LIVE}
        doubtful = listing.divide(certain=() if listing.request.with_values else live)
        return self._read(listing, doubtful, placement, now, pr=0)

    def _fail_if_impossible(self, listing: Listing, placement: Placement) -> list[Effect]:
        possible = listing.waiting | listing.responses.keys()
        if listing.answered or _is_quorum(possible, listing.request.partition, placement):
            return []
        sets = placement.ring.voting_sets(listing.request.partition)
        absent = placement.names(sorted(set().union(*sets) - listing.responses.keys() - listing.waiting))
        return self._fail(listing, f"no vote from: {absent}")

    def _votes(self, listing: Listing) -> int:
        return len(listing.responses)

    def on_timeout(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        return [] if listing.answered else self._fail(listing, "the voters did not respond in time")


def _is_quorum(nodes: set[NodeId], partition: int, placement: Placement) -> bool:
    return all(is_majority(nodes, each) for each in placement.ring.voting_sets(partition))
