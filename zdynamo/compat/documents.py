"""The JSON fields and the `moment` event of 0.1, derived from the current documents."""

from typing import Any

from zdynamo.admin.rates import load_between
from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.compat.names import FORMER_COUNTERS

Document = dict[str, Any]

LOAD_FIELDS = ("requests_per_s", "latency_ms", "failed_per_s", "repaired_per_s", "busy")


def with_former_status_fields(node: Document) -> Document:
    """Add `reachable` and `digests.table` to one node of `zdynamo status --json`."""
    digests = node["digests"] and node["digests"] | {"table": node["digests"]["members"]}
    return node | {"reachable": node["error"] is None, "digests": digests}


def with_former_top_fields(cluster: Document, snapshot: ClusterSnapshot) -> Document:
    """Add `reachable` and the load fields to each node of `zdynamo top --json`.

    As in 0.1, a node that did not respond in the previous interval reports its load since it started.
    """
    nodes = []
    for node in cluster["nodes"]:
        description = snapshot.descriptions.get(node["id"])
        load = _former_load(node["load"] or load_between(None, description).document()) if description else {}
        nodes.append(node | {"reachable": description is not None} | {name: load.get(name) for name in LOAD_FIELDS})
    return cluster | {"nodes": nodes}


def moment_document(cluster: Document) -> Document:
    """Convert the cluster status in a server-sent `snapshot` event to its 0.1 form, the `moment` event."""
    total = cluster["total"] and _former_load(cluster["total"])
    return cluster | {"total": total, "nodes": [_moment_node(node) for node in cluster["nodes"]]}


def _moment_node(node: Document) -> Document:
    """Convert one node. In 0.1 it has either `error` or its statistics, and the other fields are absent."""
    present = {name: value for name, value in node.items() if value is not None}
    if "error" in present:
        return present
    counters = {FORMER_COUNTERS.get(name, name): count for name, count in node["counters"].items()}
    return present | {"load": node["load"] and _former_load(node["load"]), "counters": counters}


def _former_load(load: Document) -> Document:
    by_mechanism = load["repaired_per_s"]
    return load | {"brought_per_s": by_mechanism, "repaired_per_s": sum(by_mechanism.values())}
