"""Quorum listing of a bucket's keys, one page of one partition at a time.

Every live owner returns the visible keys in a range, with digests, and the lists are compared once there are R
`owner_votes`. The page ends where the shortest incomplete list ends. A key with the same digest in all lists is
included. Any other key is read from R owners and included if the merged record has a visible value.
"""

from collections.abc import Collection, Iterable
from typing import Any

from zdynamo.core.coordinator.get import response_for
from zdynamo.core.coordinator.quorum import owner_votes
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.listing.base import Listing, Listings, compare
from zdynamo.core.listing.pages import KeyRange, is_valid_page, visible_keys
from zdynamo.core.pending import Operation, answer, drop_stale_replicas
from zdynamo.core.records.record import EMPTY, Record, decode_record, decode_stored, merge
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import Absent, Found, ListKeys, QuorumNotMet, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import FetchReplica, ListReplica, ReplicaFetched, ReplicaListed


class KeyRead(Operation):
    """An internal read of a key on which the owners' lists differ."""

    answer_type = ReplicaFetched

    def __init__(self, listing: Listing, key: bytes, owners: Iterable[NodeId]) -> None:
        super().__init__(owners)
        self.listing = listing
        self.key = key
        self.due_ms = listing.due_ms
        self.needed, self.owners = listing.needed, listing.owners
        self.responses: dict[NodeId, ReplicaFetched] = {}
        self.records: dict[NodeId, Record] = {}  # The decoded records of the responses.


def _is_reached(operation: Listing | KeyRead, assuming: Collection[NodeId] = ()) -> bool:
    """Return True if enough owners have responded, or would have if those in `assuming` did."""
    return owner_votes(operation.responses, operation.owners, assuming) >= operation.needed


def _has_failed(operation: Listing | KeyRead) -> bool:
    return not _is_reached(operation, assuming=operation.waiting)


class QuorumListings(Listings):
    """The listings of buckets that are not linearizable."""

    def on_response(
        self, replica: NodeId, message: Any, operation: Listing | KeyRead, placement: Placement, now: Now
    ) -> list[Effect]:
        if replica not in operation.waiting:
            return []
        if isinstance(operation, KeyRead):
            return self._on_fetched(replica, message, operation, placement, now)
        if not is_valid_page(message, operation.range, operation.request.limit):
            return self.on_failure(replica, operation, placement, now)
        return self._on_listed(replica, message, operation, placement, now)

    def on_failure(
        self,
        replica: NodeId,
        operation: Listing | KeyRead,
        placement: Placement,
        now: Now,
        *,
        unavailable: bool = False,
    ) -> list[Effect]:
        """Stop waiting for a replica, and fail the listing if its quorum is no longer reachable."""
        listing = operation if isinstance(operation, Listing) else operation.listing
        operation.waiting.discard(replica)
        return self._fail(listing) if _has_failed(operation) and not listing.answered else []

    def on_timeout(self, operation: Listing | KeyRead, placement: Placement, now: Now) -> list[Effect]:
        """Fail the listing at its deadline."""
        listing = operation if isinstance(operation, Listing) else operation.listing
        return [] if listing.answered else self._fail(listing)

    def is_quorum(self, nodes: set[NodeId], request: SurveyKeys, partition: int, placement: Placement) -> bool:
        owners = placement.readers[partition]
        return len(nodes.intersection(owners)) >= self._needed(request, owners)

    def _needed(self, request: ListKeys | SurveyKeys, owners: Collection[NodeId]) -> int:
        bucket = self._buckets.of(request.bucket)
        return min(request.r or max(bucket.r, bucket.pr), len(owners))

    def _query(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        """Request the page from every live owner, counting the local copy first."""
        request, key_range = listing.request, listing.range
        number, me = partition_of_storage_key(key_range.start), placement.me
        owners, others = placement.readers[number], placement.readers_up[number]
        listing.needed = self._needed(request, owners)
        listing.owners = owners
        listing.waiting = {me, *others} if me in owners else set(others)
        available = len(listing.waiting)
        if available < listing.needed:
            reason = f"down: {placement.names_of_down(owners)}"
            return answer(listing.client, QuorumNotMet(request.request, listing.needed, available, reason))
        self._pending.add(listing, self)
        self._in_progress += 1
        effects: list[Effect] = []
        if me in owners:
            local = self.list_locally(listing.number, key_range, request.limit, placement)
            effects = self._on_listed(me, local, listing, placement, now)
            if listing.answered:
                return effects
        remaining_ms = listing.due_ms - now.monotonic_ms
        message = ListReplica(
            listing.number, remaining_ms, key_range.start, key_range.end, request.limit, placement.layout
        )
        return [*effects, *(Send(owner, message) for owner in others)]

    def list_locally(self, number: int, key_range: KeyRange, limit: int, placement: Placement) -> ReplicaListed:
        """List the visible local keys in a range, or none if the partition has a stale copy or is not served here."""
        partition = self._replica.partitions.of(key_range.start)
        if partition.number not in placement.read_here or partition.state not in ("settled", "comparing"):
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        found = visible_keys(self._replica, key_range, limit, self._buckets.type_of_key(key_range.start))
        return ReplicaListed(number, partition.is_settled, partition.round, *found, not partition.is_settled)

    def _on_listed(
        self, replica: NodeId, message: ReplicaListed, listing: Listing, placement: Placement, now: Now
    ) -> list[Effect]:
        """Record an owner's list, and compare the lists once the quorum is reached."""
        listing.waiting.discard(replica)
        listing.responded += 1
        if message.settled or message.comparing:
            listing.responses[replica] = message
            drop_stale_replicas(listing.responses)
        if not _is_reached(listing):
            return self._fail(listing) if _has_failed(listing) else []
        listing.waiting.clear()
        settled = {owner: listed for owner, listed in listing.responses.items() if listed.settled}
        if len(settled) >= listing.needed:  # The list of an owner that lost its disk would differ in every key.
            listing.responses = settled
        differing = compare(listing)
        return self._read(listing, differing, placement, now) if differing else self._respond(listing)

    def _read(self, listing: Listing, keys: list[bytes], placement: Placement, now: Now) -> list[Effect]:
        """Read the keys on which the lists differ from all live owners."""
        me, remaining_ms = placement.me, listing.due_ms - now.monotonic_ms
        effects: list[Effect] = []
        for key in keys:
            number = partition_of_storage_key(key)
            others = placement.readers_up[number]
            read = KeyRead(listing, key, (me, *others) if number in placement.read_here else others)
            listing.reads.append(read)
            self._pending.add(read, self)
            self._pending.mark_answered(read)  # Only the listing counts as a client request.
            message = FetchReplica(read.number, remaining_ms, placement.layout, key)
            effects += [Send(owner, message) for owner in others]
        for read in listing.reads[:]:
            if me in read.waiting:
                local = self._replica.read_for_peer(read.number, read.key)
                effects += self._on_fetched(me, local, read, placement, now)
            elif _has_failed(read) and not listing.answered:
                effects += self._fail(listing)
        return effects

    def _on_fetched(
        self, replica: NodeId, message: ReplicaFetched, read: KeyRead, placement: Placement, now: Now
    ) -> list[Effect]:
        """Record an owner's copy of a differing key, and resolve the key once the quorum is reached."""
        listing = read.listing
        if listing.answered:
            return []
        read.waiting.discard(replica)
        if message.settled or message.comparing:
            try:
                read.records[replica] = decode_record(message.record) if message.record else EMPTY
            except Malformed:
                return self.on_failure(replica, read, placement, now)
            read.responses[replica] = message
            drop_stale_replicas(read.responses)
        if not _is_reached(read):
            return self._fail(listing) if _has_failed(read) else []
        self._pending.drop(read)
        listing.reads.remove(read)
        merged = EMPTY
        for owner in read.responses:
            merged = merge(merged, read.records[owner])
        if not self._replica.is_dead(read.key, merged):
            listing.keys.append(read.key)
        return [] if listing.reads else self._respond(listing)

    def _needs_restart(self, listing: Listing, placement: Placement) -> bool:
        return listing.needs_restart(placement)

    def _result_of(self, request: bytes, key: bytes, encoded: bytes) -> Found | Absent:
        whole_bytes = self._limits.whole_context_bytes
        return response_for(
            request, key, decode_stored(encoded), self._buckets.type_of_key(key), self._clock.wall_ms, whole_bytes
        )

    def _fail(self, listing: Listing) -> list[Effect]:
        got = min(owner_votes(each.responses, each.owners) for each in listing.reads or [listing])
        unsettled = listing.responded - sum(listed.settled for listed in listing.responses.values())
        reason = f"{unsettled} replicas are recovering or stale" if unsettled else ""
        return self._finish(listing, QuorumNotMet(listing.request.request, listing.needed, got, reason))
