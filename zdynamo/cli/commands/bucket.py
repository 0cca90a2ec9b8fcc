"""The commands `bucket create`, `bucket set` and `bucket list`, and the command group."""

from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, get_args

import typer
from typer.core import TyperGroup

from zdynamo.admin.buckets import bucket_document, name_warning
from zdynamo.cli.commands.bucket_drop import drop
from zdynamo.cli.commands.recover import recover
from zdynamo.cli.console import (
    WrongUsage,
    note,
    short_bytes,
    short_count,
    short_duration,
    show_json,
    show_line,
    show_table,
)
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
    parse_option,
    parse_ttl_ms,
)
from zdynamo.cli.outcomes import exit_if_unknown
from zdynamo.common.parsing.values import parse_choice, parse_conflict
from zdynamo.protocol.cluster import DATA_TYPES, Consistency

if TYPE_CHECKING:
    from zdynamo.client import BucketInfo

COLUMNS = ("NAME", "CONSISTENCY", "STATE", "SOURCE", "R", "W", "PR", "PW", "SLOPPY", "EXPIRY", "CONFLICT", "GROUPED")
USAGE_COLUMNS = ("KEYS", "SIZE")
CHANGE_PENDING = "the change may still take effect, and the command is safe to repeat"
SUGGESTIONS = dict.fromkeys(("delete", "del", "remove", "rm"), "drop") | {
    "ls": "list",
    "add": "create",
    "update": "set",
}

Name = Annotated[str, typer.Argument(metavar="NAME", show_default=False, help="The name of the bucket.")]
R = Annotated[int | None, typer.Option("-r", min=0, metavar="N", help="The read quorum, or 0 for the cluster's.")]
W = Annotated[int | None, typer.Option("-w", min=0, metavar="N", help="The write quorum, or 0 for the cluster's.")]
PR = Annotated[
    int | None,
    typer.Option("--pr", min=0, metavar="N", help="If sloppy, responses required from owners; excludes fallbacks."),
]
PW = Annotated[
    int | None, typer.Option("--pw", min=0, metavar="N", help="If sloppy, acknowledgements required from owners.")
]
Sloppy = Annotated[
    bool | None,
    typer.Option(
        "--sloppy/--no-sloppy",
        show_default=False,
        help="Count fallbacks towards R and W. More calls succeed during failures, but reads can be stale.",
    ),
]
Expiry = Annotated[
    str | None, typer.Option("--expiry", metavar="DURATION", help="The default TTL, such as 30m, or 0 for no expiry.")
]
Conflict = Annotated[
    str | None,
    typer.Option(
        "--conflict",
        metavar="MODE",
        help="siblings, lww, merge:MODULE:FUNCTION, counter, set or map.",
        autocompletion=lambda: ["siblings", "lww", "merge:", *DATA_TYPES],
    ),
]


class BucketCommands(TyperGroup):
    """A command group that names the command for a common synonym."""

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        if cmd_name in SUGGESTIONS:
            raise WrongUsage(f"unknown command bucket {cmd_name}: use bucket {SUGGESTIONS[cmd_name]}")
        return super().get_command(ctx, cmd_name)


bucket = typer.Typer(
    name="bucket",
    cls=BucketCommands,
    help="Create, change, list, drop or recover buckets.\n\n"
    "Example: zdynamo bucket create locks --consistency linearizable",
    add_completion=False,
    rich_markup_mode=None,
)


@bucket.command()
def create(
    name: Name,
    consistency: Annotated[
        str,
        typer.Option(
            "--consistency",
            metavar="MODEL",
            help="eventual or linearizable. It cannot be changed later.",
            autocompletion=lambda: list(get_args(Consistency)),
        ),
    ] = "eventual",
    r: R = None,
    w: W = None,
    pr: PR = None,
    pw: PW = None,
    sloppy: Sloppy = None,
    expiry: Expiry = None,
    conflict: Conflict = None,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
    if_not_exists: Annotated[
        bool, typer.Option("--if-not-exists", help="Accept an existing bucket of the same consistency and data type.")
    ] = False,
    grouped: Annotated[
        bool, typer.Option("--grouped", help="Store keys together if they are equal up to their first slash.")
    ] = False,
) -> None:
    """Create a bucket on all nodes.

    A linearizable bucket supports compare-and-set, transactions and locks. Its only setting is --expiry. With
    --conflict counter, set or map, a bucket stores that type. A bucket of any type can be --grouped, which zdynamo
    range requires. These three choices cannot be changed later. Each requires that all members are up and that no key
    is stored under the bucket's name.

    The command is safe to repeat: it succeeds if the bucket exists with the same settings. With --if-not-exists, an
    existing bucket keeps its settings even if they differ, and the token needs no write access.

    Example: zdynamo bucket create locks --consistency linearizable

    Example: zdynamo bucket create sessions --expiry 1h --consistency linearizable

    Example: zdynamo bucket create carts --conflict set

    Example: zdynamo bucket create baskets --conflict set --sloppy

    Example: zdynamo bucket create orders --grouped --conflict lww
    """
    model: Any = parse_option(partial(parse_choice, choices=get_args(Consistency)), consistency, "--consistency")
    settings = _given_settings(expiry, conflict, r=r, w=w, pr=pr, pw=pw, sloppy=sloppy)
    with connect(nodes, timeout_ms) as client, exit_if_unknown(CHANGE_PENDING):
        info = client.create_bucket(name, consistency=model, grouped=grouped, exist_ok=if_not_exists, **settings)
    if warning := name_warning(name):
        note(f"warning: {warning}")
    if as_json:
        show_json({**bucket_document(info), "created": info.created})
    elif info.created:
        show_line(f"Created bucket {_shown_name(name)}.")
    else:
        show_line(f"Bucket {_shown_name(name)} already exists{'' if if_not_exists else ' with these settings'}.")


@bucket.command("set")
def change(
    name: Name,
    r: R = None,
    w: W = None,
    pr: PR = None,
    pw: PW = None,
    sloppy: Sloppy = None,
    expiry: Expiry = None,
    conflict: Conflict = None,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Change settings of a bucket on all nodes, without a restart.

    Omitted settings keep their values, and a data type cannot change. Afterwards, nodes ignore the bucket's section in
    their configuration files.

    Example: zdynamo bucket set sessions --expiry 1h
    """
    settings = _given_settings(expiry, conflict, r=r, w=w, pr=pr, pw=pw, sloppy=sloppy)
    if not settings:
        raise typer.BadParameter(
            "pass at least one of these", param_hint="-r, -w, --pr, --pw, --sloppy, --expiry, --conflict"
        )
    with connect(nodes, timeout_ms) as client, exit_if_unknown(CHANGE_PENDING):
        info = client.set_bucket(name, **settings)
    if as_json:
        show_json(bucket_document(info))
    else:
        show_table(COLUMNS, [_row(info)])


@bucket.command("list")
def list_buckets(
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
    lists_all: Annotated[
        bool, typer.Option("--all", help="Also list buckets without settings, and estimate keys and sizes.")
    ] = False,
    r: Annotated[
        int, typer.Option("-r", min=0, metavar="N", help="With --all, the owners of each partition that must respond.")
    ] = 0,
) -> None:
    """List the buckets that have settings, or with --all every bucket that the token may read.

    SOURCE is "cluster" if all nodes share the settings, "file" if they come from the configuration file of the node
    that responded, and "defaults" if the bucket has none. A dash under R, W or SLOPPY selects the nodes' [quorum]
    setting. SIZE is that of one replica, before compression.

    Example: zdynamo bucket list --all
    """
    with connect(nodes, timeout_ms) as client:
        buckets = client.all_buckets(r=r) if lists_all else client.buckets()
    if as_json:
        show_json(list(map(bucket_document, buckets)))
    else:
        show_table(COLUMNS + USAGE_COLUMNS * lists_all, map(_row, buckets), right=USAGE_COLUMNS)
        for info in buckets:
            if info.obstacle:
                note(f"bucket {info.name!r} refuses requests: {info.obstacle}")


bucket.command()(drop)
bucket.command()(recover)


def _given_settings(expiry: str | None, conflict: str | None, **quorums: int | None) -> dict[str, Any]:
    """Return the settings that the command line specifies. Raises: typer.BadParameter."""
    expiry_ms = parse_ttl_ms(expiry, "--expiry")
    conflict = conflict and parse_conflict(conflict)
    settings = {**quorums, "expiry_ms": expiry_ms, "conflict": conflict}
    return {name: value for name, value in settings.items() if value is not None}


def _row(info: "BucketInfo") -> tuple[object, ...]:
    quorums = (count or "-" for count in (info.r, info.w, info.pr, info.pw))
    sloppy = {None: "-", True: "yes", False: "no"}[info.sloppy]
    expiry = f"{info.expiry_ms} ms" if info.expiry_ms % 1000 else short_duration(info.expiry_ms)
    conflict = "-" if info.consistency == "linearizable" else info.conflict
    usage = () if info.keys is None else (short_count(info.keys), short_bytes(info.size_bytes or 0))
    settings = *quorums, sloppy, expiry if info.expiry_ms else "-", conflict, "yes" if info.grouped else "-"
    return _shown_name(info.name), info.consistency, info.state, info.source, *settings, *usage


def _shown_name(name: str) -> str:
    return repr(name) if name_warning(name) else name
