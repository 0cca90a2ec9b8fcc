"""Lists the keys of a linearizable bucket, one page of one partition at a time.

A majority of voters return every register in a range, under the same layout. A key is included if they all have the
same register and its value has not expired. Any other key is confirmed with a linearizable read, even if it is deleted
or expired on all of them: the tombstone may be uncommitted, and expiry takes effect only when a proposer commits it.
"""

from functools import partial
from typing import Any

from zdynamo.core.context import NodeContext
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.linearizable import commands
from zdynamo.core.linearizable.proposer import Proposer
from zdynamo.core.linearizable.requests import NO_QUORUMS
from zdynamo.core.listing.base import Listing, Listings, compare
from zdynamo.core.listing.pages import SCAN_BYTES, SCAN_RECORDS, KeyRange, is_valid_page
from zdynamo.core.pending import Operation, answer
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import digest_of
from zdynamo.core.records.register import decode_register
from zdynamo.core.ring.majorities import is_majority, majority_of, voting_sets
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.keyspace import split_storage_key
from zdynamo.protocol.client import Absent, Found, Get, ListKeys, QuorumNotMet, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import DataAnswer, Forward, Forwarded, ListReplica, ReplicaListed, ReplicaRefused

NOT_LIVE = 0  # Reported in place of the digest of a deleted or expired register.


class Confirmation(Operation):
    """The linearizable read of one key. It goes to the owners in order, so that the first one keeps its term."""

    answer_type = Forwarded
    requests = 0

    def __init__(self, listing: Listing, key: bytes, owners: list[NodeId]) -> None:
        super().__init__()
        self.number = 0
        self.listing = listing
        self.key = key
        self.owners = owners  # The owners that have not been tried.


class RegisterListings(Listings):
    """The listings of linearizable buckets."""

    def __init__(self, context: NodeContext, admission: Admission, proposer: Proposer) -> None:
        super().__init__(context, admission)
        self._proposer = proposer

    def begin(self, client: bytes, request: ListKeys, due_ms: int, placement: Placement, now: Now) -> list[Effect]:
        if reason := self._buckets.unavailable(request.bucket):
            return [answer(client, Refused(request.request, reason, retry=True))]
        if request.r:
            return [answer(client, Refused(request.request, NO_QUORUMS))]
        return super().begin(client, request, due_ms, placement, now)

    def list_replica(self, sender: NodeId, message: ListReplica, placement: Placement, now: Now) -> list[Effect]:
        if message.layout != placement.layout:
            return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=placement.layout))]
        return super().list_replica(sender, message, placement, now)

    def _needs_restart(self, listing: Listing, placement: Placement) -> bool:
        return True  # Votes count only under one layout number.

    def _result_of(self, request: bytes, key: bytes, encoded: bytes) -> Found | Absent:
        return commands.read(decode_register(encoded), key, request)

    # Step 1: collect the lists of a majority.

    def _query(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        request, key_range, me = listing.request, listing.range, placement.me
        sets = voting_sets(placement.view.layout, request.partition)
        listing.needed = majority_of(sets[0])
        listing.waiting = {owner for owners in sets for owner in owners if not placement.is_down(owner)} | {me}
        self._pending.add(listing, self)
        self._in_progress += 1
        local = self._list_locally(listing.number, key_range, request.limit, placement)
        effects = self._on_listed(me, local, listing, placement, now)
        remaining_ms = listing.due_ms - now.monotonic_ms
        message = ListReplica(listing.number, remaining_ms, *key_range, request.limit, placement.layout)
        return effects if listing.answered else [*effects, *(Send(owner, message) for owner in sorted(listing.waiting))]

    def _list_locally(self, number: int, key_range: KeyRange, limit: int, placement: Placement) -> ReplicaListed:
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
        if not _is_quorum(set(listing.responses), listing, placement):
            return self._fail_if_impossible(listing, placement)
        silent, listing.waiting = listing.waiting, set()
        unconfirmed = compare(listing)
        not_live = {key for each in listing.responses.values() for key, digest in each.entries if digest == NOT_LIVE}
        unconfirmed += [key for key in listing.keys if key in not_live]
        listing.keys = [key for key in listing.keys if key not in not_live]
        absent = self._peer_timeouts.lost | placement.suspects
        readers = placement.readers[listing.request.partition]
        owners = [owner for owner in readers if owner in listing.responses or owner in silent - absent]
        confirmations = [Confirmation(listing, key, owners.copy()) for key in unconfirmed]
        listing.reads += confirmations
        effects = [effect for each in confirmations for effect in self._confirm(each, placement, now)]
        return effects if confirmations else self._respond(listing)

    def _fail_if_impossible(self, listing: Listing, placement: Placement) -> list[Effect]:
        if listing.answered or _is_quorum(listing.waiting | listing.responses.keys(), listing, placement):
            return []
        sets = voting_sets(placement.view.layout, listing.request.partition)
        absent = placement.names(sorted(set().union(*sets) - listing.responses.keys() - listing.waiting))
        return self._refuse(listing, f"no vote from: {absent}")

    def _refuse(self, listing: Listing, reason: str) -> list[Effect]:
        got = min(listing.needed - 1, len(listing.responses))
        return self._finish(listing, QuorumNotMet(listing.request.request, listing.needed, got, reason))

    # Step 2: read the keys that the lists do not prove to exist.

    def _confirm(self, read: Confirmation, placement: Placement, now: Now) -> list[Effect]:
        """Ask the next owner to read the key, or fail the listing if none remains."""
        listing = read.listing
        self._pending.drop(read)
        if listing.answered:
            return []
        if not read.owners:
            return self._refuse(listing, "no owner could confirm a key")
        owner = read.owners.pop(0)
        if owner == placement.me:
            return self._proposer.read(read.key, listing.due_ms, partial(self._on_read, read), placement, now)
        timeout_ms = 2 * self._limits.replica_timeout_ms
        read.waiting, read.answered = {owner}, False
        read.due_ms = min(listing.due_ms, now.monotonic_ms + timeout_ms) if read.owners else listing.due_ms
        self._pending.add(read, self)
        request, remaining_ms = listing.request, listing.due_ms - now.monotonic_ms
        get = Get(request.request, request.cluster, request.deadline_ms, request.bucket, split_storage_key(read.key)[2])
        return [Send(owner, Forward(read.number, remaining_ms, 1, get))]

    def _on_read(self, read: Confirmation, response: DataAnswer, placement: Placement, now: Now) -> list[Effect]:
        listing = read.listing
        if listing.answered or not isinstance(response, Found | Absent):
            return self._confirm(read, placement, now)
        self._pending.drop(read)
        listing.reads.remove(read)
        if isinstance(response, Found):
            listing.keys.append(read.key)
        return [] if listing.reads else self._respond(listing)

    def on_response(
        self, replica: NodeId, message: Any, operation: Any, placement: Placement, now: Now
    ) -> list[Effect]:
        if not isinstance(operation, Confirmation):
            if replica in operation.waiting and is_valid_page(message, operation.range, operation.request.limit):
                return self._on_listed(replica, message, operation, placement, now)
            return self.on_failure(replica, operation, placement, now)
        return self._on_read(operation, message.answer, placement, now) if replica in operation.waiting else []

    def on_failure(
        self, replica: NodeId, operation: Any, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        if replica not in operation.waiting:
            return []
        if isinstance(operation, Confirmation):
            return self._confirm(operation, placement, now)
        operation.waiting.remove(replica)
        return self._fail_if_impossible(operation, placement)

    def on_timeout(self, operation: Any, placement: Placement, now: Now) -> list[Effect]:
        if isinstance(operation, Confirmation):
            return self._confirm(operation, placement, now)
        return [] if operation.answered else self._refuse(operation, "the voters did not respond in time")


def _is_quorum(nodes: set[NodeId], listing: Listing, placement: Placement) -> bool:
    return all(is_majority(nodes, each) for each in voting_sets(placement.view.layout, listing.request.partition))
