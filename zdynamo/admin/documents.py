"""JSON documents that describe the members, layout and load of a cluster, for scripts and the dashboard."""

from typing import TYPE_CHECKING, Any

from msgspec import to_builtins
from msgspec.structs import asdict

from zdynamo.admin.json_values import json_value
from zdynamo.admin.ownership import partitions_owned
from zdynamo.admin.rates import Load, loads_between, total_load
from zdynamo.admin.rebalance import rebalance_document
from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.admin.transfers import transfers_document
from zdynamo.admin.zones import summarize_zones, zone_warning
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.cluster import MemberView
from zdynamo.protocol.statistics import Digests

if TYPE_CHECKING:
    from zdynamo.client.api.diagnostics import Report

# Counters that indicate a node's health.
HEALTH_COUNTERS = ("partitions.recovering", "partitions.taking_over", "compare.known", "compare.known_ms")
UNKNOWN = dict.fromkeys(
    ("uptime_ms", "load", "hints", "store", "counters", "notices", "transfers", "throttle_bytes_per_s")
)  # For an unresponsive node.


def member_document(member: MemberView) -> dict[str, Any]:
    """Return a member's identity, and its state as seen by the queried node."""
    record = member.record
    return {"name": record.name, "id": record.id, "address": record.addresses.client, "state": member.state}


def layout_document(topology: Topology) -> dict[str, Any]:
    """Return the partition assignment. Each partition's owners are indices into `ids`, in order of preference."""
    layout = topology.layout
    return {
        "layout": topology.layout.number,
        "partitions": topology.constants.partitions,
        "n": topology.constants.n,
        "ids": [member.id for member in layout.members],
        "owners": layout.places,
        "moving": layout.others,
        "is_forming": topology.is_forming,
    }


def cluster_document(before: ClusterSnapshot | None, after: ClusterSnapshot, at_ms: int) -> dict[str, Any]:
    """Return the cluster status. Loads are measured since `before`, and are None without an earlier sample."""
    topology, nodes = after.topology, after.descriptions.values()
    loads, owned = loads_between(before, after), partitions_owned(topology.owners)
    total = total_load(loads.values())
    return {
        "at_ms": at_ms,
        "cluster": topology.cluster,
        "seen_by": topology.answered_by,
        "layout": topology.layout.number,
        "agree": agreement(after),
        "change": rebalance_document(after),
        "quorum": max((max(node.statistics.r, node.statistics.w) for node in nodes), default=0),  # 0 if none responds.
        "r": max((node.statistics.r for node in nodes), default=0),
        "w": max((node.statistics.w for node in nodes), default=0),
        "without_majority": {cause: len(each) for cause, each in after.missing_majorities()._asdict().items()},
        "total": total.document() if total else None,
        "zones": to_builtins(summarize_zones(after)),
        "zone_warning": zone_warning(topology) or None,
        "nodes": [
            {
                **member_document(member),
                "http": member.record.addresses.http,
                "zone": member.record.zone,
                "priority": member.record.priority,
                "phi": round(member.phi, 2),
                "round_trip_ms": after.round_trip_ms(member.record.id),
                "owns": owned[member.record.id],
                "error": after.errors.get(member.record.id),
                **_node_status(after.descriptions.get(member.record.id), loads.get(member.record.id)),
            }
            for member in after.members
        ],
    }


def report_document(report: "Report[Any]") -> dict[str, Any]:
    """Return the slow log or the settings of all nodes."""
    silent = [member_document(member) | {"error": reason} for member, reason in report.silent.items()]
    return {"entries": [json_value(asdict(entry)) for entry in report.entries], "silent": silent}


def agreement(snapshot: ClusterSnapshot) -> dict[str, bool]:
    """Return whether all responding nodes agree on the members, partition assignment and bucket settings, by topic."""
    digests = [node.statistics.digests for node in snapshot.descriptions.values()]
    return {name: len({getattr(each, name) for each in digests}) < 2 for name in Digests.__struct_fields__}


def _node_status(node: NodeDescription | None, load: Load | None) -> dict[str, Any]:
    if node is None:
        return UNKNOWN
    return {
        "uptime_ms": node.uptime_ms,
        "load": load.document() if load else None,
        "hints": [asdict(hints) for hints in node.hints],
        "store": asdict(node.statistics.store),
        "counters": {name: node.counters[name] for name in HEALTH_COUNTERS if name in node.counters},
        "notices": node.notices,
        **transfers_document(node),
    }
