"""The command `bucket drop`."""

import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer

from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    YesOption,
    connect,
)
from zdynamo.cli.outcomes import exit_if_unknown
from zdynamo.console import WrongUsage, note, one_line, progress_bar, show_json, show_line
from zdynamo.errors import RequestError

if TYPE_CHECKING:
    from zdynamo.client import Client, DropStatus

RESUME = "repeat the command to wait for the drop"


def drop(
    name: Annotated[str, typer.Argument(metavar="NAME", show_default=False, help="The name of the bucket.")],
    yes: YesOption = False,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Remove a bucket with its keys and settings, after confirmation.

    The bucket may have any type, and need not have been created. It refuses requests until every member has removed
    its records, and its name can then be used again.

    The cluster completes a drop even if this command is interrupted. Repeat the command to wait for it. If the drop
    makes no progress for 30 s, for example because a member is down, the exit code is 5.

    Example: zdynamo bucket drop sessions
    """
    with connect(nodes, timeout_ms) as client:
        topology = client.topology()
        is_resumed = any(each.name == name for each in topology.layout.drops)
        if down := [each.record.name for each in topology.members if each.state == "down"]:
            note(f"the drop cannot complete while members are down: {', '.join(sorted(down))}")
        if not is_resumed and _is_unused(client, name):
            note(f"warning: bucket {name!r} has no keys and no settings: check the name with zdynamo bucket list --all")
        force = not is_resumed and (yes or _confirm(client, name))
        with exit_if_unknown(RESUME):
            _drop(client, name, force=force)
    if as_json:
        show_json({"name": name, "dropped": True})
    else:
        show_line(f"Dropped bucket {name}.")


def _is_unused(client: "Client", name: str) -> bool:
    """Return True if the bucket certainly has neither settings nor keys, as after a typo."""
    with suppress(RequestError):  # A drop does not need the owners that a listing needs.
        return all(each.name != name for each in client.buckets()) and next(client.keys(bucket=name), None) is None
    return False


def _confirm(client: "Client", name: str) -> bool:
    """Prompt for confirmation, and return True if it included keys. Raises: typer.Abort, WrongUsage."""
    if not sys.stdin.isatty():
        raise WrongUsage(f"bucket {name!r} would be dropped with all its keys: pass --yes to confirm")
    has_keys = next(client.keys(bucket=name), None) is not None
    contents = "and all its keys" if has_keys else "(it has no keys)"
    typer.confirm(one_line(f"Drop bucket {name} {contents} permanently?"), err=True, abort=True)
    return has_keys


def _drop(client: "Client", name: str, *, force: bool) -> None:
    with progress_bar("dropping", unit="partitions") as update:

        def show(status: "DropStatus") -> None:
            details = "; ".join(filter(None, (f"{status.records:,} records removed", status.obstacle)))
            description = one_line(f"dropping ({details})")
            update(description=description, total=status.partitions, completed=status.partitions_done)

        try:
            client.drop_bucket(name, force, progress=show)
        except KeyboardInterrupt:
            note(f"a drop that has started continues in the cluster: {RESUME}")
            raise
