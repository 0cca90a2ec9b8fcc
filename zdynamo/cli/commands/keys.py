"""The command `keys`, which streams the keys of a bucket."""

import json
import os
import sys
from itertools import islice
from typing import Annotated

import typer

from zdynamo.backup.jsonl import json_line, text_line
from zdynamo.cli.commands.kv import R
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    bucket_option,
    connect,
)
from zdynamo.console import counted, note
from zdynamo.keyspace import DEFAULT_BUCKET


def keys(
    nodes: NodesOption = DEFAULT_NODES,
    bucket: Annotated[str, bucket_option("The bucket to list.")] = DEFAULT_BUCKET,
    prefix: Annotated[str, typer.Option("--prefix", metavar="P", help="List only keys with this prefix.")] = "",
    after: Annotated[
        str, typer.Option("--after", metavar="CURSOR", help="Resume a listing of the same bucket and prefix.")
    ] = "",
    limit: Annotated[
        int | None,
        typer.Option("--limit", min=1, metavar="N", help="Stop after N keys and print a cursor for --after."),
    ] = None,
    r: R = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """List the keys that have a value.

    Prints one key per line, sorted within each partition. Keys that have newlines are printed in the --json format.

    With --json, each key is a JSON object on its own line. The last line contains the cursor for --after, which is null
    if the listing is complete.

    Example: zdynamo keys --prefix session/ --limit 100
    """
    from zdynamo.errors import ZdynamoError

    out, is_terminal = sys.stdout.buffer, sys.stdout.isatty()
    count = 0
    with connect(nodes, timeout_ms) as client:
        listing = client.keys(os.fsencode(prefix), bucket=bucket, after=after or None, r=r)
        try:
            for key in islice(listing, limit):
                out.write(json_line(key) if as_json else text_line(key, is_terminal=is_terminal))
                count += 1
        except ZdynamoError:
            if count:
                _print_cursor(listing.cursor, count, as_json)
            raise
        _print_cursor(listing.cursor if count == limit else None, count, as_json)


def _print_cursor(cursor: str | None, count: int, as_json: bool) -> None:
    """Print the cursor to resume from. `cursor` is None if the listing is complete."""
    if as_json:
        sys.stdout.buffer.write(json.dumps({"cursor": cursor}).encode() + b"\n")
    sys.stdout.buffer.flush()
    if cursor is not None and not as_json:
        note(f"{counted(count, 'key')} so far; resume with --after {cursor}")
