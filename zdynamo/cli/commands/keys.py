"""The verb `keys`: list the keys of a bucket, as a stream."""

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
    connect,
)
from zdynamo.console import counted, note
from zdynamo.keyspace import DEFAULT_BUCKET


def keys(
    nodes: NodesOption = DEFAULT_NODES,
    bucket: Annotated[str, typer.Option("--bucket", metavar="NAME", help="The bucket to list.")] = DEFAULT_BUCKET,
    prefix: Annotated[str, typer.Option("--prefix", metavar="P", help="Only keys that begin with this.")] = "",
    after: Annotated[
        str, typer.Option("--after", metavar="CURSOR", help="Go on where an earlier listing of the same has stopped.")
    ] = "",
    limit: Annotated[
        int | None, typer.Option("--limit", min=1, metavar="N", help="Stop after so many keys, and say how to go on.")
    ] = None,
    r: R = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """List the keys that have a value.

    One on a line, partition by partition, in order within each. Keys may have newlines: these are shown as with --json.
    With it each line is an object with one key, and the last one holds the cursor: null if all have been listed, else
    what --after takes.

    Example: zdynamo keys --prefix session/ --limit 100
    """
    from zdynamo.errors import ZdynamoError

    out, is_terminal = sys.stdout.buffer, sys.stdout.isatty()
    told = 0
    with connect(nodes, timeout_ms) as client:
        listing = client.keys(os.fsencode(prefix), bucket=bucket, after=after or None, r=r)
        try:
            for key in islice(listing, limit):
                out.write(json_line(key) if as_json else text_line(key, is_terminal=is_terminal))
                told += 1
        except ZdynamoError:
            if told:
                _stopped(listing.cursor, told, as_json)
            raise
        _stopped(listing.cursor if told == limit else None, told, as_json)


def _stopped(cursor: str | None, told: int, as_json: bool) -> None:
    """Say how to go on, if there may be more."""
    if as_json:
        sys.stdout.buffer.write(json.dumps({"cursor": cursor}).encode() + b"\n")
    sys.stdout.buffer.flush()
    if cursor is not None and not as_json:
        note(f"{counted(told, 'key')} so far; go on with --after {cursor}")
