"""Estimates the effect of a membership change, using the cluster's own placement algorithm."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from statistics import fmean

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.admin.ownership import owners_before_and_after, partitions_owned, target_owners
from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.admin.zones import dominant_zone_warning, machine_warning
from zdynamo.core.ring.layout import at_rest, change_to, needs_spreading, plan_change, with_reads_moved
from zdynamo.errors import Refused
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.cluster import Layout, LayoutMember, NodeId, Owners
from zdynamo.protocol.levels import EVEN_SPREAD_LEVEL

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
    peak_bytes: int = 0  # The estimated disk use just before the node deletes the partitions that it hands off.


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


def plan_rebalance(
    snapshot: ClusterSnapshot, targets: Iterable[LayoutMember] | None = None, removed: Collection[NodeId] = ()
) -> Plan:
    """Plan a rebalance to the owners `targets`, starting after any rebalance in progress has completed.

    If `targets` is None, describe the current or pending rebalance instead. The `removed` members hand off no data.
    """
    topology, layout = snapshot.topology, snapshot.topology.layout
    unavailable = [member.record.id for member in topology.members if member.state != "alive"]
    if targets is not None or layout.step == "rest":
        owning = target_owners(topology) if targets is None else targets
        level = topology.level.active
        layout = plan_change(
            owning, _final_layout(layout), topology.constants, unavailable, removed=removed, level=level
        )
    plan, final = _estimate(snapshot, layout, removed), _final_layout(layout)
    if removed and layout.placement == "pending":
        plan.warnings.append("this plan restores the lost replicas: a second rebalance then moves them to neighbours")
    if topology.level.active < EVEN_SPREAD_LEVEL and needs_spreading(final, EVEN_SPREAD_LEVEL):
        voters = final.voters
        owning = [member for member in final.members if member.id in voters]
        plan.finalizing = _estimate(snapshot, change_to(owning, final, topology.constants, unavailable), removed)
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
    return _estimate(snapshot, change_to(target_owners(topology), layout, topology.constants), removed=())


def _estimate(snapshot: ClusterSnapshot, layout: Layout, removed: Collection[NodeId]) -> Plan:
    """Estimate the effect of the moves in a layout."""
    topology = snapshot.topology
    before, after = owners_before_and_after(layout)
    owned_before, owned_after, received = partitions_owned(before), partitions_owned(after), Counter[NodeId]()
    keys, size = defaultdict[NodeId, float](float), defaultdict[NodeId, float](float)  # Incoming data per node.
    sizes = {
        node: _partition_sizes(description, owned_before[node])
        for node, description in snapshot.descriptions.items()
        if owned_before[node]
    }
    for old, new in zip(before, after, strict=True):
        known = [sizes[owner] for owner in old if owner in sizes]
        for receiver in set(new).difference(old):
            received[receiver] += 1
            keys[receiver] += fmean(each[0] for each in known) if known else 0
            size[receiver] += fmean(each[1] for each in known) if known else 0
    names = {member.record.id: member.record.name for member in topology.members}
    stored = {node: each.statistics.store.disk_bytes for node, each in snapshot.descriptions.items()}
    shares = [
        Share(
            names.get(node, node), owned_before[node], owned_after[node], received[node],
            round(keys[node]), round(size[node]), _has_space(size[node], snapshot.descriptions.get(node)),
            peak_bytes=stored.get(node, 0) + round(size[node]),
        )
        for node in owned_before | owned_after
    ]  # fmt: skip
    return Plan(
        received.total(),
        round(sum(keys.values())),
        round(sum(size.values())),
        _distribution(before, layout),
        _distribution(after, layout),
        sorted(shares, key=lambda share: share.name),
        [*_voting_warnings(snapshot, layout, removed), *_zone_warnings(topology, layout)],
    )


def _voting_warnings(snapshot: ClusterSnapshot, planned: Layout, removed: Collection[NodeId]) -> Iterator[str]:
    if not planned.has_linearizable("active"):
        return
    topology = replace(snapshot.topology, layout=planned)
    missing = snapshot._replace(topology=topology).missing_majorities(removed=removed)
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


def _partition_sizes(description: NodeDescription, partitions: int) -> tuple[float, float]:
    """Return the mean number of keys and bytes per partition on a node."""
    store = description.statistics.store
    return store.keys / partitions, store.disk_bytes / partitions


def _has_space(size: float, description: NodeDescription | None) -> bool:
    """Return False if a node would refuse values before it has received `size` bytes."""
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
