"""Lists the keys of a linearizable bucket, one page of one partition at a time.

A majority of voters return every register in a range, under the same layout. A key is included if they all have the
same register and its value has not expired. Any other key is confirmed with a linearizable read, even if it is deleted
or expired on all of them: the tombstone may be uncommitted, and expiry takes effect only when a proposer commits it.
"""

from functools import partial

from zdynamo.core.context import NodeContext
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.dispatch import Route
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.linearizable import commands
from zdynamo.core.linearizable.requests import NO_QUORUMS
from zdynamo.core.listing.base import Listing, Listings, compare
from zdynamo.core.listing.pages import SCAN_BYTES, SCAN_RECORDS, KeyRange, is_valid_page
from zdynamo.core.pending import answer
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import digest_of
from zdynamo.core.records.register import decode_register
from zdynamo.core.ring.majorities import is_majority, majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.keyspace import split_storage_key
from zdynamo.protocol.client import Absent, Found, Get, ListKeys, QuorumNotMet, Refused, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import DataAnswer, ListReplica, ReplicaListed, ReplicaRefused

NOT_LIVE = 0  # Reported in place of the digest of a deleted or expired register.


class RegisterListings(Listings):
    """The listings of linearizable buckets."""

    def __init__(self, context: NodeContext, admission: Admission, route: Route) -> None:
        super().__init__(context, admission)
        self._route = route

    def begin(self, client: bytes, request: ListKeys, due_ms: int, placement: Placement, now: Now) -> list[Effect]:
        if request.r:
            return answer(client, Refused(request.request, NO_QUORUMS))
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

    # Step 1: collect the lists of a majority.

    def _query(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        request, key_range, me = listing.request, listing.range, placement.me
        sets = placement.ring.voting_sets(request.partition)
        listing.needed = majority_of(sets[0])
        listing.waiting = {owner for owners in sets for owner in owners if not placement.is_down(owner)} | {me}
        self._pending.add(listing, self)
        self._in_progress += 1
        local = self.list_locally(listing.number, key_range, request.limit, placement)
        effects = self._on_listed(me, local, listing, placement, now)
        remaining_ms = listing.due_ms - now.monotonic_ms
        message = ListReplica(listing.number, remaining_ms, *key_range, request.limit, placement.layout)
        return effects if listing.answered else [*effects, *(Send(owner, message) for owner in sorted(listing.waiting))]

    def list_locally(self, number: int, key_range: KeyRange, limit: int, placement: Placement) -> ReplicaListed:
        """List all local registers in a range, or none if this node does not vote in the partition."""
        partition = self._partitions.of(key_range.start)
        if not self._replica.votes.can_vote(partition.number, placement) or partition.state == "quarantining":
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        entries: list[tuple[bytes, int]] = []
        size = 0
        for key, stored in self._store.scan(*key_range):
            if len(entries) == min(limit, SCAN_RECORDS) or size >= SCAN_BYTES:
                return ReplicaListed(number, True, partition.round, tuple(entries), entries[-1][0], last=False)
            entries.append((key, self._digest_if_live(stored[BIRTH_BYTES:])))
            size += len(key) + len(stored)
        return ReplicaListed(number, True, partition.round, tuple(entries), b"", last=True)

    def _digest_if_live(self, encoded: bytes) -> int:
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
        unconfirmed = compare(listing)
        not_live = {key for each in listing.responses.values() for key, digest in each.entries if digest == NOT_LIVE}
        unconfirmed += [key for key in listing.keys if key in not_live]
        listing.keys = [key for key in listing.keys if key not in not_live]
        return self._confirm(listing, unconfirmed, placement, now) if unconfirmed else self._respond(listing)

    def _fail_if_impossible(self, listing: Listing, placement: Placement) -> list[Effect]:
        possible = listing.waiting | listing.responses.keys()
        if listing.answered or _is_quorum(possible, listing.request.partition, placement):
            return []
        sets = placement.ring.voting_sets(listing.request.partition)
        absent = placement.names(sorted(set().union(*sets) - listing.responses.keys() - listing.waiting))
        return self._refuse(listing, f"no vote from: {absent}")

    def _refuse(self, listing: Listing, reason: str) -> list[Effect]:
        got = min(listing.needed - 1, len(listing.responses))
        return self._finish(listing, QuorumNotMet(listing.request.request, listing.needed, got, reason))

    # Step 2: read the keys that the lists do not prove to exist.

    def _confirm(self, listing: Listing, keys: list[bytes], placement: Placement, now: Now) -> list[Effect]:
        """Read the keys as a client would, so that the proposer of the partition keeps its term."""
        request = listing.request
        header = request.request, request.cluster, request.deadline_ms, request.bucket
        on_read = partial(self._on_read, listing, set(keys))
        effects: list[Effect] = []
        for key in keys:
            if not listing.answered:
                get = Get(*header, split_storage_key(key)[2])
                effects += self._route(partial(on_read, key), get, listing.due_ms, placement, now)
        return effects

    def _on_read(self, listing: Listing, unconfirmed: set[bytes], key: bytes, response: DataAnswer) -> list[Effect]:
        if listing.answered:
            return []
        if not isinstance(response, Found | Absent):
            return self._refuse(listing, "no owner could confirm a key")
        unconfirmed.remove(key)
        (listing.keys if isinstance(response, Found) else listing.absent).append(key)
        return [] if unconfirmed else self._respond(listing)

    def on_response(
        self, replica: NodeId, message: ReplicaListed, listing: Listing, placement: Placement, now: Now
    ) -> list[Effect]:
        if replica in listing.waiting and is_valid_page(message, listing.range, listing.request.limit):
            return self._on_listed(replica, message, listing, placement, now)
        return self.on_failure(replica, listing, placement, now)

    def on_failure(
        self, replica: NodeId, listing: Listing, placement: Placement, now: Now, *, unavailable: bool = False
    ) -> list[Effect]:
        if replica not in listing.waiting:
            return []
        listing.waiting.remove(replica)
        return self._fail_if_impossible(listing, placement)

    def on_timeout(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        return [] if listing.answered else self._refuse(listing, "the voters did not respond in time")


def _is_quorum(nodes: set[NodeId], partition: int, placement: Placement) -> bool:
    return all(is_majority(nodes, each) for each in placement.ring.voting_sets(partition))
