"""Estimates the effect of a membership change, using the cluster's own placement algorithm."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from statistics import fmean

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.admin.ownership import owners_before_and_after, partitions_owned, target_owners
from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.admin.zones import dominant_zone_warning, machine_warning
from zdynamo.core.ring.layout import at_rest, needs_spreading, plan_change, with_reads_moved
from zdynamo.core.ring.placement import UNAVAILABLE
from zdynamo.errors import Refused
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.cluster import Layout, LayoutMember, NodeId, Owners
from zdynamo.protocol.levels import EVEN_SPREAD_LEVEL, NEWEST

FAULT_TOLERANT_OWNERS = 3  # The fewest owners of which a majority survives a failure.


class Distribution(Struct):
    """The redundancy and balance of an assignment of partitions to nodes."""

    copies: int  # Minimum number of replicas of any partition.
    zones: int  # Minimum number of zones that any partition spans.
    fullest: float  # The largest share, relative to the weighted mean.


class Share(Struct):
    """A node's partition counts before and after the change, and the data that it would receive."""

    name: str
    before: int
    after: int
    takes: int
    keys: int  # `keys` and `bytes` (on disk) are estimates for the received partitions.
    bytes: int
    has_room: bool
    peak_bytes: int = 0  # The highest estimated disk use during the change.


class Plan(Struct):
    """The predicted result of a membership change."""

    copies: int  # Partition replicas to transfer.
    keys: int  # `keys` and `bytes` (on disk) are estimates, summed over those replicas.
    bytes: int
    before: Distribution
    after: Distribution
    members: list[Share]
    warnings: list[str] = []  # How the change would affect availability.
    finalizing: "Plan | None" = None  # The further change that finalizing the upgrade would cause, if any.


class _Intake(Struct):
    """The data that a node receives during a change."""

    partitions: int = 0
    keys: float = 0
    bytes: float = 0
    growth_max: float = 0  # In bytes, relative to the disk use before the change.


def plan_rebalance(
    snapshot: ClusterSnapshot, targets: Iterable[LayoutMember] | None = None, removed: Collection[NodeId] = ()
) -> Plan:
    """Plan a rebalance to the owners `targets`, starting after any rebalance in progress has completed.

    If `targets` is None, describe the current or pending rebalance instead. The `removed` members hand off no data.
    """
    topology = snapshot.topology
    owning = target_owners(topology) if targets is None else list(targets)
    layout = topology.layout if targets is None else _final_layout(topology.layout)
    stages = _stages(topology, layout, owning, removed)
    plan = _estimate(snapshot, stages, removed)
    if removed and stages[0].placement == "pending":
        plan.warnings.append("the lost replicas are restored first: a second rebalance then moves them to neighbours")
    final = _final_layout(stages[-1])
    if topology.level.active < EVEN_SPREAD_LEVEL and needs_spreading(final, EVEN_SPREAD_LEVEL):
        voters = final.voters
        owning = [member for member in final.members if member.id in voters]
        plan.finalizing = _estimate(snapshot, _stages(replace(topology, level=NEWEST), final, owning), removed)
    return plan


def plan_conversion(snapshot: ClusterSnapshot) -> Plan:
    """Plan the conversion to neighbour placement. Raises: Refused if the disk use of an owner is unknown."""
    topology = snapshot.topology
    layout = _final_layout(topology.layout)
    silent = layout.voters - snapshot.descriptions.keys()
    if names := sorted(each.record.name for each in topology.members if each.record.id in silent):
        raise Refused(f"the conversion needs every owner: start or remove {', '.join(names)}")
    if layout.placement == "scattered":
        layout = replace(layout, placement="pending")
    return _estimate(snapshot, _stages(topology, layout, target_owners(topology)), removed=())


def _stages(
    topology: Topology, layout: Layout, owning: Sequence[LayoutMember], removed: Collection[NodeId] = ()
) -> list[Layout]:
    """Return a layout for each stage that the cluster would run. The first is `layout` if its partitions are moving."""
    away = [member.record.id for member in topology.members if member.state in UNAVAILABLE]
    removed = (*topology.removed, *removed)
    stages = [] if layout.step == "rest" else [layout]
    while not stages or (layout.placement == "pending" and layout.step != "rest"):
        layout = plan_change(
            owning, _final_layout(layout), topology.constants, away, removed=removed, level=topology.level.active
        )
        stages.append(layout)
    return stages


def _estimate(snapshot: ClusterSnapshot, stages: list[Layout], removed: Collection[NodeId]) -> Plan:
    """Estimate the combined effect of the stages of a change."""
    topology = snapshot.topology
    before, _ = owners_before_and_after(stages[0])
    _, after = owners_before_and_after(stages[-1])
    owned_before = partitions_owned(before)
    owned_after = partitions_owned(after)
    intakes = _intakes(stages, _partition_sizes(snapshot, before))
    names = {member.record.id: member.record.name for member in topology.members}
    stored = {node: each.statistics.store.disk_bytes for node, each in snapshot.descriptions.items()}
    shares = [
        Share(
            names.get(node, node), owned_before[node], owned_after[node], intake.partitions,
            round(intake.keys), round(intake.bytes), _has_space(intake.growth_max, snapshot.descriptions.get(node)),
            peak_bytes=stored.get(node, 0) + round(intake.growth_max),
        )
        for node, intake in intakes.items()
        if node in owned_before or node in owned_after
    ]  # fmt: skip
    return Plan(
        sum(each.partitions for each in intakes.values()),
        round(sum(each.keys for each in intakes.values())),
        round(sum(each.bytes for each in intakes.values())),
        _distribution(before, stages[0]),
        _distribution(after, stages[-1]),
        sorted(shares, key=lambda share: share.name),
        [*_voting_warnings(snapshot, stages[0], removed), *_zone_warnings(topology, stages[-1])],
    )


def _intakes(stages: list[Layout], sizes: list[tuple[float, float]]) -> dict[NodeId, _Intake]:
    """Add up the data that each member receives. The space of a partition that it hands off is free a stage later."""
    intakes = {member.id: _Intake() for member in stages[-1].members}
    freed = defaultdict[NodeId, float](float)
    for stage in stages:
        freed_earlier = freed.copy()
        for old, new, (keys, size) in zip(*owners_before_and_after(stage), sizes, strict=True):
            for node in set(new).difference(old):
                intake = intakes[node]
                intake.partitions += 1
                intake.keys += keys
                intake.bytes += size
                intake.growth_max = max(intake.growth_max, intake.bytes - freed_earlier[node])
            for node in set(old).difference(new):
                freed[node] += size
    return intakes


def _voting_warnings(snapshot: ClusterSnapshot, planned: Layout, removed: Collection[NodeId]) -> Iterator[str]:
    if not planned.has_linearizable("active"):
        return
    topology = replace(snapshot.topology, layout=planned)
    added = {member.id for member in planned.members} - {member.record.id for member in topology.members}
    missing = snapshot._replace(topology=topology).missing_majorities(removed=removed, added=added)
    if missing.incomplete:
        yield f"{len(missing.incomplete)} partitions would have no voting majority until zdynamo bucket recover"
    if missing.down:
        yield f"{len(missing.down)} partitions would have no voting majority: start the nodes that are down"
    if min(map(len, owners_before_and_after(planned)[1])) < FAULT_TOLERANT_OWNERS <= topology.constants.n:
        yield "with fewer than three owners, linearizable buckets are unavailable while any owner is down"


def _zone_warnings(topology: Topology, planned: Layout) -> Iterator[str]:
    final = _final_layout(planned)
    if warning := machine_warning(replace(topology, layout=final)):
        yield f"in this plan, {warning}"
    voters = final.voters
    if warning := dominant_zone_warning(member.zone for member in final.members if member.id in voters):
        yield f"in this plan, {warning}"


def _final_layout(layout: Layout) -> Layout:
    """Return the layout that results when the current rebalance completes."""
    return at_rest(with_reads_moved(layout) if layout.step == "taking" else layout)


def _partition_sizes(snapshot: ClusterSnapshot, table: Owners) -> list[tuple[float, float]]:
    """Estimate the keys and bytes of each partition, assuming that the partitions of a node are equal."""
    owned = partitions_owned(table)
    stores = {node: each.statistics.store for node, each in snapshot.descriptions.items()}
    return [
        (
            fmean([stores[node].keys / owned[node] for node in owners if node in stores] or [0]),
            fmean([stores[node].disk_bytes / owned[node] for node in owners if node in stores] or [0]),
        )
        for owners in table
    ]


def _has_space(size: float, description: NodeDescription | None) -> bool:
    """Return False if a node would refuse values before it has grown by `size` bytes."""
    if description is None or not size:
        return True
    free_bytes = description.statistics.store.free_bytes
    reserved_bytes = description.counters.get("store.reserved_bytes", 0)  # Releases before 0.5 do not report it.
    return free_bytes < 0 or size < free_bytes - reserved_bytes


def _distribution(table: Owners, layout: Layout) -> Distribution:
    members, owned_before = {member.id: member for member in layout.members}, partitions_owned(table)
    weight = sum(members[node].weight for node in owned_before)
    return Distribution(
        copies=min(map(len, table)),
        zones=min(len({members[owner].zone for owner in owners}) for owners in table),
        fullest=max(count / members[node].weight for node, count in owned_before.items())
        * weight
        / owned_before.total(),
    )
