"""The steps that all pages share: start, reads of doubtful keys, and response."""

from abc import abstractmethod
from collections.abc import Container, Iterable
from functools import partial
from itertools import filterfalse, takewhile
from math import inf
from operator import ge, le

from msgspec.structs import replace

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.dispatch import Route
from zdynamo.core.events import Effect
from zdynamo.core.listing.pages import KeyRange, requested_range
from zdynamo.core.pending import Handler, Operation, answer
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
    value_bytes_in,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import PREFIX_BYTES, split_storage_key
from zdynamo.protocol.peer import DataAnswer, ReplicaListed

READS_MAX = 100  # Maximum number of keys that a page reads individually. The page ends before the next one.
ALL_READS_MAX = 5_000  # Such reads in progress per node. A listing that would exceed the limit is shed.
LISTINGS_MAX = 256  # Concurrent listings per node, each of which buffers R pages. Further ones are shed.


class Listing(Operation):
    """A request for one page of keys, in progress."""

    answer_type = ReplicaListed
    needed = 0  # R, capped at the number of owners.
    owners: tuple[NodeId, ...] = ()
    local: ReplicaListed  # Set in an ordinary bucket if `known` is.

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
        self.digests: dict[bytes, int] = {}  # Likewise for digests.
        self.last = b""  # The last storage key that the page spans, or b"" if there is none.
        self.more = False
        self.known = 0  # The digest of the local list, if it has one.

    def divide(
        self, keys: Iterable[bytes], end: bytes | None, certain: Container[bytes], deleted: Container[bytes]
    ) -> list[bytes]:
        """Set the page's end and add its `certain` and `deleted` keys. Return its other keys, which must be read.

        `end` is where the nearest incomplete list ends, because that owner may have further keys.
        """
        ordered = sorted(keys, reverse=self.range.reverse)
        if end is not None:
            ordered = list(takewhile(partial(le if self.range.reverse else ge, end), ordered))
        present = list(filterfalse(deleted.__contains__, ordered))
        doubtful = list(filterfalse(certain.__contains__, present))
        if excess := present[self.request.limit :][:1] + doubtful[READS_MAX:][:1]:
            ordered = ordered[: min(map(ordered.index, excess))]
            end = ordered[-1]
        self.keys = list(filter(certain.__contains__, ordered))
        self.absent = list(filter(deleted.__contains__, ordered))
        self.more = end is not None
        self.last = end or (ordered[-1] if ordered else b"")
        return doubtful[: len(ordered) - len(self.keys) - len(self.absent)]


class Listings(Service, Handler):
    """Coordinates the listings of one kind of bucket. A subclass defines the quorum."""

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

    def on_response(self, replica: NodeId, message: ReplicaListed, listing: Listing) -> list[Effect]:
        """Ignore a list that the listing has not requested."""
        return []

    def on_failure(self, replica: NodeId, listing: Listing, *, unavailable: bool = False) -> list[Effect]:
        return []

    @abstractmethod
    def _query(self, listing: Listing) -> list[Effect]:
        """Request the page from the owners."""

    @abstractmethod
    def _votes(self, listing: Listing) -> int:
        """Return the number of lists that count towards the quorum."""

    @abstractmethod
    def _needs_restart(self, listing: Listing) -> bool:
        """Return True if the responses so far do not count under a new layout."""

    def _read(self, listing: Listing, keys: list[bytes], *, pr: int) -> list[Effect]:
        """Get the keys as a client would, and then respond. A get can rewrite its record, so its size is in flight."""
        if self._buckets.is_linearizable_key(listing.key):
            self._counters["linearizable.listed"] += len(listing.keys) + len(listing.absent)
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
        if not self._admission.reserve(listing.client, page.value_bytes):
            return self._finish(listing, self._admission.overloaded(page.request))
        return self._finish(listing, page)

    def _page_of(self, listing: Listing) -> KeysListed:
        request = listing.request
        name_at = PREFIX_BYTES + 1 + len(request.bucket.encode())
        keys = sorted(listing.keys, reverse=request.reverse)
        last = listing.last[name_at:] if listing.last else request.after
        page = KeysListed(request.request, tuple([key[name_at:] for key in keys]), last, listing.more)
        if request.with_digests:
            page = replace(page, digests=tuple(listing.digests.get(key, 0) for key in keys))
        if request.with_values:
            page = replace(page, values=tuple(map(listing.values.__getitem__, keys)))
        elif listing.values:
            found = tuple([(key[name_at:], listing.values[key]) for key in keys if key in listing.values])
            if self._admission.reserve(listing.client, value_bytes_in(listing.values.values())):
                page = replace(page, found=found)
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
