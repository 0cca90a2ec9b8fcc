"""Lists the keys of a linearizable bucket, one page of one partition at a time.

A majority of voters return every register in a range, under the same layout. If they all vouch for the same register
(`replica/votes.py`), it is committed, and its value or its deletion needs no read. Any other key is confirmed with a
linearizable read, which also rewrites a register of an earlier term and commits an expiry. `docs/design/internals.md`
has the proof, under "Linearizable listings".

As in a direct read, the other voters normally respond with only a digest, and so need not decode their registers.

Unlike a get, a listing does not end the term of a failed proposer, so an interrupted overwrite can still take effect
afterwards.
"""

from collections.abc import Iterable

from msgspec import DecodeError, msgpack

from zdynamo.core.events import Effect, Send
from zdynamo.core.linearizable import commands
from zdynamo.core.linearizable.requests import NO_QUORUMS
from zdynamo.core.listing.base import DOUBTFUL, Entries, Listing, Listings
from zdynamo.core.listing.pages import KeyRange, is_hidden, read_page
from zdynamo.core.pending import answer
from zdynamo.core.records.record import decode_stored, digest_of
from zdynamo.core.records.register import Header, decode_register, header_in
from zdynamo.core.ring.majorities import is_majority, majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.protocol.client import Absent, Found, ListKeys, Refused, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ListReplica, ReplicaListed, ReplicaRefused


class RegisterListings(Listings):
    """The listings of linearizable buckets."""

    def begin(self, client: bytes, request: ListKeys, due_ms: int) -> list[Effect]:
        if request.r:
            return answer(client, Refused.invalid(request.request, NO_QUORUMS))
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
        register = decode_register(encoded)
        return commands.read(register, key, request, self._replica.leases.left_ms(key, register))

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
        listing.known = local.digest
        effects = self._on_listed(me, local, listing)
        message = listing.message(self._placement, self._step.now)
        return effects if listing.answered else [*effects, *(Send(owner, message) for owner in sorted(listing.waiting))]

    def list_locally(self, number: int, key_range: KeyRange, limit: int, known: int = 0) -> ReplicaListed:
        """List all local registers in a range, or none if this node does not vote in the partition."""
        partition = self._partitions.of(key_range.start)
        if not self._replica.votes.can_vote(partition.number, self._placement) or partition.state == "quarantining":
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        page = read_page(self._store, key_range, limit, lambda _, encoded: encoded, self._placement)
        if page.last and not page.entries:  # As in most partitions of a survey.
            return ReplicaListed(number, True, partition.round, (), b"", last=True, tombstones=())
        first_term = self._replica.votes.first_vouched_term(partition.number)
        digest = digest_of(msgpack.encode((first_term, page)))
        if digest == known:
            return ReplicaListed(number, True, partition.round, (), b"", last=True, digest=digest)
        entries, tombstones = self._vouch(page.entries, first_term)
        return ReplicaListed(number, True, partition.round, entries, page.reached, page.last, False, tombstones, digest)

    def _vouch(self, records: Iterable[tuple[bytes, bytes]], first_term: int) -> tuple[Entries, Entries]:
        """Return the entries and the tombstones of a list."""
        entries, tombstones = [], []
        for key, encoded in records:
            if is_hidden(key, self._placement):
                continue
            digest = DOUBTFUL
            try:
                register = header_in(decode_stored(encoded))
            except (Malformed, DecodeError):
                register = Header()
            if register.stamp and self._replica.vouches_for(register, first_term):
                if register.version:
                    digest = digest_of(encoded)
                else:
                    tombstones.append((key, digest_of(encoded)))
            entries.append((key, digest))
        return tuple(entries), tuple(tombstones)

    def _on_listed(self, replica: NodeId, message: ReplicaListed, listing: Listing) -> list[Effect]:
        listing.waiting.discard(replica)
        if message.settled:
            is_same = message.digest and message.digest == listing.known
            listing.responses[replica] = listing.responses.get(self._placement.me, message) if is_same else message
        if not _is_quorum(set(listing.responses), listing.request.partition, self._placement):
            return self._fail_if_impossible(listing)
        listing.waiting.clear()
        return self._compare(listing, pr=0)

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
