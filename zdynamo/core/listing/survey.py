"""A *survey* lists many partitions of a small bucket with one message to each member.

It is only a shortcut. It reports a partition if a quorum of the owners return the same complete list, which is when a
listing of that partition would need no reads. The client lists all other partitions one by one.

Ordinary pages cannot span partitions instead, because consecutive partitions can have different owners.
"""

from collections.abc import Callable

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.listing.base import DOUBTFUL, Listings, deleted_in
from zdynamo.core.listing.pages import SCAN_BYTES, SCAN_RECORDS, is_valid_page, range_of
from zdynamo.core.pending import Handler, Operation
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import SURVEY_PARTITIONS, Found, KeysSurveyed, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX, split_storage_key
from zdynamo.protocol.peer import ReplicaListed, ReplicaSurveyed, SurveyReplica

SURVEYS_MAX = 32  # Concurrent surveys per node. Further ones report no partition.
WAIT_MS = 500  # After this long, a survey reports the partitions that have a quorum so far.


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


class Surveys(Service, Handler):
    """Coordinates surveys, and serves those of peers. `listings_of` returns the rules for a bucket's kind."""

    def __init__(self, context: NodeContext, listings_of: Callable[[str], Listings]) -> None:
        super().__init__(context)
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
        found = self._listings_of(survey.request.bucket).offer(survey.client, survey.values)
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
