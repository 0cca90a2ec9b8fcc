"""Surveys, and the pages of linearizable buckets, at feature level 6, where nodes cannot send `CompareSelection`.

The conditions are those of `comparison.py` and `registers.py`, but every owner reads all records and sends its list.

When level 6 ends, delete this module, `SurveyReplica`, `ReplicaSurveyed`, `QuorumListings.is_quorum`, and the uses of
`ReplicaListed.tombstones`. Then merge `owner_lists.py` into `quorum.py`.
"""

from collections.abc import Callable, Iterable

from msgspec import DecodeError, msgpack

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.linearizable import commands
from zdynamo.core.listing.base import Listing
from zdynamo.core.listing.comparison import WAIT_MS
from zdynamo.core.listing.owner_lists import DOUBTFUL, Entries, OwnerLists, deleted_in
from zdynamo.core.listing.pages import SCAN_BYTES, SCAN_RECORDS, KeyRange, is_hidden, is_valid_page, range_of, read_page
from zdynamo.core.listing.quorum import QuorumListings
from zdynamo.core.listing.registers import has_majorities
from zdynamo.core.listing.survey import SURVEYS_MAX
from zdynamo.core.pending import Handler, Operation
from zdynamo.core.records.record import decode_stored, digest_of
from zdynamo.core.records.register import Header, decode_register, header_in
from zdynamo.core.ring.majorities import majority_of
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.protocol.client import (
    SURVEY_PARTITIONS,
    Absent,
    Found,
    KeysSurveyed,
    SurveyKeys,
    value_bytes_in,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX, split_storage_key
from zdynamo.protocol.peer import ListReplica, ReplicaListed, ReplicaRefused, ReplicaSurveyed, SurveyReplica


class RegisterLists(OwnerLists):
    """The pages of linearizable buckets. Every voter lists its registers, and states for which ones it vouches."""

    def list_replica(self, sender: NodeId, message: ListReplica) -> list[Effect]:
        if message.layout != self._placement.layout:
            return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=self._placement.layout))]
        return super().list_replica(sender, message)

    def is_quorum(self, nodes: set[NodeId], request: SurveyKeys, partition: int) -> bool:
        return has_majorities(nodes, partition, self._placement)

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
        message = self._message(listing)
        return effects if listing.answered else [*effects, *(Send(owner, message) for owner in sorted(listing.waiting))]

    def list_locally(self, number: int, key_range: KeyRange, limit: int, known: int = 0) -> ReplicaListed:
        """List all local registers in a range, or none if this node does not vote in the partition."""
        partition = self._partitions.of(key_range.start)
        if not self._replica.votes.can_vote(partition.number, self._placement) or partition.state == "quarantining":
            return ReplicaListed(number, False, partition.round, (), b"", last=True)
        page = read_page(self._store, key_range, limit, lambda _, encoded: encoded, self._placement)
        if page.last and not page.entries:  # As in most partitions of a survey.
            return ReplicaListed(number, True, partition.round, (), b"", last=True, tombstones=())
        (first_term,) = self._replica.votes.first_vouched_terms([partition.number])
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
        if not has_majorities(set(listing.responses), listing.request.partition, self._placement):
            return self._fail_if_impossible(listing)
        listing.waiting.clear()
        return self._compare(listing, pr=0)

    def _fail_if_impossible(self, listing: Listing) -> list[Effect]:
        possible = listing.waiting | listing.responses.keys()
        if listing.answered or has_majorities(possible, listing.request.partition, self._placement):
            return []
        sets = self._placement.ring.voting_sets(listing.request.partition)
        absent = self._placement.names(sorted(set().union(*sets) - listing.responses.keys() - listing.waiting))
        return self._fail(listing, f"no vote from: {absent}")

    def _votes(self, listing: Listing) -> int:
        return len(listing.responses)

    def on_timeout(self, listing: Listing) -> list[Effect]:
        return [] if listing.answered else self._fail(listing, "the voters did not respond in time")


class Survey(Operation):
    """A survey in progress."""

    answer_type = ReplicaSurveyed

    def __init__(self, client: bytes, request: SurveyKeys, layout: int) -> None:
        super().__init__()
        self.client = client
        self.request = request
        self.layout = layout
        self.responses: dict[NodeId, dict[int, ReplicaListed]] = {}
        self.values: dict[bytes, Found] = {}  # By key, for the partitions that it reports.


class ListSurveys(Service, Handler):
    """Coordinates surveys, and serves those of peers. `listings_of` returns the rules for a bucket's kind."""

    def __init__(
        self, context: NodeContext, admission: Admission, listings_of: Callable[[str], RegisterLists | QuorumListings]
    ) -> None:
        super().__init__(context)
        self._admission = admission
        self._listings_of = listings_of
        self._in_progress = 0

    def begin(self, client: bytes, request: SurveyKeys, due_ms: int) -> list[Effect]:
        """Request the lists of all live owners."""
        placement = self._placement
        if placement.forming or self._in_progress >= SURVEYS_MAX:
            return [Reply(client, KeysSurveyed(request.request, ()))]
        self._counters["listings"] += 1
        self._in_progress += 1
        survey = Survey(client, request, placement.layout)
        survey.due_ms = min(due_ms, self._step.now_ms + WAIT_MS)
        peers = placement.others_up(placement.layout_members)
        survey.waiting = {placement.me, *peers}
        self._pending.add(survey, self)
        message = SurveyReplica(
            survey.number, placement.layout, request.bucket, request.partition, request.prefix, request.limit
        )
        local = ReplicaSurveyed(survey.number, self._list_locally(message))
        effects = self.on_response(placement.me, local, survey)
        return effects or [Send(peer, message) for peer in peers]

    def survey_replica(self, sender: NodeId, message: SurveyReplica) -> list[Effect]:
        return [Send(sender, ReplicaSurveyed(message.request, self._list_locally(message)))]

    def on_response(self, replica: NodeId, message: ReplicaSurveyed, survey: Survey) -> list[Effect]:
        """Record a member's lists, and respond once a quorum of every partition has responded."""
        if not self._pending.stop_waiting(survey, replica):
            return []
        survey.responses[replica] = dict(message.lists)
        request = survey.request
        listings = self._listings_of(request.bucket)
        responded = set(survey.responses)
        partitions = _partitions_from(request.partition, self._placement)
        if survey.waiting and not all(listings.is_quorum(responded, request, each) for each in partitions):
            return []
        return self._respond(survey)

    def on_failure(self, replica: NodeId, survey: Survey, *, unavailable: bool = False) -> list[Effect]:
        is_last = self._pending.stop_waiting(survey, replica) and not survey.waiting
        return self._respond(survey) if is_last else []

    def on_timeout(self, survey: Survey) -> list[Effect]:
        return self._respond(survey)

    def _list_locally(self, message: SurveyReplica) -> tuple[tuple[int, ReplicaListed], ...]:
        """Return this node's lists, up to the partition in which their records exceed the limits of one page."""
        bucket = message.bucket.encode()
        is_valid = 0 < len(bucket) <= BUCKET_BYTES_MAX and message.partition >= 0
        if not is_valid or message.layout != self._placement.layout or self._buckets.unavailable(message.bucket):
            return ()
        if self._placement.awaits_members:  # The local copy may be old.
            return ()
        listings = self._listings_of(message.bucket)
        lists: list[tuple[int, ReplicaListed]] = []
        records = size = 0
        partitions = _partitions_from(message.partition, self._placement)
        for partition in filter(self._placement.read_here.__contains__, partitions):
            key_range = range_of(bucket, partition, prefix=message.prefix)
            for key, stored in self._store.scan(key_range.start, key_range.end):
                records += 1
                size += len(key) + len(stored)
                if records > SCAN_RECORDS or 0 < message.limit < records or size > SCAN_BYTES:
                    return tuple(lists)
            lists.append((partition, listings.list_locally(message.request, key_range, SCAN_RECORDS)))
        return tuple(lists)

    def _respond(self, survey: Survey) -> list[Effect]:
        self._in_progress -= 1
        self._pending.drop(survey)
        is_current = survey.layout == self._placement.layout
        partitions = _partitions_from(survey.request.partition, self._placement) if is_current else ()
        agreed = [(each, keys) for each in partitions if (keys := self._agreed(survey, each)) is not None]
        size = value_bytes_in(survey.values.values())
        found = tuple(survey.values.items()) if self._admission.reserve(survey.client, size) else ()
        return [Reply(survey.client, KeysSurveyed(survey.request.request, tuple(agreed), found))]

    def _agreed(self, survey: Survey, partition: int) -> tuple[bytes, ...] | None:
        """Return all keys of a partition, or None unless a quorum agrees on them and on the reaping round.

        Add the values that the request allows to the survey, if this node has them.
        """
        request = survey.request
        listings = self._listings_of(request.bucket)
        lists = {node: each[partition] for node, each in survey.responses.items() if partition in each}
        if not listings.is_quorum(set(lists), request, partition) or len(set(map(_contents, lists.values()))) != 1:
            return None
        listed = next(iter(lists.values()))
        key_range = range_of(request.bucket.encode(), partition, prefix=request.prefix)
        is_trusted = listed.settled and not listed.intact_needed
        if not (is_trusted and listed.last and is_valid_page(listed, key_range, SCAN_RECORDS)):
            return None
        if not listed.entries:
            return ()
        live = [key for key, digest in listed.entries if digest != DOUBTFUL]
        if len(live) < len(listed.entries) and len(live) + len(deleted_in(lists.values())) < len(listed.entries):
            return None
        if request.found_bytes and self._placement.me in lists:
            values = listings.values_in(lists.values(), request.request, request.found_bytes / SURVEY_PARTITIONS)
            survey.values |= {split_storage_key(key)[2]: found for key, found in values.items()}
        return tuple(split_storage_key(key)[2] for key in live)


def _contents(listed: ReplicaListed) -> object:
    return listed.entries, listed.round, listed.settled, listed.last, listed.intact_needed


def _partitions_from(first: int, placement: Placement) -> range:
    return range(first, min(first + SURVEY_PARTITIONS, placement.partitions))
