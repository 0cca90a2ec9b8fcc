"""The command `safe`, which checks whether the cluster stays available without some nodes."""

from collections.abc import Sequence, Set
from typing import Annotated

import typer
from msgspec import to_builtins

from zdynamo.admin.safety import SafetyViolation, find_violations, partitions_left_on_one_machine, surviving_replicas
from zdynamo.admin.snapshot import ClusterSnapshot, expand_hosts
from zdynamo.admin.zones import colocated_partitions
from zdynamo.cli.console import FAILED, note, show_json, show_line
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    ZonesOption,
    connect,
    find_members,
    node_arguments,
    require_nodes,
)
from zdynamo.cli.snapshots import inspect_cluster
from zdynamo.common.plurals import counted, joined
from zdynamo.protocol.cluster import MemberView, NodeId

LISTED_MAX = 5  # Maximum partitions listed in a message.

ActionArgument = Annotated[str, typer.Argument(metavar="stop|remove", help="The action to check.")]
NodeArgument = Annotated[str, typer.Argument(metavar="NODE...", help="Names, IDs or addresses of members, or hosts.")]


def safe(
    context: typer.Context,
    action: ActionArgument,
    name: NodeArgument = "",
    zones: ZonesOption = None,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Check whether nodes can be stopped or removed safely.

    Prints one verdict for all selected nodes together. Exits with 0 if it is safe, and with 1 otherwise.
    A host selects all nodes of that machine.

    Stopping is safe if every partition keeps enough up-to-date owners for reads and writes, and a voting majority
    for linearizable buckets. Removing also requires a majority of the owners to be up.

    Example: zdynamo safe stop b; to wait for a zone: until zdynamo safe stop --zone east; do sleep 1; done
    """
    if action not in ("stop", "remove"):
        raise typer.BadParameter(f"{action!r} is neither stop nor remove", param_hint="stop|remove")
    names = node_arguments(name, context)
    require_nodes(names, zones)
    with connect(nodes, timeout_ms) as client:
        snapshot = inspect_cluster(client, timeout_ms)
    members = find_members(expand_hosts(names, snapshot.topology), zones, snapshot.topology)
    ids = {member.record.id for member in members}
    violations = find_violations(action, ids, snapshot)  # type: ignore[arg-type]
    if as_json:
        show_json({"safe": not violations, "dangers": to_builtins(violations)})
    elif violations:
        note(summarize_violations(members, violations))
    else:
        show_line(f"safe to {action} {member_names(members)}: {summarize_survivors(ids, snapshot)}")
    emptied = sorted(each.name for each in snapshot.descriptions.values() if each.counters.get("partitions.emptied"))
    if emptied and not as_json:
        cause = f"{joined(emptied)} salvaged a store or started empty"
        note(f"{cause}, so keys may be missing: reattach the disks before other maintenance")
    if violations:
        raise typer.Exit(FAILED)


def summarize_survivors(nodes: Set[NodeId], snapshot: ClusterSnapshot) -> str:
    """Describe the replicas that remain without the nodes."""
    replicas = min(surviving_replicas(nodes, snapshot))
    summary = f"every partition keeps at least {replicas} of {counted(snapshot.topology.constants.n, 'replica')}"
    if colocated_partitions(snapshot.topology) and (count := partitions_left_on_one_machine(nodes, snapshot)):
        return f"{summary}, but those of {counted(count, 'partition')} are on one machine (see zdynamo status)"
    return summary


def member_names(members: Sequence[MemberView]) -> str:
    """List the members in a sentence, such as `a, b and c`."""
    return joined(member.record.name for member in members)


def with_verb(members: Sequence[MemberView], singular: str, plural: str) -> str:
    """Return the members' names, followed by the matching form of a verb."""
    return f"{member_names(members)} {singular if len(members) == 1 else plural}"


def summarize_violations(members: Sequence[MemberView], violations: list[SafetyViolation]) -> str:
    """Describe the partitions that need the members, and the reasons, in one line."""
    partitions = sorted({partition for violation in violations for partition in violation.partitions})
    named, more = ", ".join(map(str, partitions[:LISTED_MAX])), len(partitions) - LISTED_MAX
    others = f" and {counted(more, 'other')}" if more > 0 else ""
    reasons = "; ".join(violation.reason for violation in violations)
    affected = f"{counted(len(partitions), 'partition')} ({named}{others})"
    return f"{with_verb(members, 'is', 'are')} needed by {affected}: {reasons}"
