"""The steps that all listings share: start, comparison of the owners' lists, and response."""

from abc import abstractmethod
from typing import Any

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import PAGE_KEYS_MAX, Admission
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.listing.pages import KeyRange, range_of
from zdynamo.core.pending import Handler, Operation, answer
from zdynamo.core.records.record import digest_of
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import PREFIX_BYTES, split_storage_key
from zdynamo.protocol.client import (
    Absent,
    Found,
    KeysListed,
    ListKeys,
    QuorumNotMet,
    Refused,
    SurveyKeys,
    digest_of_result,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ListReplica, ReplicaListed, ReplicaRefused

READS_MAX = 100  # Maximum number of differing keys per page. The page ends before the next one.
LISTINGS_MAX = 256  # Concurrent listings per node, each of which buffers R pages. Further ones are shed.


class Listing(Operation):
    """A request for one page of keys, in progress."""

    answer_type = ReplicaListed
    needed = 0  # R, capped at the number of owners.
    owners: tuple[NodeId, ...] = ()

    def __init__(self, client: bytes, request: ListKeys, key_range: KeyRange, due_ms: int) -> None:
        super().__init__()
        self.client = client
        self.request = request
        self.range = key_range
        self.key = key_range.start
        self.due_ms = due_ms
        self.responses: dict[NodeId, ReplicaListed] = {}  # The lists that may count towards the quorum.
        self.responded = 0  # The number of owners that have responded, including recovering and stale ones.
        self.keys: list[bytes] = []  # The page's storage keys, unsorted.
        self.absent: list[bytes] = []  # The storage keys of the registers that were read and have no value.
        self.reads: list[Any] = []  # Reads in progress.
        self.last = b""  # The last storage key that the page spans, or b"" if there is none.
        self.more = False


def compare(listing: Listing) -> list[bytes]:
    """Set the page's end and add the keys on which all lists agree. Return the keys on which they differ."""
    lists = listing.responses.values()
    differing: list[bytes] = []
    digests: dict[bytes, list[int]] = {}
    for listed in lists:
        for key, digest in listed.entries:
            digests.setdefault(key, []).append(digest)
    end = min((listed.reached for listed in lists if not listed.last), default=None)
    for key in sorted(digests):
        if end is not None and key > end:
            break
        found = digests[key]
        agreed = len(found) == len(lists) and len(set(found)) == 1
        if len(listing.keys) + len(differing) == listing.request.limit or (not agreed and len(differing) == READS_MAX):
            listing.more = True  # The page ends at the previous key.
            return differing
        (listing.keys if agreed else differing).append(key)
        listing.last = key
    if end is not None:
        listing.last, listing.more = end, True
    return differing


class Listings(Service, Handler):
    """Coordinates the listings of one kind of bucket, and serves its peers. A subclass defines the quorum."""

    def __init__(self, context: NodeContext, admission: Admission) -> None:
        super().__init__(context)
        self._admission = admission
        self._in_progress = 0

    def begin(self, client: bytes, request: ListKeys, due_ms: int, placement: Placement, now: Now) -> list[Effect]:
        """Start a listing for an admitted request."""
        bucket = request.bucket.encode()
        key_range = range_of(bucket, request.partition, prefix=request.prefix, after=request.after)
        if placement.forming:
            return answer(client, Refused(request.request, placement.forming, retry=True))
        if key_range.start >= key_range.end:
            return answer(client, KeysListed(request.request, (), request.after, more=False))
        if self._in_progress >= LISTINGS_MAX:
            return answer(client, self._admission.overloaded(request.request))
        self._counters["listings"] += 1
        operation = Listing(client, request, key_range, due_ms)
        return self._query(operation, placement, now)

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> list[Effect]:
        """Restart the listings that the new layout affects."""
        if before is None or before.layout == placement.layout:
            return []
        effects: list[Effect] = []
        for listing in self._pending.unanswered_of(Listing):
            if listing.handler is self and self._needs_restart(listing, placement):
                self._drop(listing)
                restarted = Listing(listing.client, listing.request, listing.range, listing.due_ms)
                effects += self._query(restarted, placement, now)
        return effects

    def list_replica(self, sender: NodeId, message: ListReplica, placement: Placement, now: Now) -> list[Effect]:
        """Send a peer this node's visible keys in a range."""
        try:
            partition, bucket, _ = split_storage_key(message.start)
        except ValueError:
            partition, bucket = -1, b""
        if not bucket or not 0 <= partition < len(placement.readers) or not 1 <= message.limit <= PAGE_KEYS_MAX:
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        key_range = KeyRange(message.start, min(message.end, range_of(bucket, partition).end))
        listed = self.list_locally(message.request, key_range, message.limit, placement)
        return [Send(sender, listed)]

    @abstractmethod
    def _query(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        """Request the page from the owners."""

    @abstractmethod
    def list_locally(self, number: int, key_range: KeyRange, limit: int, placement: Placement) -> ReplicaListed:
        """Return this node's list of a range."""

    @abstractmethod
    def is_quorum(self, nodes: set[NodeId], request: SurveyKeys, partition: int, placement: Placement) -> bool:
        """Return True if settled lists from these nodes suffice for a partition of a survey."""

    @abstractmethod
    def _needs_restart(self, listing: Listing, placement: Placement) -> bool:
        """Return True if the responses so far do not count under a new layout."""

    @abstractmethod
    def _result_of(self, request: bytes, key: bytes, encoded: bytes) -> Found | Absent:
        """Return the response to a get of a key whose replicas have this record."""

    def _respond(self, listing: Listing) -> list[Effect]:
        prefix_bytes = PREFIX_BYTES + 1 + len(listing.request.bucket.encode())
        keys = tuple(key[prefix_bytes:] for key in sorted(listing.keys))
        last = listing.last[prefix_bytes:] if listing.last else listing.request.after
        digests = self._digests(listing) if listing.request.with_digests and keys else ()
        absent = tuple(key[prefix_bytes:] for key in sorted(listing.absent))
        return self._finish(listing, KeysListed(listing.request.request, keys, last, listing.more, digests, absent))

    def _digests(self, listing: Listing) -> tuple[int, ...]:
        """Return the digest of each key's get result, or 0 unless all lists agree with the local record."""
        agreed = set.intersection(*[set(listed.entries) for listed in listing.responses.values()])
        digests = []
        for key in sorted(listing.keys):
            encoded = self._replica.fetch(key)
            is_agreed = encoded and (key, digest_of(encoded)) in agreed
            result = self._result_of(listing.request.request, key, encoded) if is_agreed else None
            digests.append(digest_of_result(result) if isinstance(result, Found) else 0)
        return tuple(digests)

    def _finish(self, listing: Listing, response: KeysListed | QuorumNotMet | Refused) -> list[Effect]:
        self._drop(listing)
        return answer(listing.client, response)

    def _drop(self, listing: Listing) -> None:
        self._in_progress -= 1
        self._pending.drop(listing)
        for read in listing.reads:
            self._pending.drop(read)
