"""The steps that all listings share: start, comparison of the owners' lists, reads of doubtful keys, and response."""

from abc import abstractmethod
from collections.abc import Collection, Container, Iterable
from functools import partial
from math import inf
from operator import itemgetter

from msgspec.structs import replace

from zdynamo.core.congestion import SMALL_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import PAGE_KEYS_MAX, Admission
from zdynamo.core.coordinator.dispatch import Route
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.listing.pages import KeyRange, is_valid_page, range_of, requested_range
from zdynamo.core.pending import Handler, Operation, answer
from zdynamo.core.records.record import digest_of
from zdynamo.core.ring.placement import REGROUPED, Placement
from zdynamo.protocol.client import (
    Absent,
    Found,
    Get,
    KeysListed,
    ListKeys,
    Overloaded,
    QuorumNotMet,
    Refused,
    SurveyKeys,
    digest_of_result,
    value_bytes_in,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import PREFIX_BYTES, split_storage_key
from zdynamo.protocol.peer import DataAnswer, ListReplica, ReplicaListed, ReplicaRefused

READS_MAX = 100  # Maximum number of keys that a page reads individually. The page ends before the next one.
ALL_READS_MAX = 5_000  # Such reads in progress per node. A listing that would exceed the limit is shed.
LISTINGS_MAX = 256  # Concurrent listings per node, each of which buffers R pages. Further ones are shed.
DOUBTFUL = 0  # Listed in place of the digest of a register that is deleted, or for which its voter does not vouch.

Entries = tuple[tuple[bytes, int], ...]  # Storage keys with their digests.
Lists = Collection[ReplicaListed]  # Those of a quorum, for the same range.


def agreed_in(lists: Lists) -> dict[bytes, int]:
    """Return the keys that have a value and the same digest in all lists, with that digest."""
    return _common([listed.entries for listed in lists])


def deleted_in(lists: Lists) -> dict[bytes, int]:
    """Return the keys for whose tombstone all lists vouch, with its digest."""
    return _common([listed.tombstones or () for listed in lists])


def _common(entries: list[Entries]) -> dict[bytes, int]:
    common: Iterable[tuple[bytes, int]] = entries[0]
    for other in entries:
        if other != common:
            common = filter(set(other).__contains__, common)
    return dict(filter(itemgetter(1), common))  # In order, and without those that are `DOUBTFUL`.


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
        self.absent: list[bytes] = []  # The storage keys that are confirmed to have no value.
        self.unread: set[bytes] = set()  # The storage keys whose reads are in progress.
        self.values: dict[bytes, Found] = {}  # By storage key, if the request is for values.
        self.last = b""  # The last storage key that the page spans, or b"" if there is none.
        self.more = False
        self.known = 0  # The digest of the local list, if it has one.

    def message(self, placement: Placement, now: Now) -> ListReplica:
        """Return the request for an owner's list."""
        start, end, reverse = self.range
        remaining_ms = self.due_ms - now.monotonic_ms
        limit = self.request.limit
        return ListReplica(self.number, remaining_ms, start, end, limit, placement.layout, reverse, self.known)

    def divide(self, certain: Container[bytes], deleted: Container[bytes]) -> list[bytes]:
        """Set the page's end and add its `certain` and `deleted` keys. Return its other keys, which must be read.

        The page ends where the nearest incomplete list ends, because that owner may have further keys.
        """
        lists = self.responses.values()
        nearest = max if self.range.reverse else min
        end = nearest((listed.reached for listed in lists if not listed.last), default=None)
        doubtful: list[bytes] = []
        for key in sorted({key for listed in lists for key, _ in listed.entries}, reverse=self.range.reverse):
            if end is not None and self.range.precedes(end, key):
                break
            keys = self.keys if key in certain else self.absent if key in deleted else doubtful
            is_full = len(self.keys) + len(doubtful) == self.request.limit
            if is_full or (keys is doubtful and len(doubtful) == READS_MAX):
                self.more = True  # The page ends at the previous key.
                return doubtful
            keys.append(key)
            self.last = key
        if end is not None:
            self.last = end
            self.more = True
        return doubtful


class Listings(Service, Handler):
    """Coordinates the listings of one kind of bucket, and serves its peers. A subclass defines the quorum."""

    def __init__(self, context: NodeContext, admission: Admission, route: Route) -> None:
        super().__init__(context)
        self._route = route
        self._admission = admission
        self._in_progress = 0

    def begin(self, client: bytes, request: ListKeys, due_ms: int) -> list[Effect]:
        """Start a listing for an admitted request."""
        key_range = requested_range(request)
        if self._placement.forming:
            return answer(client, Refused(request.request, self._placement.forming, retry=True))
        if key_range.start >= key_range.end:
            return answer(client, KeysListed(request.request, (), request.after, more=False))
        if self._in_progress >= LISTINGS_MAX:
            return answer(client, self._admission.overloaded(request.request))
        self._counters["listings"] += 1
        operation = Listing(client, request, key_range, due_ms)
        return self._query(operation)

    def on_view(self, placement: Placement, before: Placement | None) -> list[Effect]:
        """Restart the listings that the new layout affects."""
        if before is None or before.layout == placement.layout:
            return []
        effects: list[Effect] = []
        for listing in self._pending.unanswered_of(Listing):
            if listing.handler is not self:
                continue
            if listing.range.is_grouped(before) != listing.range.is_grouped(placement):
                effects += self._finish(listing, Refused(listing.request.request, REGROUPED, retry=True))
            elif self._needs_restart(listing):
                self._drop(listing)
                restarted = Listing(listing.client, listing.request, listing.range, listing.due_ms)
                effects += self._query(restarted)
        return effects

    def list_replica(self, sender: NodeId, message: ListReplica) -> list[Effect]:
        """Send a peer this node's visible keys in a range."""
        try:
            partition, bucket, _ = split_storage_key(message.start)
        except ValueError:
            partition, bucket = -1, b""
        if not bucket or not 0 <= partition < len(self._placement.readers) or not 1 <= message.limit <= PAGE_KEYS_MAX:
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        key_range = KeyRange(message.start, min(message.end, range_of(bucket, partition).end), message.reverse)
        listed = self.list_locally(message.request, key_range, message.limit, message.known)
        return [Send(sender, listed)]

    def on_response(self, replica: NodeId, message: ReplicaListed, listing: Listing) -> list[Effect]:
        if replica in listing.waiting and is_valid_page(message, listing.range, listing.request.limit):
            return self._on_listed(replica, message, listing)
        return self.on_failure(replica, listing)

    def on_failure(self, replica: NodeId, listing: Listing, *, unavailable: bool = False) -> list[Effect]:
        if replica not in listing.waiting:
            return []
        listing.waiting.remove(replica)
        return self._fail_if_impossible(listing)

    @abstractmethod
    def _query(self, listing: Listing) -> list[Effect]:
        """Request the page from the owners."""

    @abstractmethod
    def _on_listed(self, replica: NodeId, message: ReplicaListed, listing: Listing) -> list[Effect]:
        """Record an owner's list, and compare the lists once the quorum is reached."""

    @abstractmethod
    def _fail_if_impossible(self, listing: Listing) -> list[Effect]:
        """Fail a listing that cannot reach its quorum with the owners that have yet to respond."""

    @abstractmethod
    def list_locally(self, number: int, key_range: KeyRange, limit: int, known: int = 0) -> ReplicaListed:
        """Return this node's list of a range. `known` is as in `ListReplica`."""

    @abstractmethod
    def is_quorum(self, nodes: set[NodeId], request: SurveyKeys, partition: int) -> bool:
        """Return True if settled lists from these nodes suffice for a partition of a survey."""

    @abstractmethod
    def _votes(self, listing: Listing) -> int:
        """Return the number of lists that count towards the quorum."""

    @abstractmethod
    def _needs_restart(self, listing: Listing) -> bool:
        """Return True if the responses so far do not count under a new layout."""

    @abstractmethod
    def _result_of(self, request: bytes, key: bytes, encoded: bytes) -> Found | Absent:
        """Return the response to a get of a key whose replicas have this record."""

    def values_in(self, lists: Lists, request: bytes, bytes_max: float = inf) -> dict[bytes, Found]:
        """Return the result of a get for the keys that need no read, from records of up to `bytes_max` in total."""
        results = {}
        for key, digest in agreed_in(lists).items():
            encoded = self._replica.fetch(key)
            is_usable = len(encoded) <= bytes_max and digest_of(encoded) == digest
            if is_usable and type(result := self._result_of(request, key, encoded)) is Found:
                results[key] = result
                bytes_max -= len(encoded)
        return results

    def offer(self, client: bytes, values: dict[bytes, Found]) -> tuple[tuple[bytes, Found], ...]:
        """Return the `found` of a response, which is empty if its values exceed the budget for responses."""
        return tuple(values.items()) if self._reserve(client, values.values()) else ()

    def _reserve(self, client: bytes, results: Iterable[Found]) -> bool:
        size, budget = value_bytes_in(results), self._pending.congestion.clients
        return size <= SMALL_BYTES or budget.reserve(client, size, self._limits.in_flight_bytes_max)

    def _compare(self, listing: Listing, *, pr: int) -> list[Effect]:
        """Build the page from the lists of a quorum, and read the keys that they leave in doubt."""
        request, lists = listing.request, listing.responses.values()
        if bytes_max := inf if request.with_values else request.found_bytes:
            listing.values = self.values_in(lists, request.request, bytes_max)
        doubtful = listing.divide(listing.values if request.with_values else agreed_in(lists), deleted_in(lists))
        if self._buckets.is_linearizable_key(listing.key):
            self._counters["linearizable.listed"] += len(listing.keys) + len(listing.absent)
        return self._read(listing, doubtful, pr=pr)

    def _read(self, listing: Listing, keys: list[bytes], *, pr: int) -> list[Effect]:
        """Get the keys as a client would, and then respond. A get can rewrite its record, so its size is in flight."""
        if not keys:
            return self._respond(listing)
        request = listing.request
        is_full = self._pending.bytes_in_flight >= self._limits.in_flight_bytes_max
        if is_full or self._pending.listing_reads + len(keys) > ALL_READS_MAX:
            return self._finish(listing, self._admission.overloaded(request.request))
        header = request.request, request.cluster, request.deadline_ms, request.bucket
        listing.unread = set(keys)
        effects: list[Effect] = []
        for key in keys:
            if not listing.answered:
                size = len(self._replica.fetch(key))
                self._pending.listing_reads += 1
                self._pending.bytes_in_flight += size
                get = Get(*header, split_storage_key(key)[2], r=pr, pr=pr)
                effects += self._route(partial(self._on_read, listing, key, size), get, listing.due_ms)
        return effects

    def _on_read(self, listing: Listing, key: bytes, size: int, response: DataAnswer) -> list[Effect]:
        self._pending.listing_reads -= 1
        self._pending.bytes_in_flight -= size
        if listing.answered:
            return []
        if isinstance(response, QuorumNotMet | Overloaded | Refused):
            return self._finish(listing, response)
        if not isinstance(response, Found | Absent):
            return self._fail(listing, "no owner could confirm a key")
        listing.unread.remove(key)
        (listing.keys if isinstance(response, Found) else listing.absent).append(key)
        bytes_max = inf if listing.request.with_values else listing.request.found_bytes / READS_MAX
        if isinstance(response, Found) and value_bytes_in([response]) < bytes_max:
            listing.values[key] = response
        return [] if listing.unread else self._respond(listing)

    def _respond(self, listing: Listing) -> list[Effect]:
        """Send the page, unless its values exceed the budget for responses."""
        page = self._page_of(listing)
        if not self._reserve(listing.client, page.values):
            return self._finish(listing, self._admission.overloaded(page.request))
        return self._finish(listing, page)

    def _page_of(self, listing: Listing) -> KeysListed:
        request = listing.request
        name_at = PREFIX_BYTES + 1 + len(request.bucket.encode())
        keys = sorted(listing.keys, reverse=request.reverse)
        last = listing.last[name_at:] if listing.last else request.after
        page = KeysListed(request.request, tuple(key[name_at:] for key in keys), last, listing.more)
        if request.with_digests and keys:
            results = self.values_in(listing.responses.values(), request.request)
            page = replace(page, digests=tuple(digest_of_result(results[key]) if key in results else 0 for key in keys))
        if request.with_values:
            page = replace(page, values=tuple(listing.values[key] for key in keys))
        elif listing.values:
            values = {key[name_at:]: listing.values[key] for key in keys if key in listing.values}
            page = replace(page, found=self.offer(listing.client, values))
        if listing.absent and self._buckets.is_linearizable_key(listing.key):
            page = replace(page, absent=tuple(key[name_at:] for key in sorted(listing.absent)))
        return page

    def _fail(self, listing: Listing, reason: str) -> list[Effect]:
        got = min(listing.needed - 1, self._votes(listing))
        return self._finish(listing, QuorumNotMet(listing.request.request, listing.needed, got, reason))

    def _finish(self, listing: Listing, response: KeysListed | QuorumNotMet | Overloaded | Refused) -> list[Effect]:
        self._drop(listing)
        return answer(listing.client, response)

    def _drop(self, listing: Listing) -> None:
        self._in_progress -= 1
        self._pending.drop(listing)
