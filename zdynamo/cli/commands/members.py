"""The commands `join`, `leave` and `remove`. They change a member's status, and the cluster then rebalances."""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from zdynamo.admin.documents import member_document
from zdynamo.admin.ownership import partitions_owned, target_owners
from zdynamo.admin.plans import plan_rebalance
from zdynamo.admin.rebalance import current_rebalance, summarize_rebalance
from zdynamo.admin.safety import removal_violations, surviving_replicas
from zdynamo.admin.snapshot import ClusterSnapshot, take_snapshot
from zdynamo.cli.commands.safe import summarize_violations
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    YesOption,
    check_addresses,
    connect,
    find_member,
)
from zdynamo.console import WrongUsage, note, one_line, progress_bar, show_json, show_line
from zdynamo.errors import Refused, Unreachable
from zdynamo.protocol.client import ChangeMember, MemberChanged, Topology
from zdynamo.protocol.cluster import MemberView, NodeId

if TYPE_CHECKING:
    from zdynamo.client import Client

Action = Literal["join", "leave", "remove"]
# Member statuses that confirm each request.
CONFIRMING_STATUSES = {"join": ("member",), "leave": ("leaving", "removed"), "remove": ("removed",)}
PROGRESS_POLL_SECONDS = 0.25  # Polling interval.
NOTE_SECONDS = 5.0  # Interval between progress lines when standard error is not a terminal.
IDLE_SECONDS = 5.0  # The change is considered cancelled after this long without a rebalance.
STATUS_TIMEOUT_MS = 1_000  # Timeout for each member's status. Slower members are shown as unresponsive.
RETRY_SECONDS = 1.0  # Retry interval, because a forwarded request can be lost.
POLL_SECONDS = 0.05  # Polling interval.

JoinArgument = Annotated[str, typer.Argument(metavar="NODE...", help="Names, IDs or addresses of members.")]
LeaveArgument = Annotated[
    str, typer.Argument(metavar="NODE", help="A member's name, ID or address. Default: the member at --node.")
]
RemoveArgument = Annotated[str, typer.Argument(metavar="NODE", help="A dead member's name, ID or address.")]
FewerOption = Annotated[bool, typer.Option("--fewer-copies", help="Leave even if fewer than N members would remain.")]
ForceOption = Annotated[
    bool, typer.Option("--force", help="Remove even if half of the owners or more are down. This can lose data.")
]


def join(
    context: typer.Context,
    name: JoinArgument,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Assign waiting members their share of the data.

    Nodes join automatically at startup unless cluster.auto_join is false. This command also cancels a leave. Ctrl-C
    stops the progress display, not the join.

    Example: zdynamo join d e
    """
    names = [name, *context.args]
    with connect(nodes, timeout_ms) as client:
        topology = client.topology(deadline_ms=timeout_ms)
        members = [find_member(each, topology) for each in names]
        for member in members:
            _request_change("join", member, topology, client, timeout_ms)
        ids = {member.record.id for member in members}
        with _note_on_interrupt(f"the join of {', '.join(names)} continues in the background: see zdynamo status"):
            topology = _watch_rebalance(client, lambda latest: _have_joined(ids, latest), "joining", timeout_ms)
    _show("owns {owns} partitions", members, topology, as_json=as_json)


def leave(
    name: LeaveArgument = "",
    nodes: NodesOption = DEFAULT_NODES,
    fewer_copies: FewerOption = False,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Decommission a member after transferring its data.

    The node serves requests until the transfer is complete. Then the node and this command exit with code 0. Ctrl-C
    stops only the progress display; repeat the command to resume it. To cancel the leave, run zdynamo join.

    Example: zdynamo leave d
    """
    if not name and len(check_addresses(nodes, timeout_ms)) > 1:
        raise typer.BadParameter("specify the node to decommission", param_hint="NODE")
    with connect(nodes, timeout_ms) as client:
        topology = client.topology(deadline_ms=timeout_ms)
        member = find_member(name or topology.answered_by, topology)  # A new client knows only the node at --node.
        name, id = member.record.name, member.record.id
        _request_change("leave", member, topology, client, timeout_ms, force=fewer_copies)
        if topology.layout.buckets:
            targets = [each for each in target_owners(topology) if each.id != id]
            snapshot = take_snapshot(client, timeout_ms, STATUS_TIMEOUT_MS)._replace(topology=topology)
            for warning in plan_rebalance(snapshot, targets).warnings:
                note(f"warning: {warning}")
        with _note_on_interrupt(f"{name} is still leaving: see zdynamo status, or cancel with zdynamo join {name}"):
            topology = _watch_rebalance(client, lambda latest: id in latest.removed, f"{name} is leaving", timeout_ms)
    _show("has left", [member], topology, as_json=as_json)


def remove(
    name: RemoveArgument,
    nodes: NodesOption = DEFAULT_NODES,
    yes: YesOption = False,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
    *,
    force: ForceOption = False,
) -> None:
    """Remove a dead member permanently.

    Other nodes copy its partitions from the remaining owners. If the member returns, it stops with an error. Replacing
    it with zdynamo start --replace NODE moves less data. Ctrl-C stops the progress display, not the removal.

    If half of the owners or more are lost, switch their machines off and remove each one with --force.

    Example: zdynamo remove c
    """
    with connect(nodes, timeout_ms) as client:
        snapshot = take_snapshot(client, timeout_ms)
        topology = snapshot.topology
        member = find_member(name, topology)
        name, id = member.record.name, member.record.id
        violations = removal_violations(id, snapshot) if member.state == "down" else []
        if violations:
            if not force:
                raise Refused(
                    f"{name} cannot be removed because it is needed by {summarize_violations(violations)}; "
                    "start other nodes, use zdynamo start --replace, or accept data loss with --force"
                )
            note(_data_loss_warning(member, snapshot))
        if not yes:
            _confirm_removal(f"{name} ({member.record.addresses.client})")
        _request_change("remove", member, topology, client, timeout_ms, accept_data_loss=bool(violations))
        up = {each.record.id for each in topology.members if each.state != "down"}
        if violations and (dead := topology.layout.voters.difference(up, topology.removed, [id])):
            names = ", ".join(sorted(each.record.name for each in topology.members if each.record.id in dead))
            note(f"still down: {names}; start or remove each to complete the recovery")
            topology = client.topology(deadline_ms=timeout_ms)
        elif snapshot.missing_majorities(removed=[id]).incomplete:
            note("rebalancing waits until linearizable buckets are recovered: run zdynamo bucket recover")
            topology = client.topology(deadline_ms=timeout_ms)
        else:
            with _note_on_interrupt(
                f"{name} was removed, and rebalancing continues in the background: see zdynamo status"
            ):
                topology = _watch_rebalance(
                    client, lambda latest: _is_removed(id, latest), f"removing {name}", timeout_ms
                )
    _show("was removed", [member], topology, as_json=as_json)


def _data_loss_warning(member: MemberView, snapshot: ClusterSnapshot) -> str:
    replicas = surviving_replicas(member.record.id, snapshot)
    return (
        "warning: writes and deletes that only removed nodes stored are lost permanently. "
        f"{replicas.count(0)} of {len(replicas)} partitions have no surviving replica. "
        f"Make sure that {member.record.name} is switched off: if it is only disconnected, the cluster splits in two"
    )


def _confirm_removal(node: str) -> None:
    """Prompt for confirmation. Raise Refused if the user declines, or WrongUsage if there is no terminal."""
    if not sys.stdin.isatty():
        raise WrongUsage(f"{node} would be removed permanently: pass --yes to confirm")
    if not typer.confirm(one_line(f"Remove {node} permanently?"), err=True):
        raise Refused("cancelled: nothing was changed")


def _request_change(
    action: Action,
    member: MemberView,
    topology: Topology,
    client: "Client",
    timeout_ms: int,
    *,
    force: bool = False,
    accept_data_loss: bool = False,
) -> None:
    """Repeat a request until the member's status reflects it. Raises: Refused, Unreachable."""
    from zdynamo.admin.rpc import send_request

    id, cluster = member.record.id, topology.cluster
    deadline_s = time.monotonic() + timeout_ms / 1000
    must_send = force  # The status does not show whether a pending leave has the override.
    while must_send or _status(id, topology) not in CONFIRMING_STATUSES[action]:
        must_send = False
        if time.monotonic() > deadline_s:
            raise Unreachable(
                f"the {action} request for {member.record.name} was not confirmed within {timeout_ms} ms: try again"
            )
        contact = next(each for each in topology.members if each.record.id == topology.answered_by)
        address = contact.record.addresses.client
        response = send_request(
            address,
            lambda request: ChangeMember(request, cluster, id, action, force, accept_data_loss=accept_data_loss),
            timeout_ms,
        )
        if not isinstance(response, MemberChanged):
            raise Refused(getattr(response, "reason", str(response)))
        retry_at_s = time.monotonic() + RETRY_SECONDS
        while _status(id, topology) not in CONFIRMING_STATUSES[action] and time.monotonic() < retry_at_s:
            time.sleep(POLL_SECONDS)
            topology = client.topology(deadline_ms=timeout_ms)


def _status(node: NodeId, topology: Topology) -> str:
    """Return a member's status, or "removed" if it is no longer in the topology."""
    return next((member.record.status for member in topology.members if member.record.id == node), "removed")


@contextmanager
def _note_on_interrupt(message: str) -> Iterator[None]:
    """On Ctrl-C, print `message`, which explains that the change continues."""
    try:
        yield
    except KeyboardInterrupt:
        note(message)
        raise


def _have_joined(nodes: set[NodeId], topology: Topology) -> bool:
    """Return True if all of `nodes` are owners and no rebalance is in progress."""
    return topology.layout.step == "rest" and nodes <= topology.layout.voters


def _is_removed(node: NodeId, topology: Topology) -> bool:
    """Return True if the node is removed and its partitions have been rebalanced."""
    layout = topology.layout
    return node in topology.removed and layout.step == "rest" and all(member.id != node for member in layout.members)


def _show(done: str, members: Sequence[MemberView], topology: Topology, *, as_json: bool) -> None:
    """Print the outcome for each member. `done` is a format string for the text after the member's name."""
    owned = partitions_owned(topology.owners)
    states = {member.record.id: member.state for member in topology.members}
    documents = [
        {**member_document(each), "state": states.get(each.record.id), "owns": owned[each.record.id]}
        for each in members
    ]
    if as_json:
        show_json(documents)
        return
    for document in documents:
        show_line(f"{document['name']} {done.format(**document)}")


def _watch_rebalance(client: "Client", is_done: Callable[[Topology], bool], label: str, timeout_ms: int) -> Topology:
    """Show rebalance progress until `is_done` returns True, and return the final topology.

    Raises:
        RequestError: No node responds.
        Refused: No rebalance is in progress, because another request superseded the change.
    """
    seen_s = time.monotonic()  # When a rebalance was last observed.
    note_due_s = seen_s + NOTE_SECONDS
    with progress_bar(label) as update:
        while not is_done(topology := client.topology(deadline_ms=timeout_ms)):
            change = current_rebalance(take_snapshot(client, timeout_ms, STATUS_TIMEOUT_MS))
            if change is None and time.monotonic() > seen_s + IDLE_SECONDS:
                raise Refused(f"{label}: the change was cancelled by another membership request; see zdynamo status")
            if change is not None:
                seen_s = time.monotonic()
                update(
                    total=change.copies or None,
                    completed=change.moved,
                    description=summarize_rebalance(change, with_counts=False),
                )
            if time.monotonic() >= note_due_s and not sys.stderr.isatty():
                note_due_s = time.monotonic() + NOTE_SECONDS
                note(summarize_rebalance(change) if change else label)
            time.sleep(PROGRESS_POLL_SECONDS)
    return topology
