"""The command `safe`, which checks whether the cluster stays available without a node."""

from typing import Annotated

import typer
from msgspec import to_builtins

from zdynamo.admin.safety import SafetyViolation, find_violations, surviving_replicas
from zdynamo.admin.snapshot import take_snapshot
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
    find_member,
)
from zdynamo.console import FAILED, counted, note, show_json, show_line

LISTED_MAX = 5  # Maximum partitions listed in a message.

ActionArgument = Annotated[str, typer.Argument(metavar="stop|remove", help="The action to check.")]
NodeArgument = Annotated[str, typer.Argument(metavar="NODE", help="A member's name, ID or address.")]


def safe(
    action: ActionArgument,
    name: NodeArgument,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Check whether a node can be stopped or removed safely.

    Prints the verdict. Exits with 0 if it is safe, and with 1 otherwise.

    Stopping is safe if every partition keeps enough up-to-date owners for reads and writes, and a voting majority
    for linearizable buckets. Removing also requires a majority of the owners to be up.

    Example: zdynamo safe stop b; to wait until it is safe: until zdynamo safe stop b; do sleep 1; done
    """
    if action not in ("stop", "remove"):
        raise typer.BadParameter(f"{action!r} is neither stop nor remove", param_hint="stop|remove")
    with connect(nodes, timeout_ms) as client:
        snapshot = take_snapshot(client, timeout_ms)
    member = find_member(name, snapshot.topology)
    violations = find_violations(action, member.record.id, snapshot)  # type: ignore[arg-type]
    if as_json:
        show_json({"safe": not violations, "dangers": to_builtins(violations)})
    elif violations:
        note(f"{member.record.name} is needed by {summarize_violations(violations)}")
    else:
        replicas = f"{min(surviving_replicas(member.record.id, snapshot))} of {snapshot.topology.constants.n} replicas"
        show_line(f"safe to {action} {member.record.name}: every partition keeps at least {replicas}")
    if violations:
        raise typer.Exit(FAILED)


def summarize_violations(violations: list[SafetyViolation]) -> str:
    """Describe the affected partitions and the reasons in one line."""
    partitions = sorted({partition for violation in violations for partition in violation.partitions})
    named, more = ", ".join(map(str, partitions[:LISTED_MAX])), len(partitions) - LISTED_MAX
    others = f" and {more} others" if more > 0 else ""
    reasons = "; ".join(violation.reason for violation in violations)
    return f"{counted(len(partitions), 'partition')} ({named}{others}): {reasons}"
