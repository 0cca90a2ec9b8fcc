"""Builds the topology, statistics and notices that a node reports to clients."""

from zdynamo.core.admin.request_metrics import BOUNDS_US, DurationRecorder, RequestStatistics
from zdynamo.core.buckets.catalog import Buckets, table_digest
from zdynamo.core.events import Effect, LogEvent, Reply
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import ClientLimits, DescribeCluster, Refused, Topology
from zdynamo.protocol.statistics import Digests, Statistics, StoreSizes


def describe_cluster(
    client: bytes,
    request: DescribeCluster,
    placement: Placement,
    buckets: Buckets,
    limits: NodeLimits,
    counters: dict[str, int],
) -> list[Effect]:
    """Reply with the topology, or refuse a request that names another cluster."""
    if not request.cluster or request.cluster == placement.view.cluster:
        return [Reply(client, _topology(request, placement, buckets, limits))]
    reason = placement.other_cluster(request.cluster)
    counters["requests.foreign"] += 1
    return [Reply(client, Refused(request.request, reason)), LogEvent("cluster.refused", {"reason": reason}, "warning")]


def _topology(request: DescribeCluster, placement: Placement, buckets: Buckets, limits: NodeLimits) -> Topology:
    view = placement.view
    return Topology(
        request.request,
        view.cluster,
        view.me.id,
        view.constants,
        view.members,
        view.layout,
        view.number,
        view.table_digest,
        buckets.table,
        ClientLimits(limits.key_bytes_max, limits.value_bytes_max),
        view.removed,
        view.level,
    )


def statistics_of(
    placement: Placement,
    replica: Replica,
    buckets: Buckets,
    limits: NodeLimits,
    requests: RequestStatistics,
    turns: DurationRecorder,
) -> Statistics:
    view = placement.view
    return Statistics(
        limits.r,
        limits.w,
        BOUNDS_US,
        requests.requests(),
        turns.histogram(),
        StoreSizes(replica.keys, *replica.store.sizes()),
        Digests(view.table_digest, view.layout.digest, table_digest(buckets.table)),
        view.buckets_differ,
        view.views_differ,
    )


def notices(placement: Placement) -> tuple[str, ...]:
    """Return operator notices about replication, unavailable members and diverging views."""
    view = placement.view
    found = []
    copies = min(map(len, placement.readers))
    if placement.forming:
        found.append(placement.forming)
    elif copies < view.constants.n:
        found.append(f"each key has {copies} of {view.constants.n} copies: more members are needed")
    down = [member.record.name for member in view.members if member.state == "down"]
    if down:
        found.append(f"down: {', '.join(sorted(down))}")
    cut = [member.record.name for member in view.members if member.state == "unreachable"]
    if cut:
        found.append(f"unreachable from here, though others reach it: {', '.join(sorted(cut))} (check the links)")
    if view.views_differ:
        others = ", ".join(sorted(placement.name_of(node) for node in view.views_differ))
        found.append(f"other members or another layout are seen by {others}, for long (check the links)")
    if view.buckets_differ:
        others = ", ".join(sorted(placement.name_of(node) for node in view.buckets_differ))
        found.append(f"bucket tables differ: {others} (compare [buckets] in their configuration)")
    return tuple(found)
