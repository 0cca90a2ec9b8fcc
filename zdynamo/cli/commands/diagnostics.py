"""The commands `slowlog` and `settings`."""

import json
from typing import Annotated

import typer

from zdynamo.admin.documents import report_document
from zdynamo.cli.console import format_time, show_json, show_line, show_table
from zdynamo.cli.options import DEFAULT_NODES, JsonOption, NodesOption, TimeoutOption, connect
from zdynamo.cli.traffic import format_name, show_silent
from zdynamo.client.api.diagnostics import DEFAULT_LIMIT
from zdynamo.protocol.client import SLOW_ENTRIES_MAX, SlowEntry

TIMEOUT_MS = 2_000  # For each node. A node that hangs delays the output by this much until it is marked down.
SLOWLOG_COLUMNS = ("BEGAN", "NODE", "MS", "WAITED FOR", "KIND", "OUTCOME", "BUCKET", "KEY")

LimitOption = Annotated[
    int,
    typer.Option(
        "--limit", min=1, max=SLOW_ENTRIES_MAX, metavar="N",
        help="Show this many of each node's slowest and latest requests, and as many stalls with each cause.",
    ),
]  # fmt: skip


def slowlog(
    nodes: NodesOption = DEFAULT_NODES,
    limit: LimitOption = DEFAULT_LIMIT,
    timeout_ms: TimeoutOption = TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Show recent slow requests and stalls, with their causes.

    Each node remembers the requests and stalls that took at least 100 ms. WAITED FOR is the node's disk, a peer, a
    transaction that held a key, or the node itself, which was paused or busy. BUCKET and KEY are shown only if your
    token may read that bucket.

    Example: zdynamo slowlog --limit 50
    """
    with connect(nodes, timeout_ms) as client:
        report = client.slowlog(limit=limit)
    if as_json:
        show_json(report_document(report))
        return
    show_table(SLOWLOG_COLUMNS, map(_cells, report.entries), right=("MS",))
    show_silent(report.silent.items())


def _cells(entry: SlowEntry) -> tuple[str, ...]:
    wait = format_time(entry.at_ms), entry.node, f"{entry.duration_ms:,}", ", ".join(entry.waited_for)
    return *wait, entry.kind, entry.outcome or "-", entry.bucket or "-", format_name(entry.key)


def settings(
    nodes: NodesOption = DEFAULT_NODES, timeout_ms: TimeoutOption = TIMEOUT_MS, as_json: JsonOption = False
) -> None:
    """Show the configuration of every node, and mark the differences.

    The values combine each running node's flags, environment, file and defaults. Settings that differ between nodes
    come last, and are marked with *. Names, addresses and other settings that are specific to a node are not marked.
    A value that could contain a secret is hidden. The token needs read access to all buckets.

    Example: zdynamo settings
    """
    with connect(nodes, timeout_ms) as client:
        report = client.node_settings()
    if as_json:
        show_json(report_document(report))
        return
    responding = max(len(each.nodes) for each in report.entries)
    for each in report.entries:
        holders = f"  ({', '.join(each.nodes)})" if len(each.nodes) < responding else ""
        show_line(f"{'*' if each.differs else ' '} {each.name} = {json.dumps(each.value, ensure_ascii=False)}{holders}")
    show_silent(report.silent.items())
