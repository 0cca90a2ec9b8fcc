"""The commands `backup` and `restore`."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Argument, Option

from zdynamo.cli.console import (
    WrongUsage,
    note,
    progress_bar,
    refuse_on_windows,
    short_bytes,
    show_json,
    show_line,
)
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    FullSpeed,
    JsonOption,
    NodesOption,
    TimeoutOption,
    check_addresses,
    path_parser,
    require_confirmation,
)
from zdynamo.common.plurals import counted
from zdynamo.common.system.interrupts import run_interruptibly
from zdynamo.errors import BackupError
from zdynamo.protocol.client import MIN_TOKEN_MAX

if TYPE_CHECKING:
    from zdynamo.cli.backup.manifest import Manifest
    from zdynamo.protocol.cluster import MemberRecord

PARTIAL_WARNING = "warning: this backup is partial: writes that only unavailable nodes or lost disks stored are missing"
REJOIN_WARNING = (
    "warning: if several owners rejoin from a backup, keys that were deleted since then can return; "
    "if no other node has lost its data, start this one with an empty data directory instead"
)

BackupsArgument = Annotated[
    Path, Argument(metavar="DIR", parser=path_parser, help="The directory in which to create the backup.")
]
KeepOption = Annotated[
    int | None,
    Option(
        "--keep",
        metavar="N",
        min=1,
        help="Keep the latest N complete backups. Partial backups are neither counted nor deleted.",
    ),
]
PartialOption = Annotated[bool, Option("--partial", help="Back up the available nodes even if writes may be missing.")]
BackupArgument = Annotated[
    Path, Argument(metavar="DIR", parser=path_parser, help="A backup, or a directory of backups to use the latest.")
]
MemberArgument = Annotated[str, Argument(metavar="[NODE]", help="The name, ID or address of a single node to restore.")]
DataOption = Annotated[
    Path,
    Option(
        "--data",
        metavar="DIR",
        parser=path_parser,
        help="The data directory of NODE. Without NODE, the parent of all data directories.",
    ),
]
AsOption = Annotated[
    str,
    Option("--as", metavar="LABEL", help="With NODE, a label for the new cluster. Use the same label for every node."),
]
RejoinOption = Annotated[bool, Option("--rejoin", help="Restore NODE into its original, running cluster.")]
CheckOption = Annotated[bool, Option("--check", help="Verify every file and record; restore nothing.")]
MinTokenOption = Annotated[
    int,
    Option(
        "--min-token",
        metavar="N",
        min=0,
        max=MIN_TOKEN_MAX,
        show_default=False,
        help="Issue only versions and fencing tokens above N in linearizable buckets.",
    ),
]
ForceOption = Annotated[bool, Option("--force", help="Overwrite existing data without confirmation.")]


def backup(
    folder: BackupsArgument,
    nodes: NodesOption = DEFAULT_NODES,
    keep: KeepOption = None,
    partial: PartialOption = False,
    full_speed: FullSpeed = False,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Back up the whole cluster while it serves requests.

    The backup contains every write that was acknowledged with its bucket's W before one moment, for which it delays
    writes briefly. It is verified and synced to disk before --keep deletes older ones. An interrupted backup resumes
    next time.

    Example: zdynamo backup /backups --keep 7
    """
    addresses = check_addresses(nodes, timeout_ms)
    given = () if list(nodes) == DEFAULT_NODES else addresses  # The default does not imply that there are three nodes.

    from zdynamo.cli.backup.create import BackupResult, create_backup
    from zdynamo.client.io.loop import LoopClient

    async def run() -> BackupResult:
        async with LoopClient(*addresses, deadline_ms=timeout_ms) as client:
            return await create_backup(
                client,
                folder,
                throttle=not full_speed,
                progress=update,
                keep=keep,
                allow_partial=partial,
                addresses=given,
            )

    with progress_bar("backing up") as update:
        result = run_interruptibly(run())
    manifest = result.manifest
    size = manifest.size_of(manifest.nodes)
    missing = manifest.missing_names
    if manifest.partial:
        note(PARTIAL_WARNING)
    for path in result.kept:
        note(f"kept {path}, because later backups may lack some of its keys: delete it when you no longer need them")
    if as_json:
        names = [member.name for member in manifest.nodes]
        contents = {"nodes": names, "missing": missing, "partial": manifest.partial}
        show_json({"backup": str(result.path), **contents, "bytes": size, "copied": result.copied})
        return
    print(
        f"{result.path}: {counted(len(manifest.nodes), 'node')}, {short_bytes(size)}, "
        f"{short_bytes(result.copied)} copied"
    )
    if missing:
        show_line(f"skipped {', '.join(missing)}" + " (other nodes store the same keys)" * (not manifest.partial))


def restore(
    folder: BackupArgument,
    name: MemberArgument = "",
    data: DataOption = Path("data"),
    label: AsOption = "",
    rejoin: RejoinOption = False,
    check_only: CheckOption = False,
    force: ForceOption = False,
    as_json: JsonOption = False,
    min_token: MinTokenOption = 0,
) -> None:
    """Restore data directories from a backup.

    Restore all nodes on one machine, or each NODE on its own machine. If the addresses have changed, start each node
    with --seed. Unless --rejoin is passed, the restored nodes form a new cluster, which nodes of the original cluster
    cannot join. Pass the same --min-token for every node.

    Example: zdynamo restore /backups --data restored; zdynamo local --data restored
    """
    from zdynamo.cli.backup.manifest import backups_in, read_manifest

    if not check_only:
        refuse_on_windows("restore without --check")
    if rejoin and not name:
        raise WrongUsage("--rejoin restores a single node: pass NODE, or omit --rejoin to restore a new cluster")
    if rejoin and min_token:
        raise WrongUsage("--min-token applies only to a new cluster: omit --min-token or --rejoin")
    if name and not (rejoin or label or check_only):
        raise WrongUsage("restoring one node requires --as LABEL (the same on every node of a new cluster) or --rejoin")
    path, manifest = read_manifest(folder)
    if manifest.partial and path != folder and not check_only:
        complete = next((each for each, other in backups_in(folder) if not other.partial), None)
        hint = f", or {complete} for the newest complete backup" if complete else ""
        raise BackupError(f"the newest backup is partial: pass {path} to restore it{hint}")
    nodes = [manifest.member(name)] if name else manifest.nodes
    document = {"backup": str(path), "made_at": manifest.made_at, "nodes": [node.name for node in nodes]}
    if manifest.partial:
        note(PARTIAL_WARNING)
    if check_only:
        _check(path, manifest, nodes)
        verdict = "readable, but partial" if manifest.partial else "intact"
        summary = f"{path} is {verdict}: {counted(len(nodes), 'node')}, {short_bytes(manifest.size_of(nodes))}"
    else:
        if rejoin:
            note(REJOIN_WARNING)
        targets = [data] if name else _directories(data, nodes)
        cluster = manifest.cluster.id if rejoin else manifest.new_cluster(label)
        _restore(path, manifest, dict(zip(targets, nodes, strict=True)), cluster, min_token, force=force)
        document["folders"] = [str(target) for target in targets]
        summary = "\n".join(f"restored {node.name} to {target}" for node, target in zip(nodes, targets, strict=True))
        summary = f"from the backup of {manifest.made_at[:19].replace('T', ' ')} UTC:\n{summary}"
        missing = manifest.missing_names
        if missing and not name:
            summary += f"\nnot in the backup: {', '.join(missing)}; start an empty node for each with --replace NAME"
    if as_json:
        show_json({**document, "partial": manifest.partial})
    else:
        for line in summary.splitlines():
            show_line(line)


def _check(path: Path, manifest: "Manifest", nodes: "list[MemberRecord]") -> None:
    """Raise BackupError for the first node that cannot be restored."""
    from zdynamo.cli.backup.manifest import check_node

    with progress_bar("checking", manifest.size_of(nodes)) as update:
        for node in nodes:
            check_node(path, manifest, node, scratch=path)
            update(advance=manifest.size_of([node]))


def _directories(parent: Path, nodes: "list[MemberRecord]") -> list[Path]:
    """Return a data directory named after each node, or raise BackupError."""
    from zdynamo.cli.backup.manifest import is_safe_name

    if len({node.name for node in nodes if is_safe_name(node.name)}) < len(nodes):
        raise BackupError("node names are duplicated or are not valid directory names: restore each node by its ID")
    return [parent / node.name for node in nodes]


def _restore(
    path: Path, manifest: "Manifest", nodes: "dict[Path, MemberRecord]", cluster: str, min_token: int, *, force: bool
) -> None:
    """Validate every target directory, then restore the nodes. Raises: BackupError, Refused, WrongUsage."""
    from zdynamo.cli.backup.restore import restore as restore_nodes
    from zdynamo.server.data_directory import protect_data

    for target in nodes:
        _confirm_overwrite(target, force=force)
    with progress_bar("restoring", len(nodes)) as update:
        restore_nodes(path, manifest, nodes, cluster, done=lambda: update(advance=1), min_token=min_token)
    for target in nodes:
        if not protect_data(target):
            note(f"warning: {target} is readable by all users: let its owner run chmod o-rwx on it")


def _confirm_overwrite(target: Path, *, force: bool) -> None:
    """Require confirmation before a node's existing data is overwritten.

    Raises:
        BackupError: The directory is in use.
        Refused: The user declines.
        WrongUsage: Confirmation is required and standard input is not a terminal.
    """
    from zdynamo.server.data_directory import in_use

    if not (target / "store").exists() and not (target / "membership.json").exists():
        return
    if in_use(target):
        raise BackupError(f"{target} is in use by a node: stop it first")
    if not force:
        require_confirmation(
            f"{target} already contains a node's data. Overwrite it?",
            without_terminal=f"{target} already contains a node's data: pass --force to overwrite it",
        )
