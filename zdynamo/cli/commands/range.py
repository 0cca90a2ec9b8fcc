"""The command `range`, which prints the keys and values of one group in order."""

import os
import sys
from typing import Annotated

import typer

from zdynamo.cli.commands.kv import Exact, R
from zdynamo.cli.console import FAILED
from zdynamo.cli.options import DEFAULT_NODES, DEFAULT_TIMEOUT_MS, BucketOption, NodesOption, TimeoutOption, connect
from zdynamo.protocol.keyspace import DEFAULT_BUCKET


def range(
    prefix: Annotated[str, typer.Argument(metavar="PREFIX", help="A group with its slash, or a longer prefix.")],
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    start: Annotated[str, typer.Option("--start", metavar="KEY", help="The lowest key to include.")] = "",
    end: Annotated[str, typer.Option("--end", metavar="KEY", help="Include only lower keys.")] = "",
    after: Annotated[str, typer.Option("--after", metavar="KEY", help="Continue after this key.")] = "",
    reverse: Annotated[bool, typer.Option("--reverse", help="Begin with the highest key.")] = False,
    limit: Annotated[int | None, typer.Option("--limit", min=1, metavar="N", help="Stop after N keys.")] = None,
    r: R = 0,
    exact: Exact = False,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: Annotated[bool, typer.Option("--json", help="Has no effect: the output is always JSON Lines.")] = False,
) -> None:
    """Print the keys and values of one group in order.

    Prints one JSON object per key, like get -. --start and --end are whole keys, and select the same keys with or
    without --reverse. To continue after --limit or a failure, pass the last key as --after.

    Example: zdynamo range user:7/ --bucket orders --reverse --limit 20
    """
    from zdynamo.cli.commands.many_keys import print_result
    from zdynamo.client.api.listing import PAGE_KEYS

    cursor = os.fsencode(after) or None
    remaining = limit or sys.maxsize
    has_failed = False
    with connect(nodes, timeout_ms) as client:
        while remaining:
            page = client.range(
                os.fsencode(prefix),
                limit=min(remaining, PAGE_KEYS),
                start=os.fsencode(start) or None,
                end=os.fsencode(end) or None,
                after=cursor,
                reverse=reverse,
                bucket=bucket,
                r=r,
            )
            for key, found in page.items():
                has_failed |= "error" in print_result(key, found, exact=exact)
            cursor = page.cursor
            remaining = remaining - len(page) if cursor else 0
    if has_failed:
        raise typer.Exit(FAILED)
