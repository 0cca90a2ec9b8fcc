"""Builds the topology, settings, statistics and notices that a node reports to clients."""

from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from zdynamo import __version__
from zdynamo.core.admin.request_metrics import RequestStatistics
from zdynamo.core.component import Component, Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.durations import BOUNDS_US, DurationRecorder
from zdynamo.core.events import Effect, Now, Reply
from zdynamo.protocol.client import (
    AwaitedBucket,
    ClientLimits,
    DescribeCluster,
    DescribeNode,
    DescribeSettings,
    NodeDescription,
    SettingsDescribed,
    SettingValue,
    Topology,
)
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.protocol.statistics import Digests, HintsHeld, Histogram, Statistics, StoreSizes

NO_STATISTICS = Statistics(
    r=0, w=0, bounds_us=(), requests=(), turns=Histogram(0, ()), store=StoreSizes(0, 0, 0), digests=Digests(0, 0, 0),
    buckets_differ=(), views_differ=(),
)  # fmt: skip


class Status(Service):
    """Describes the cluster and this node, including the statistics and notices of the other components."""

    def __init__(
        self,
        context: NodeContext,
        components: Sequence[Component],
        hints: Callable[[], tuple[HintsHeld, ...]],
        awaited: Callable[[], tuple[AwaitedBucket, ...]],
    ) -> None:
        super().__init__(context)
        self.requests = RequestStatistics()
        self.turns = DurationRecorder()  # Durations of event-loop iterations.
        self.settings: dict[str, SettingValue] = {}  # The configuration, without secrets.
        self._components = (self, *components)
        self._hints = hints
        self._awaited = awaited
        self._started_at_ms = self._step.now_ms
        self._described: tuple[Now, NodeDescription] | None = None

    def handlers(self) -> Handlers:
        return {
            DescribeCluster: self.describe_cluster,
            DescribeNode: self.describe_node,
            DescribeSettings: self.describe_settings,
        }

    def describe_settings(self, client: bytes, request: DescribeSettings) -> list[Effect]:
        return [Reply(client, SettingsDescribed(request.request, self._placement.me, tuple(self.settings.items())))]

    def describe_cluster(self, client: bytes, request: DescribeCluster) -> list[Effect]:
        view = self._placement.view
        limits = ClientLimits(self._limits.key_bytes_max, self._limits.value_bytes_max)
        # Clients read a bucket's consistency from the layout, and would take an awaited bucket for an ordinary one.
        buckets = tuple(each for each in self._buckets.table if not self._buckets.unavailable(each.name))
        topology = Topology(
            request.request, view.cluster, view.me.id, view.constants, view.members, view.layout, view.number,
            view.table_digest, buckets, limits, view.removed, view.level, self._step.now_ms - self._started_at_ms,
            self._awaited(), self._clock.fastest_wall_ms, latest_write_ms=0, sloppy=self._limits.sloppy,
        )  # fmt: skip
        return [Reply(client, topology)]

    def describe_node(self, client: bytes, request: DescribeNode) -> list[Effect]:
        """Reply with a brief description, or with a full one that all requests of this event-loop iteration share.

        Clients send this request to probe a node that is slow, and it is never shed. If each one were costly, the
        probes alone would keep the node overloaded.
        """
        if request.is_brief:
            return [Reply(client, self._describe_briefly(request.request))]
        if self._described is None or self._described[0] is not self._step.now:
            self._described = self._step.now, self._describe()
        return [Reply(client, replace(self._described[1], request=request.request))]

    def _describe_briefly(self, request: bytes) -> NodeDescription:
        view = self._placement.view
        counters = {"partitions.recovering": self._counters.get("partitions.recovering", 0)}
        wall_ms, latest_wall_ms = self._trusted_times_ms()
        return NodeDescription(
            request, view.me.id, view.me.name, view.cluster, counters, notices=(), engine="", durability="",
            uptime_ms=0, hints=(), statistics=NO_STATISTICS, version=__version__,
            wall_ms=wall_ms, latest_wall_ms=latest_wall_ms,
        )  # fmt: skip

    def _trusted_times_ms(self) -> tuple[int, int]:
        return (self._clock.wall_ms, self._clock.latest_wall_ms) if self._clock.is_trusted else (0, 0)

    def _describe(self) -> NodeDescription:
        view = self._placement.view
        store = self._store
        counters = dict(self._counters)
        for component in self._components:
            counters |= component.statistics()
        notices = tuple(notice for component in self._components for notice in component.notices())
        transfers = tuple(transfer for component in self._components for transfer in component.transfers())
        notices += tuple(transfer.notice for transfer in transfers)
        sizes = StoreSizes(self._replica.keys, *store.sizes())
        digests = Digests(view.table_digest, view.layout.digest, self._buckets.digest)
        statistics = Statistics(
            self._limits.r, self._limits.w, BOUNDS_US, self.requests.requests(), self.turns.histogram(), sizes, digests,
            view.buckets_differ, view.views_differ, store.syncs.durations.histogram() if store.durable else None,
        )  # fmt: skip
        wall_ms, latest_wall_ms = self._trusted_times_ms()
        return NodeDescription(
            b"", view.me.id, view.me.name, view.cluster, counters, notices, store.engine, store.durability,
            self._step.now_ms - self._started_at_ms, self._hints(), statistics, __version__, NEWEST_LEVEL, view.level,
            self._replica.votes.not_voting(self._placement), wall_ms, self._round_trips.describe(), latest_wall_ms,
            transfers, lacking_writes=self._partitions.lacking_writes,
        )  # fmt: skip

    def statistics(self) -> dict[str, int]:
        rate = self._throttle.transfers.rate(self._step.now_ms)
        return self._pending.statistics() | {
            "membership.awaits_contact": int(self._placement.view.listens and len(self._placement.members) > 1),
            "reads.with_siblings": self.requests.siblings,
            "throttle.bytes_per_s": rate,
            "store.slow": int(self._store.syncs.slow_ms > 0),
        }

    def notices(self) -> Iterator[str]:
        """Yield operator notices about replication, unavailable members, diverging views and a slow disk."""
        placement = self._placement
        view = placement.view
        replicas = min(map(len, placement.readers))
        if placement.forming:
            yield placement.forming
        elif replicas < view.constants.n:
            yield f"each key has {replicas} of {view.constants.n} replicas: add more nodes"
        down = [member.record.name for member in view.members if member.state == "down"]
        if down:
            yield f"{', '.join(sorted(down))} {'is' if len(down) == 1 else 'are'} down"
        unreachable = [member.record.name for member in view.members if member.state == "unreachable"]
        if unreachable:
            yield f"reachable only through other nodes: {', '.join(sorted(unreachable))} (check the network)"
        if view.views_differ:
            others = ", ".join(sorted(placement.name_of(node) for node in view.views_differ))
            yield f"the member list or layout persistently differs on {others} (check the network)"
        if view.buckets_differ:
            others = ", ".join(sorted(placement.name_of(node) for node in view.buckets_differ))
            yield f"bucket tables differ: {others} (compare [buckets] in their configuration)"
        yield from self._store.syncs.notices()
        yield from self._buckets.notices(self._step.now_ms)
