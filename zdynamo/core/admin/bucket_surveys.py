"""Surveys, in which members report their layout and whether they store records of a bucket.

A linearizable, counter, set or map bucket must start empty, because its reads would not see an ordinary record. Under
the layout in which the bucket is `creating`, nodes refuse its writes. The bucket is therefore empty for good once
*every* member has reported so under that layout.
"""

from collections.abc import Iterable

from zdynamo.core.component import Handlers
from zdynamo.core.context import Service
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import Store
from zdynamo.keyspace import PREFIX_BYTES, partition_of_storage_key
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.layouts import BucketStatusRequest, BucketStatusResponse


class Survey:
    """The reports that one bucket change has collected under one layout."""

    def __init__(self, request: BucketStatusRequest, members: Iterable[NodeId]) -> None:
        self.request = request
        self.reports: dict[NodeId, BucketStatusResponse] = {}
        self.members = sorted(members)
        self.query_due_ms = 0
        self.accepts_later_layouts = False

    def on_report(self, member: NodeId, report: BucketStatusResponse) -> None:
        """Record a report if it is final."""
        is_final = report.number == self.request.number and (report.records != "unknown" or not self.request.bucket)
        if is_final or (self.accepts_later_layouts and report.number > self.request.number):
            self.reports[member] = report

    @property
    def missing(self) -> list[NodeId]:
        """The members without a final report."""
        return [member for member in self.members if member not in self.reports]

    @property
    def occupied(self) -> list[NodeId]:
        """The members that store records of the bucket."""
        return sorted(member for member, report in self.reports.items() if report.records == "some")


def all_members(placement: Placement) -> set[NodeId]:
    """Return every node that may store a record, including members that an older layout made fallbacks."""
    return set(placement.layout_members).difference(placement.view.removed).union(placement.members)


class BucketReports(Service):
    """Responds to surveys."""

    def handlers(self) -> Handlers:
        return {BucketStatusRequest: self.on_request}

    def on_request(self, sender: NodeId, request: BucketStatusRequest, placement: Placement, now: Now) -> list[Effect]:
        return [Send(sender, self.report(request, placement))]

    def report(self, request: BucketStatusRequest, placement: Placement) -> BucketStatusResponse:
        """Return this node's report. The record of a hint is stored like any other, and therefore counts."""
        number, voter_id = placement.layout, self._replica.votes.voter_id
        is_recovering = bool(self._partitions.recovering)  # Records may be in quarantine, or may yet arrive.
        if not request.bucket or request.number != number or is_recovering:
            return BucketStatusResponse(request.request, number, voter_id, "unknown")
        is_used = has_records(self._store, request.bucket.encode(), placement.partitions)
        return BucketStatusResponse(request.request, number, voter_id, "some" if is_used else "none")


def has_records(store: Store, bucket: bytes, partitions: int) -> bool:
    """Return True if any partition stores a record of the bucket. Each seek skips the empty partitions."""
    name, end = bytes((len(bucket) % 256,)) + bucket, partitions.to_bytes(PREFIX_BYTES, "big")
    partition = 0
    while partition < partitions and (
        found := next(store.scan(partition.to_bytes(PREFIX_BYTES, "big") + name, end), None)
    ):
        if found[0].startswith(name, PREFIX_BYTES):
            return True
        partition = max(partition + 1, partition_of_storage_key(found[0]))
    return False
