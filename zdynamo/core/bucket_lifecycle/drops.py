"""Drops buckets, with two amendments of the layout (`membership/amendments.py`).

1. The first amendment lists the bucket in `Layout.drops`. It then refuses requests, and cannot be created or changed.
2. Every member removes the bucket's records, and reaping makes that permanent (`tombstone_gc/purge.py`).
3. The *collector*, which is the first member of the layout, polls the members. When all have finished, it proposes the
   second amendment, which removes the drop and the bucket's settings.

Only step 1 needs a client. A request starts a drop only under the layout that it names, so a delayed attempt cannot
drop a later bucket of the same name.

Likewise, a write names the newest layout of its client, and is refused unless that layout follows the drop. Every
member has had the last layout that lists the drop. It need not store that number: no attempt outlasts a connection.

A linearizable bucket becomes active with the members' highest promise as its `earlier_term`. That activation sets the
layout's `has_term_floor`, and the next drop of a linearizable bucket clears it. While it is set, a new bucket inherits
the floor and ends no term. Clearing it is always safe.
"""

from collections.abc import Iterator

from msgspec import Struct

from zdynamo.core.bucket_lifecycle.changes import cluster_obstacle
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import RETRY_AFTER_MS
from zdynamo.core.events import Effect, LogEvent, Reply, Send, ToRouter
from zdynamo.core.peers.fencing import outdated
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tombstone_gc.participant import BACKED_UP, RECOVERING
from zdynamo.core.tombstone_gc.purge import Purge
from zdynamo.protocol.client import WRITE_WAIT_MS_MAX, DropBucket, DropProgress, OutcomeUnknown, Overloaded, Refused
from zdynamo.protocol.cluster import DROPS_MAX, BucketDrop, NodeId
from zdynamo.protocol.internal import AmendLayout
from zdynamo.protocol.layouts import DropStatusRequest, DropStatusResponse

REQUESTS_MAX = 64  # Requests in progress. Further ones are shed.
POLL_MS = 100  # The interval between queries to the members.
REPORTS_MS = 500  # The longest that a request for progress waits for their reports.
TOO_MANY_DROPS = f"{DROPS_MAX} buckets are already being dropped: wait for them, and see zdynamo status"


class Waiting(Struct):
    """A request in progress."""

    client: bytes
    request: DropBucket
    began_ms: int
    due_ms: int
    is_proposed: bool = False


Response = DropProgress | Refused | OutcomeUnknown


class BucketDrops(Service):
    """Serves `zdynamo bucket drop`, reports this node's progress, and completes drops."""

    def __init__(self, context: NodeContext, purge: Purge) -> None:
        super().__init__(context)
        self._purge = purge
        self._timer = context.timers.add(self._poll)
        self._waiting: dict[bytes, Waiting] = {}  # By request ID.
        self._reports: dict[str, dict[NodeId, DropStatusResponse]] = {}  # By bucket, under the current layout.

    def handlers(self) -> Handlers:
        return {DropBucket: self.on_drop, DropStatusRequest: self.on_query, DropStatusResponse: self.on_report}

    def on_drop(self, client: bytes, request: DropBucket, due_ms: int) -> list[Effect]:
        if request.deadline_ms - (due_ms - self._step.now_ms) >= WRITE_WAIT_MS_MAX:  # Its client may have given up.
            return [Reply(client, Refused.late(request.request))]
        if waiting := self._waiting.get(request.request):
            waiting.client, waiting.due_ms = client, due_ms
        elif len(self._waiting) >= REQUESTS_MAX:
            return [Reply(client, Overloaded(request.request, RETRY_AFTER_MS))]
        else:
            self._waiting[request.request] = Waiting(client, request, self._step.now_ms, due_ms)
        self._timer.by(self._step.now_ms)
        return []

    def on_query(self, sender: NodeId, query: DropStatusRequest) -> list[Effect]:
        report = Send(sender, self._report(query.bucket, query.asked_at_ms))
        return [report, outdated(sender, self._placement)] if query.number > self._placement.layout else [report]

    def on_report(self, sender: NodeId, report: DropStatusResponse) -> list[Effect]:
        if report.number > self._placement.layout:
            return [outdated(sender, self._placement)]
        if report.number < self._placement.layout or report.bucket not in self._reports:
            return []
        self._reports[report.bucket][sender] = report
        return self._advance()

    def on_view(self, placement: Placement, before: Placement | None) -> list[Effect]:
        drops, earlier = placement.view.layout.drops, before.view.layout.drops if before else ()
        if before is None or before.layout != placement.layout:
            self._reports = {}
        if drops or self._waiting:
            self._timer.by(self._step.now_ms)
        # `Purge` receives the view next, and then forgets these counts.
        dropped = {each.name: self._purge.progress(each.name).records for each in earlier if each not in drops}
        return [
            *(LogEvent("bucket.dropped", {"bucket": name, "count": count}) for name, count in dropped.items()),
            *(LogEvent("bucket.dropping", {"bucket": each.name}) for each in drops if each not in earlier),
        ]

    def statistics(self) -> dict[str, int]:
        return {"buckets.dropping": len(self._buckets.dropping)}

    def notices(self) -> Iterator[str]:
        obstacle = _shared_obstacle(self._placement) or self._own_obstacle()
        for drop in self._placement.view.layout.drops:
            yield f"bucket {drop.name!r} is being dropped and refuses requests" + (obstacle and f": {obstacle}")

    def _poll(self) -> list[Effect]:
        """Query the members about the buckets that a client has named, or whose drops this node collects."""
        placement = self._placement
        names = {each.request.bucket for each in self._waiting.values()}.union(_collected(placement))
        self._reports = {name: self._reports.get(name, {}) for name in sorted(names)}
        for name, reports in self._reports.items():
            reports[placement.me] = self._report(name, self._step.now_ms)
        effects = self._advance()
        if self._reports:
            self._timer.set(self._step.now_ms + POLL_MS)
        peers = placement.others_up(placement.members)
        queries = [DropStatusRequest(placement.layout, name, self._step.now_ms) for name in self._reports]
        return effects + [Send(node, query) for query in queries for node in peers]

    def _advance(self) -> list[Effect]:
        """Respond to the requests that can be answered, and request one amendment for all starts and completions."""
        effects: list[Effect] = []
        starting: set[str] = set()
        for waiting in list(self._waiting.values()):
            name = waiting.request.bucket
            if response := self._response(waiting):
                del self._waiting[waiting.request.request]
                effects.append(Reply(waiting.client, response))
            elif name not in self._buckets.dropping and not self._unreported(waiting):
                starting.add(name)
                if not waiting.is_proposed:
                    fields: dict[str, object] = {"action": "drop", "bucket": name}
                    effects.append(LogEvent("destructive.started", fields, token=waiting.request.token))
                waiting.is_proposed = True
        collected = _collected(self._placement)
        finished = {name for name in collected if self._is_finished(name)}
        names = {each.request.bucket for each in self._waiting.values()}.union(collected)
        self._reports = {name: reports for name, reports in self._reports.items() if name in names}
        return [*effects, _amendment(starting, finished, self._placement)] if starting or finished else effects

    def _response(self, waiting: Waiting) -> Response | None:
        """Return the response to a request, or None if it waits for reports or for the start of its drop."""
        request, name = waiting.request, waiting.request.bucket
        unreported = self._unreported(waiting)
        if name in self._buckets.dropping:
            is_due = self._step.now_ms >= min(waiting.due_ms, waiting.began_ms + REPORTS_MS)
            return self._progress(waiting) if is_due or not unreported else None
        if request.layout != self._placement.layout:
            return DropProgress(request.request, self._placement.layout)
        if waiting.is_proposed:
            quorum = len(self._placement.view.layout.voters) // 2 + 1
            return OutcomeUnknown(request.request, quorum, 0) if self._step.now_ms >= waiting.due_ms else None
        if refusal := self._refusal(request):
            return refusal
        if self._step.now_ms >= waiting.due_ms:
            reason = f"no report from {self._placement.names(unreported)}: try again"
            return Refused(request.request, reason, retry=True)
        return None

    def _refusal(self, request: DropBucket) -> Refused | None:
        name = request.bucket
        for member, report in sorted(self._reports.get(name, {}).items()):
            if report.declared_by:
                return Refused(
                    request.request,
                    f"node {self._placement.name_of(member)} would create bucket {name!r} again: "
                    f"remove {report.declared_by} from the configuration of every node, and restart them",
                )
        if len(self._buckets.dropping) >= DROPS_MAX:
            return Refused(request.request, TOO_MANY_DROPS)
        is_creating = name in self._buckets.entries and name in self._buckets.awaited
        reason = self._buckets.unavailable(name) if is_creating else cluster_obstacle(self._placement)
        return Refused(request.request, reason, retry=True) if reason else None

    def _progress(self, waiting: Waiting) -> DropProgress:
        placement = self._placement
        request, reports = waiting.request, self._reports.get(waiting.request.bucket, {})
        unsealed = sum(each.unsealed for each in reports.values())
        unsealed += sum(owners[0] not in reports for owners in placement.writers)
        missing = placement.names(node for node in placement.layout_members if node not in reports)
        reported = next((each.obstacle for _, each in sorted(reports.items()) if each.obstacle), "")
        obstacle = _shared_obstacle(placement) or reported or (missing and f"no report from {missing}")
        records, done = sum(each.records for each in reports.values()), placement.partitions - unsealed
        is_current = waiting.is_proposed or self._reporters(waiting).issuperset(placement.layout_members)
        return DropProgress(
            request.request, placement.layout, True, is_current, records, done, placement.partitions, obstacle
        )

    def _reporters(self, waiting: Waiting) -> set[NodeId]:
        """Return the members that have had this node's layout since a request arrived."""
        reports = self._reports.get(waiting.request.bucket, {})
        return {node for node, report in reports.items() if report.asked_at_ms >= waiting.began_ms}

    def _unreported(self, waiting: Waiting) -> list[NodeId]:
        """Return the live members whose reports a request still needs."""
        return sorted(self._placement.members.keys() - self._placement.down - self._reporters(waiting))

    def _is_finished(self, bucket: str) -> bool:
        """Return True if the first owner of every partition has sealed it."""
        reports = self._reports.get(bucket, {})
        return all(node in reports and not reports[node].unsealed for node in self._placement.layout_members)

    def _report(self, bucket: str, asked_at_ms: int) -> DropStatusResponse:
        records, unsealed = self._purge.progress(bucket).records, len(self._purge.unsealed(bucket))
        declared_by, obstacle = self._buckets.declared_by(bucket), self._own_obstacle()
        return DropStatusResponse(self._placement.layout, bucket, asked_at_ms, declared_by, records, unsealed, obstacle)

    def _own_obstacle(self) -> str:
        name = self._placement.name_of(self._placement.me)
        if self._store.disk_space == "none":
            return f"the disk of {name} is full: free some space"
        if self._replica.is_cleanup_paused:
            return f"{name} {BACKED_UP}"
        return f"{name} {RECOVERING}" if self._partitions.recovering else ""


def _collected(placement: Placement) -> list[str]:
    """Return the buckets whose drops this node completes."""
    is_collector = placement.layout_members[0] == placement.me and not placement.names_of_down(placement.layout_members)
    return [drop.name for drop in placement.view.layout.drops if is_collector]


def _shared_obstacle(placement: Placement) -> str:
    if remedy := placement.remedy_for(placement.layout_members):
        return f"every member must remove its records: {remedy}"
    return "" if placement.step == "rest" else "partitions are being rebalanced"


def _amendment(starting: set[str], finished: set[str], placement: Placement) -> Effect:
    layout = placement.view.layout
    drops = [drop for drop in layout.drops if drop.name not in finished]
    drops += [BucketDrop(name, layout.number + 1) for name in sorted(starting)][: DROPS_MAX - len(drops)]
    buckets = tuple(bucket for bucket in layout.buckets if bucket.name not in finished)
    amendment = AmendLayout(layout.number, buckets, layout.voter_ids, tuple(sorted(drops)))
    return ToRouter(placement.view.cluster, placement.me, amendment)
