"""The command `bucket recover`, which makes partitions available again after data loss."""

import time
from typing import TYPE_CHECKING, Annotated

import typer

from zdynamo.admin.snapshot import ClusterSnapshot, take_snapshot
from zdynamo.cli.commands.backup import MinTokenOption
from zdynamo.cli.console import FAILED, note, progress_bar, show_json, show_line
from zdynamo.cli.number_ranges import format_ranges
from zdynamo.cli.options import DEFAULT_NODES, DEFAULT_TIMEOUT_MS, JsonOption, NodesOption, TimeoutOption, connect
from zdynamo.cli.snapshots import inspect_cluster
from zdynamo.common.plurals import counted
from zdynamo.errors import Refused
from zdynamo.protocol import client as messages
from zdynamo.protocol.cluster import MemberRecord

if TYPE_CHECKING:
    from zdynamo.client import Client

POLL_SECONDS = 0.2

AcceptOption = Annotated[
    bool, typer.Option("--accept-data-loss", help="Recover the partitions. Without this option, only report them.")
]


def recover(
    accept_data_loss: AcceptOption = False,
    min_token: MinTokenOption = 0,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Accept a loss of data, and make the buckets available again.

    A partition refuses strict reads if W of its owners have started empty, from a backup or snapshot, or with a
    damaged store. It refuses linearizable requests if half of its owners or more have lost their data or were removed.
    This command continues with the records of the remaining owners, which must all be up. Other partitions are
    unchanged.

    Acknowledged writes may be lost, and a held lock may be granted again, so stop the lock holders first. The exit code
    is 1 if partitions still need recovery. Without --accept-data-loss, the command only lists them.

    Example: zdynamo bucket recover; then: zdynamo bucket recover --accept-data-loss
    """
    with connect(nodes, timeout_ms) as client:
        snapshot = inspect_cluster(client, timeout_ms)
        missing = snapshot.missing_majorities()
        affected = _affected(snapshot)
        if affected and accept_data_loss:
            affected = _recover(client, snapshot, min_token, timeout_ms)
    if as_json:
        show_json({"partitions": affected, "recovered": bool(affected) and accept_data_loss, "down": missing.down})
    elif affected:
        outcome = "recovered" if accept_data_loss else "too few owners have complete data in"
        show_line(f"{outcome} {counted(len(affected), 'partition')}: {format_ranges(affected)}")
    else:
        show_line("no partition is known to need recovery" if missing.down else "no partition needs recovery")
    if missing.down:
        note(f"owners are down in {counted(len(missing.down), 'partition')}: start {_missing_nodes(snapshot)}")
    if affected and not accept_data_loss:
        note("nothing was changed: pass --accept-data-loss to continue with the remaining data")
        raise typer.Exit(FAILED)


def _affected(snapshot: ClusterSnapshot) -> list[int]:
    """Return the partitions that lack a voting majority, or in which an owner could not recover all writes."""
    lacking = (each.lacking_writes for each in snapshot.descriptions.values())
    return sorted(set(snapshot.missing_majorities().incomplete).union(*lacking))


def _recover(client: "Client", snapshot: ClusterSnapshot, min_token: int, timeout_ms: int) -> list[int]:
    """Request recovery until no partition needs it, and return the affected partitions.

    Each request is based on a new snapshot, so recovery continues after a node restarts or the layout changes.

    Raises:
        Refused: A member that the recovery needs is unavailable, or rejects the request.
    """
    affected: set[int] = set()
    with progress_bar("recovering", unit="partitions") as update:
        while True:
            if names := _missing_nodes(snapshot):
                raise Refused(f"recovery needs nodes that are unavailable: start, replace or remove {names}")
            partitions = _affected(snapshot)
            if not partitions and _has_one_layout(snapshot):
                return sorted(affected)
            affected.update(partitions)
            request = messages.RecoverPartitions(
                bytes(16), snapshot.topology.cluster, snapshot.topology.layout.number, tuple(partitions), min_token
            )
            remaining = {each for owner in _owners(snapshot) for each in _send(owner, request, timeout_ms)}
            update(total=len(affected), completed=len(affected) - len(remaining))
            time.sleep(POLL_SECONDS)
            snapshot = take_snapshot(client, timeout_ms)


def _send(owner: MemberRecord, request: messages.RecoverPartitions, timeout_ms: int) -> tuple[int, ...]:
    """Send the request to an owner, and return the partitions that it has yet to copy."""
    from msgspec.structs import replace

    from zdynamo.admin.rpc import send_request

    response = send_request(owner.addresses.client, lambda id: replace(request, request=id), timeout_ms)
    if isinstance(response, messages.RecoveryProgress):
        return response.remaining
    if isinstance(response, messages.Refused) and response.retry:
        return request.partitions
    raise Refused(f"{owner.name} refused the recovery: {getattr(response, 'reason', response)}")


def _has_one_layout(snapshot: ClusterSnapshot) -> bool:
    """Return True if every node reported under the snapshot's layout."""
    digest = snapshot.topology.layout.digest
    return all(node.statistics.digests.layout == digest for node in snapshot.descriptions.values())


def _owners(snapshot: ClusterSnapshot) -> list[MemberRecord]:
    """Return the members that own a partition, including incoming and outgoing owners."""
    layout = snapshot.topology.layout
    ids = layout.voters.union(*layout.other_owners)
    return [member.record for member in snapshot.members if member.record.id in ids]


def _missing_nodes(snapshot: ClusterSnapshot) -> str:
    """Return the names of the unavailable owners, and of the members that a layout change would wait for."""
    missing = ({owner.id for owner in _owners(snapshot)} - snapshot.descriptions.keys()) | snapshot.awaited_members
    return ", ".join(member.record.name for member in snapshot.members if member.record.id in missing)
