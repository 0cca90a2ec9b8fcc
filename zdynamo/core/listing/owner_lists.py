"""Pages for which each owner sends its list of keys with their digests, and the coordinator compares the lists."""

from abc import abstractmethod
from collections.abc import Collection, Iterable
from math import inf
from operator import itemgetter

from zdynamo.core.coordinator.admission import PAGE_KEYS_MAX
from zdynamo.core.events import Effect, Send
from zdynamo.core.listing.base import Listing, Listings
from zdynamo.core.listing.pages import KeyRange, is_valid_page, range_of
from zdynamo.core.records.record import digest_of
from zdynamo.protocol.client import (
    Absent,
    Found,
    digest_of_result,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import split_storage_key
from zdynamo.protocol.peer import ListReplica, ReplicaListed, ReplicaRefused

DOUBTFUL = 0  # At level 6, listed in place of the digest of a register that is deleted or not vouched for.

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


class OwnerLists(Listings):
    """Requests, serves and compares the lists. A subclass defines their contents and the quorum."""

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
    def _on_listed(self, replica: NodeId, message: ReplicaListed, listing: Listing) -> list[Effect]:
        """Record an owner's list, and compare the lists once the quorum is reached."""

    @abstractmethod
    def _fail_if_impossible(self, listing: Listing) -> list[Effect]:
        """Fail a listing that cannot reach its quorum with the owners that have yet to respond."""

    @abstractmethod
    def list_locally(self, number: int, key_range: KeyRange, limit: int, known: int = 0) -> ReplicaListed:
        """Return this node's list of a range. `known` is as in `ListReplica`."""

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

    def _message(self, listing: Listing) -> ListReplica:
        """Return the request for an owner's list."""
        start, end, reverse = listing.range
        header = listing.number, listing.due_ms - self._step.now_ms
        return ListReplica(*header, start, end, listing.request.limit, self._placement.layout, reverse, listing.known)

    def _compare(self, listing: Listing, *, pr: int) -> list[Effect]:
        """Build the page from the lists of a quorum, and read the keys that they leave in doubt."""
        request, lists = listing.request, listing.responses.values()
        if bytes_max := inf if request.with_values else request.found_bytes:
            listing.values = self.values_in(lists, request.request, bytes_max)
        if request.with_digests:
            results = self.values_in(lists, request.request)
            listing.digests = {key: digest_of_result(found) for key, found in results.items()}
        keys = {key for listed in lists for key, _ in listed.entries}
        nearest = max if request.reverse else min
        end = nearest((listed.reached for listed in lists if not listed.last), default=None)
        certain = listing.values if request.with_values else agreed_in(lists)
        if not self._clock.is_trusted:  # Only a get can tell whether a key depends on the time.
            certain, listing.values = {}, {}
        return self._read(listing, listing.divide(keys, end, certain, deleted_in(lists)), pr=pr)
