"""Passes each listing request to the implementation for its kind of bucket."""

from msgspec.structs import replace

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.dispatch import Route
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.linearizable.requests import NO_QUORUMS
from zdynamo.core.listing import level6
from zdynamo.core.listing.comparison import Comparisons
from zdynamo.core.listing.quorum import QuorumListings
from zdynamo.core.listing.records import RecordComparisons
from zdynamo.core.listing.registers import RegisterComparisons, RegisterListings
from zdynamo.core.listing.survey import Surveys
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import GROUP, SURVEY_LEVEL, KeysSurveyed, ListKeys, Refused, SurveyKeys
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import PREFIX_BYTES, partition_of
from zdynamo.protocol.peer import (
    CompareSelection,
    ListReplica,
    ReplicaListed,
    ReplicaRefused,
    ReplicaSurveyed,
    SelectionCompared,
    SurveyReplica,
)
from zdynamo.protocol.refusals import RefusalCause


class ListingRouter(Service):
    """The component that serves all listings."""

    def __init__(self, context: NodeContext, admission: Admission, route: Route) -> None:
        super().__init__(context)
        self._record_comparisons = RecordComparisons(context)
        self.register_comparisons = RegisterComparisons(context)
        self._quorum = QuorumListings(context, admission, route)
        self._registers = RegisterListings(context, admission, route, self.register_comparisons)
        self._surveys = Surveys(context, admission)
        self._register_lists = level6.RegisterLists(context, admission, route)
        self._list_surveys = level6.ListSurveys(context, admission, self._lists_of)

    def handlers(self) -> Handlers:
        return {
            ListKeys: self.begin,
            SurveyKeys: self.begin_survey,
            ListReplica: self.list_replica,
            CompareSelection: self.compare_records,
            SurveyReplica: self._list_surveys.survey_replica,
            **dict.fromkeys((ReplicaListed, SelectionCompared, ReplicaSurveyed), self._pending.on_response),
        }

    def begin(self, client: bytes, request: ListKeys, due_ms: int) -> list[Effect]:
        is_linearizable = self._is_linearizable(request.bucket)
        reason = self._buckets.unavailable(request.bucket)
        is_group = request.partition == GROUP
        if reason and (is_group or is_linearizable or request.bucket in self._buckets.dropping):
            return [Reply(client, Refused(request.request, reason, retry=True))]
        if is_group:
            bucket = request.bucket.encode()
            if bucket not in self._placement.grouped:
                self._counters["requests.refused"] += 1
                cause = RefusalCause.NOT_GROUPED
                return [Reply(client, Refused(request.request, cause.reason(repr(request.bucket)), cause=cause))]
            partition = partition_of(bucket, request.prefix, self._placement.partitions, self._placement.grouped)
            request = replace(request, partition=partition)
        if not is_linearizable:
            return self._quorum.begin(client, request, due_ms)
        if request.r:
            return [Reply(client, Refused.invalid(request.request, NO_QUORUMS))]
        listings = self._registers if self._placement.level >= SURVEY_LEVEL else self._register_lists
        return listings.begin(client, request, due_ms)

    def begin_survey(self, client: bytes, request: SurveyKeys, due_ms: int) -> list[Effect]:
        if request.r and self._is_linearizable(request.bucket):  # `ListKeys` will refuse it.
            return [Reply(client, KeysSurveyed(request.request, ()))]
        if not (self._clock.is_trusted or self._is_linearizable(request.bucket)):  # `ListKeys` reads each key.
            return [Reply(client, KeysSurveyed(request.request, ()))]
        if self._placement.level < SURVEY_LEVEL:
            return self._list_surveys.begin(client, request, due_ms)
        return self._surveys.begin(client, request, due_ms, self._comparisons_of(request.bucket))

    def compare_records(self, sender: NodeId, message: CompareSelection) -> list[Effect]:
        return self._comparisons_of(message.selection.bucket).serve(sender, message)

    def list_replica(self, sender: NodeId, message: ListReplica) -> list[Effect]:
        if len(message.start) > PREFIX_BYTES and self._buckets.is_dropping_key(message.start):
            return [Send(sender, ReplicaRefused(message.request, "stale layout", layout=self._placement.layout))]
        is_linearizable = len(message.start) > PREFIX_BYTES and self._buckets.is_linearizable_key(message.start)
        return (self._register_lists if is_linearizable else self._quorum).list_replica(sender, message)

    def on_view(self, placement: Placement, before: Placement | None) -> list[Effect]:
        """Restart the pages before their comparisons end, which would fail them."""
        pages = self._quorum, self._registers, self._register_lists
        parts = *pages, self._record_comparisons, self.register_comparisons
        return [effect for part in parts for effect in part.on_view(placement, before)]

    def _is_linearizable(self, bucket: str) -> bool:
        return self._buckets.kind_of(bucket) == "linearizable"

    def _comparisons_of(self, bucket: str) -> Comparisons:
        return self.register_comparisons if self._is_linearizable(bucket) else self._record_comparisons

    def _lists_of(self, bucket: str) -> level6.RegisterLists | QuorumListings:
        return self._register_lists if self._is_linearizable(bucket) else self._quorum
