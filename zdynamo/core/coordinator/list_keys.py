"""Quorum listing of a bucket's keys, one page of one partition at a time.

Every live owner returns the visible keys in a range, with digests, and the lists of R settled owners are compared. The
page ends where the shortest incomplete list ends. A key with the same digest in all lists is included. Any other key is
read from R owners and included if the merged record has a visible value.
"""

from collections.abc import Iterable
from itertools import pairwise
from typing import Any, NamedTuple

from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.coordinator.admission import PAGE_KEYS_MAX, Admission
from zdynamo.core.coordinator.pending import Operation, Pending, answer, drop_old_copies
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.record import EMPTY, Record, decode_record, digest_of, merge, shown
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import OWN_KEYS
from zdynamo.errors import Malformed
from zdynamo.keyspace import PREFIX_BYTES, partition_of_storage_key, split_storage_key
from zdynamo.protocol.client import KeysListed, ListKeys, QuorumNotMet, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import FetchReplica, ListReplica, ReplicaFetched, ReplicaListed, ReplicaRefused

SCAN_RECORDS = 500  # Records scanned per response, including dead ones. This takes about 2 ms.
SCAN_BYTES = 2 * 2**20  # Bytes scanned per response. The last record may exceed the limit.


NO_ENTRY = OWN_KEYS, 0  # Sorts after every storage key.


class KeyRange(NamedTuple):
    """The storage keys with start <= key < end."""

    start: bytes
    end: bytes


def range_of(bucket: bytes, partition: int, *, prefix: bytes = b"", after: bytes = b"") -> KeyRange:
    """Return the range of a bucket's keys in a partition that start with `prefix` and are greater than `after`."""
    first = partition.to_bytes(PREFIX_BYTES, "big") + bytes((len(bucket),)) + bucket
    start = first + prefix
    return KeyRange(max(start, first + after + b"\x00") if after else start, _behind_all(start))


def shown_keys(
    replica: Replica, range: KeyRange, limit: int, *, lww: bool
) -> tuple[tuple[tuple[bytes, int], ...], bytes, bool]:
    """Return the visible keys with their digests, the last key scanned, and whether the scan completed the range.

    Dead records are omitted. If another replica lists such a key, the lists differ and the key is read. Only records in
    the tombstone index are checked, except with `lww`, because the bucket may have had another setting when they were
    stored.
    """
    marks = replica.tombstones.between(*range)
    marked = next(marks, NO_ENTRY)
    entries: list[tuple[bytes, int]] = []
    reached = b""
    size = 0
    for looked, (key, stored) in enumerate(replica.store.scan(*range)):
        if len(entries) == limit or looked == SCAN_RECORDS or size >= SCAN_BYTES:
            return tuple(entries), reached, False
        encoded = stored[BIRTH_BYTES:]
        while marked[0] < key:
            marked = next(marks, NO_ENTRY)
        if not (lww or marked[0] == key) or not replica.is_dead(key, decode_record(encoded)):
            entries.append((key, digest_of(encoded)))
        reached = key
        size += len(key) + len(stored)
    return tuple(entries), reached, True


def is_answer(message: ReplicaListed, range: KeyRange, limit: int) -> bool:
    """Return True if a peer's response is sorted and consistent with the requested range and limit."""
    keys = [key for key, _ in message.entries]
    return (
        len(keys) <= limit
        and all(one < other for one, other in pairwise(keys))
        and (not keys or (range.start <= keys[0] and keys[-1] < range.end))
        and (message.last or (range.start <= message.reached < range.end and keys[-1:] <= [message.reached]))
    )


def _behind_all(prefix: bytes) -> bytes:
    """Return the smallest byte string above all that start with `prefix`, which must not consist only of 0xff."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,))


READS_MAX = 100  # Maximum number of differing keys per page. The page ends before the next one.


class KnownRecord(NamedTuple):
    """One owner's record for a key, with the owner's reaping round."""

    round: int
    record: Record


class Listing(Operation):
    """A request for one page of keys, in progress."""

    answer_type = ReplicaListed

    def __init__(self, client: bytes, request: ListKeys, keys_in: KeyRange, due_ms: int) -> None:
        super().__init__()
        self.client = client
        self.request = request
        self.range = keys_in
        self.key = keys_in.start
        self.due_ms = due_ms
        self.held: dict[NodeId, ReplicaListed] = {}  # Responses from settled owners.
        self.unknown = 0  # Number of recovering or stale owners that responded.
        self.keys: list[bytes] = []  # The page's storage keys, unsorted.
        self.reads: list[KeyRead] = []  # Reads in progress.
        self.last = b""  # The last storage key that the page spans, or b"" if there is none.
        self.more = False

    @property
    def lost(self) -> bool:
        """True if R settled owners can no longer respond."""
        return len(self.held) + len(self.waiting) < self.needed


class KeyRead(Operation):
    """An internal read of a key on which the owners' lists differ."""

    answer_type = ReplicaFetched

    def __init__(self, listing: Listing, key: bytes, asked: Iterable[NodeId]) -> None:
        super().__init__(asked)
        self.listing = listing
        self.key = key
        self.due_ms = listing.due_ms
        self.held: dict[NodeId, KnownRecord] = {}  # Responses from settled owners.

    @property
    def lost(self) -> bool:
        """True if R settled owners can no longer respond."""
        return len(self.held) + len(self.waiting) < self.listing.needed


def compare(listing: Listing) -> list[bytes]:
    """Set the page's end and add the keys on which all lists agree. Return the keys on which they differ."""
    lists = listing.held.values()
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


LISTINGS_MAX = 256  # Concurrent listings per node, each of which buffers R pages. Further ones are shed.


class Listings:
    """Coordinates listings, and serves the listing requests of peers."""

    def __init__(
        self,
        replica: Replica,
        pending: Pending,
        admission: Admission,
        buckets: Buckets,
        clock: HybridClock,
        counters: dict[str, int],
    ) -> None:
        self._replica = replica
        self._pending = pending
        self._admission = admission
        self._buckets = buckets
        self._clock = clock
        self._counters = counters
        self._in_progress = 0

    def begin(self, client: bytes, request: ListKeys, due_ms: int, placement: Placement, now: Now) -> list[Effect]:
        """Start a listing for an admitted request."""
        bucket = request.bucket.encode()
        keys_in = range_of(bucket, request.partition, prefix=request.prefix, after=request.after)
        if placement.forming:
            return [answer(client, Refused(request.request, placement.forming, retry=True))]
        if keys_in.start >= keys_in.end:
            return [answer(client, KeysListed(request.request, (), request.after, more=False))]
        if self._in_progress >= LISTINGS_MAX:
            return [answer(client, self._admission.overloaded(request.request))]
        self._counters["listings"] += 1
        operation = Listing(client, request, keys_in, due_ms)
        return self._ask(operation, placement, now)

    def owners_changed(self, placement: Placement, now: Now) -> list[Effect]:
        """Restart the listings that the new layout affects."""
        effects: list[Effect] = []
        for listing in self._pending.outdated(Listing, placement):
            self._drop(listing)
            again = Listing(listing.client, listing.request, listing.range, listing.due_ms)
            effects += self._ask(again, placement, now)
        return effects

    def list_replica(self, sender: NodeId, message: ListReplica, placement: Placement, now: Now) -> list[Effect]:
        """Send a peer this node's visible keys in a range."""
        try:
            partition, bucket, _ = split_storage_key(message.start)
        except ValueError:
            partition, bucket = -1, b""
        if not bucket or not 0 <= partition < len(placement.readers) or not 1 <= message.limit <= PAGE_KEYS_MAX:
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        keys_in = KeyRange(message.start, min(message.end, range_of(bucket, partition).end))
        listed = self._local(message.request, keys_in, message.limit, placement)
        return [Send(sender, listed)]

    def on_response(
        self, replica: NodeId, message: Any, operation: Listing | KeyRead, placement: Placement, now: Now
    ) -> list[Effect]:
        if replica not in operation.waiting:
            return []
        if isinstance(operation, KeyRead):
            return self._fetched(replica, message, operation, placement, now)
        if not is_answer(message, operation.range, operation.request.limit):
            return self.on_failure(replica, operation, placement, now)
        return self._listed(replica, message, operation, placement, now)

    def on_failure(
        self, replica: NodeId, operation: Listing | KeyRead, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """Stop waiting for a replica, and fail the listing if its quorum is no longer reachable."""
        listing = operation if isinstance(operation, Listing) else operation.listing
        operation.waiting.discard(replica)
        return self._give_up(listing) if operation.lost and not listing.answered else []

    def on_timeout(self, operation: Listing | KeyRead, placement: Placement, now: Now) -> list[Effect]:
        """Fail the listing at its deadline."""
        listing = operation if isinstance(operation, Listing) else operation.listing
        return [] if listing.answered else self._give_up(listing)

    def _ask(self, listing: Listing, placement: Placement, now: Now) -> list[Effect]:
        """Request the page from every live owner, counting the local copy first."""
        request, keys_in = listing.request, listing.range
        number, me = partition_of_storage_key(keys_in.start), placement.me
        owners, others = placement.readers[number], placement.readers_up[number]
        rules = self._buckets.of(request.bucket)
        listing.needed = min(request.r or max(rules.r, rules.pr), len(owners))
        listing.waiting = {me, *others} if me in owners else set(others)
        asked = len(listing.waiting)
        if asked < listing.needed:
            reason = f"down: {placement.names_of_down(owners)}"
            return [answer(listing.client, QuorumNotMet(request.request, listing.needed, asked, reason))]
        self._pending.add(listing, self)
        self._in_progress += 1
        effects: list[Effect] = []
        if me in owners:
            local = self._local(listing.number, keys_in, request.limit, placement)
            effects = self._listed(me, local, listing, placement, now)
            if listing.answered:
                return effects
        left_ms = listing.due_ms - now.monotonic_ms
        message = ListReplica(listing.number, left_ms, keys_in.start, keys_in.end, request.limit, placement.layout)
        return [*effects, *(Send(owner, message) for owner in others)]

    def _local(self, number: int, keys_in: KeyRange, limit: int, placement: Placement) -> ReplicaListed:
        """List the visible local keys in a range. The response is empty unless this node is a settled reader."""
        partition, lww = self._replica.partitions.of(keys_in.start), self._buckets.is_lww(keys_in.start)
        if partition.number not in placement.read_here or not partition.is_settled:
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        found = shown_keys(self._replica, keys_in, limit, lww=lww)
        return ReplicaListed(number, True, partition.round, *found)

    def _listed(
        self, replica: NodeId, message: ReplicaListed, listing: Listing, placement: Placement, now: Now
    ) -> list[Effect]:
        """Record an owner's list, and compare the lists once R settled owners have responded."""
        listing.waiting.discard(replica)
        if message.settled:
            listing.held[replica] = message
            listing.unknown += drop_old_copies(listing.held)
        else:
            listing.unknown += 1
        if len(listing.held) < listing.needed:
            return self._give_up(listing) if listing.lost else []
        listing.waiting.clear()
        differing = compare(listing)
        return self._read(listing, differing, placement, now) if differing else self._conclude(listing)

    def _read(self, listing: Listing, keys: list[bytes], placement: Placement, now: Now) -> list[Effect]:
        """Read the keys on which the lists differ from all live owners."""
        me, left_ms = placement.me, listing.due_ms - now.monotonic_ms
        effects: list[Effect] = []
        for key in keys:
            number = partition_of_storage_key(key)
            others = placement.readers_up[number]
            read = KeyRead(listing, key, (me, *others) if number in placement.read_here else others)
            listing.reads.append(read)
            self._pending.add(read, self)
            self._pending.mark_answered(read)  # Only the listing counts as a client request.
            message = FetchReplica(read.number, left_ms, placement.layout, key)
            effects += [Send(owner, message) for owner in others]
        for read in listing.reads[:]:
            if me in read.waiting:
                local = self._replica.answer_read(read.number, read.key)
                effects += self._fetched(me, local, read, placement, now)
            elif read.lost and not listing.answered:
                effects += self._give_up(listing)
        return effects

    def _fetched(
        self, replica: NodeId, message: ReplicaFetched, read: KeyRead, placement: Placement, now: Now
    ) -> list[Effect]:
        """Record an owner's copy of a differing key, and resolve the key once R settled owners have responded."""
        listing = read.listing
        if listing.answered:
            return []
        read.waiting.discard(replica)
        if message.settled:
            try:
                record = decode_record(message.record) if message.record else EMPTY
            except Malformed:
                return self.on_failure(replica, read, placement, now)
            read.held[replica] = KnownRecord(message.round, record)
            drop_old_copies(read.held)
        if len(read.held) < listing.needed:
            return self._give_up(listing) if read.lost else []
        self._pending.drop(read)
        listing.reads.remove(read)
        merged = EMPTY
        for held in read.held.values():
            merged = merge(merged, held.record)
        if shown(merged, self._clock.wall_ms, lww=self._buckets.is_lww(read.key)):
            listing.keys.append(read.key)
        return [] if listing.reads else self._conclude(listing)

    def _conclude(self, listing: Listing) -> list[Effect]:
        named = PREFIX_BYTES + 1 + len(listing.request.bucket.encode())
        keys = tuple(key[named:] for key in sorted(listing.keys))
        last = listing.last[named:] if listing.last else listing.request.after
        return self._finish(listing, KeysListed(listing.request.request, keys, last, listing.more))

    def _give_up(self, listing: Listing) -> list[Effect]:
        got = min((len(read.held) for read in listing.reads), default=len(listing.held))
        reason = f"{listing.unknown} replicas have lost their copies and do not know" if listing.unknown else ""
        return self._finish(listing, QuorumNotMet(listing.request.request, listing.needed, got, reason))

    def _finish(self, listing: Listing, told: KeysListed | QuorumNotMet | Refused) -> list[Effect]:
        self._drop(listing)
        return [answer(listing.client, told)]

    def _drop(self, listing: Listing) -> None:
        self._in_progress -= 1
        self._pending.drop(listing)
        for read in listing.reads:
            self._pending.drop(read)
