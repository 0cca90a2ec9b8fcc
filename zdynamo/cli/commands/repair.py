"""The verb `repair`: nodes compare what they hold with the other owners at once, and bring it together."""

import sys
import time
from typing import Annotated, Any

import typer
from msgspec import Struct

from zdynamo.admin.documents import member_document
from zdynamo.admin.snapshot import by_name, is_called
from zdynamo.cli.options import DEFAULT_NODES, DEFAULT_TIMEOUT_MS, JsonOption, NodesOption, TimeoutOption, connect
from zdynamo.console import FAILED, counted, note, one_line, progress_bar, show_json, show_table
from zdynamo.errors import Refused, ZdynamoError
from zdynamo.protocol.client import Repair, RepairProgress, Topology
from zdynamo.protocol.cluster import MemberView

ALL = -1  # in place of a partition
DIGITS_MAX = 9  # of a partition; with more there is none
LOOK_SECONDS = 0.2  # between two looks at how far it is
NOTE_SECONDS = 5.0  # between two lines about what a node waits for
PROGRESS = ("done", "total", "compared", "differing", "stored_here", "stored_there")  # in JSON; null: not answered

TargetArgument = Annotated[
    str,
    typer.Argument(
        metavar="NODE|PARTITION",
        help="A node by its name, id or address, or the number of a partition. Without it: every node.",
    ),
]


class NodeRepair(Struct):
    """The repair session of one node, as far as it is known here."""

    member: MemberView
    progress: RepairProgress | None = None
    error: str = ""  # why nothing more is known of it

    @property
    def over(self) -> bool:
        return bool(self.error) or (self.progress is not None and self.progress.done)

    @property
    def failures(self) -> int:
        """Partitions that could not be compared."""
        return sum(count for _, count in self.progress.failed) if self.progress else 0


def repair(
    target: TargetArgument = "",
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Compare copies now, and bring them together.

    Nodes do this all the time by themselves. This begins at once, leaves nothing out, and shows what came of it.

    Each partition is compared with each other owner. COMPARED: so many were; DIFFERING: so many were not alike. STORED
    HERE and THERE: keys of which the node, and the others, had less. Ctrl-C ends the watching, not the repair.

    Example: zdynamo repair; of one node: zdynamo repair node-2; of a partition: zdynamo repair 17
    """
    with connect(nodes, timeout_ms) as client:
        topology = client.topology(deadline_ms=timeout_ms)
    members, partition = targets(target, topology)
    repairs = [NodeRepair(member) for member in members]
    _watch(repairs, partition, topology.cluster, timeout_ms)
    if as_json:
        show_json([_document(each) for each in repairs])
    else:
        _show(repairs)
    if any(each.error or each.failures for each in repairs):
        raise typer.Exit(FAILED)


def targets(target: str, topology: Topology) -> tuple[list[MemberView], int]:
    """Which members are to repair, and which partition. Raises: typer.BadParameter, Refused."""
    members = by_name(topology)
    named = [member for member in members if is_called(member, target)]
    if len(named) > 1:
        raise typer.BadParameter(f"several nodes are called {target}: use an id of zdynamo members", param_hint="NODE")
    if named:
        if named[0].state == "down":
            raise Refused(f"{target} is down: start it, or repair its partitions at another node")
        return named, ALL
    if target.isdecimal():
        last = len(topology.owners) - 1
        if len(target) > DIGITS_MAX or int(target) > last:
            raise typer.BadParameter(
                f"there is no partition {target[:DIGITS_MAX]}: use 0 to {last}", param_hint="PARTITION"
            )
        return [member for member in members if member.record.id in topology.owners[int(target)]], int(target)
    if target:
        names = ", ".join(member.record.name for member in members)
        raise typer.BadParameter(f"there is no node {target!r}: use one of {names}, or a partition", param_hint="NODE")
    owning = topology.layout.voters
    return [member for member in members if member.record.id in owning], ALL


def _watch(repairs: list[NodeRepair], partition: int, cluster: str, timeout_ms: int) -> None:
    """Tell the nodes, and ask until all are through; off a terminal, note now and then what is waited for."""
    note_due_s = time.monotonic() + NOTE_SECONDS
    with progress_bar("comparing") as update:
        while True:
            for each in repairs:
                if not each.over:
                    _ask(each, partition, cluster, timeout_ms)
            total, through, waits = progress_of(repairs)
            update(total=total or None, completed=through, description=waits or "comparing")
            if waits and time.monotonic() >= note_due_s and not sys.stderr.isatty():
                note_due_s = time.monotonic() + NOTE_SECONDS
                note(waits)
            if all(each.over for each in repairs):
                return
            time.sleep(LOOK_SECONDS)


def _ask(repair: NodeRepair, partition: int, cluster: str, timeout_ms: int) -> None:
    from zdynamo.admin.rpc import ask

    if repair.member.state == "down":
        repair.error = "down"
        return
    run = repair.progress.run if repair.progress else 0
    address = repair.member.record.addresses.client
    try:
        repair.progress = ask(
            address, lambda request: Repair(request, cluster, partition, run), RepairProgress, timeout_ms
        )
    except ZdynamoError as error:
        repair.error = one_line(error)


def progress_of(repairs: list[NodeRepair]) -> tuple[int, int, str]:
    """Of all nodes: how many partitions there are, how many are through, and what one of them waits for."""
    answers = [(each.member.record.name, each.progress) for each in repairs if each.progress]
    total = sum(progress.total for _, progress in answers)
    through = sum(progress.compared for _, progress in answers) + sum(each.failures for each in repairs)
    return total, through, next((f"{name}: {progress.waits}" for name, progress in answers if progress.waits), "")


def _document(repair: NodeRepair) -> dict[str, Any]:
    progress = {name: getattr(repair.progress, name, None) for name in PROGRESS}
    failed = dict(repair.progress.failed) if repair.progress else None
    return {**member_document(repair.member), "error": repair.error or None, **progress, "failed": failed}


def _show(repairs: list[NodeRepair]) -> None:
    numbers = ("COMPARED", "DIFFERING", "STORED HERE", "STORED THERE", "FAILED")
    rows = []
    for each in repairs:
        cells: tuple[object, ...] = ("-",) * len(numbers)
        if progress := each.progress:
            compared = f"{progress.compared} of {progress.total}"
            cells = (compared, progress.differing, progress.stored_here, progress.stored_there, each.failures)
        rows.append((each.member.record.name, each.member.record.addresses.client, *cells))
    show_table(("NAME", "ADDRESS", *numbers), rows, right=numbers)
    for each in repairs:
        if each.error:
            note(f"{each.member.record.name}: {each.error}")
        for why, count in each.progress.failed if each.progress else ():
            note(f"{each.member.record.name}: {counted(count, 'partition')} not compared: {why}")
