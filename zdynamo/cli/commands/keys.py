"""The command `keys`, which streams the keys of a bucket."""

import json
import os
import re
import sys
from itertools import islice
from typing import TYPE_CHECKING, Annotated

import typer

from zdynamo.cli.backup.jsonl import json_line, text_line
from zdynamo.cli.commands.kv import R
from zdynamo.cli.console import NOT_FOUND, note
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
)
from zdynamo.common.plurals import counted
from zdynamo.protocol.keyspace import DEFAULT_BUCKET, hash_of

if TYPE_CHECKING:
    from zdynamo.client import Client

HASH = re.compile(r"[0-9a-fA-F]{16}")


def keys(
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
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
    key_hash: Annotated[
        str | None,
        typer.Option("--hash", metavar="HASH", help="Print only the key with this hash from a log or trace."),
    ] = None,
) -> None:
    """List the keys that have a value.

    Prints one key per line, sorted within each partition. Keys that have newlines are printed in the --json format.

    With --json, the last line contains the cursor for --after, which is null if the listing is complete.

    Example: zdynamo keys --prefix forecast/ --limit 100

    Example: zdynamo keys --bucket carts --hash 9f3c1a7be0d45528
    """
    from zdynamo.errors import ZdynamoError

    if key_hash is not None:
        if not HASH.fullmatch(key_hash):
            raise typer.BadParameter(
                f"{key_hash!r:.80} is not a key's hash: use 16 hexadecimal digits", param_hint="--hash"
            )
        if prefix or after or limit:
            raise typer.BadParameter("selects one key: omit --prefix, --after and --limit", param_hint="--hash")
        with connect(nodes, timeout_ms) as client:
            _print_key_with_hash(client, bucket, int(key_hash, 16), r, timeout_ms, as_json=as_json)
        return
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
    if bucket == DEFAULT_BUCKET and not (count or after or as_json):
        note(f"found no keys in bucket {bucket}: to list another, pass --bucket, or see zdynamo bucket list --all")


def _print_key_with_hash(
    client: "Client", bucket: str, key_hash: int, r: int, timeout_ms: int, *, as_json: bool
) -> None:
    from zdynamo.client.api.listing import PartitionListing
    from zdynamo.client.blocking import Keys

    partition = PartitionListing(bucket, key_hash, r, timeout_ms)
    listing = Keys(client, partition, partition.next_key)
    key = next((key for key in listing if hash_of(bucket.encode(), key) == key_hash), None)
    if key is not None:
        sys.stdout.buffer.write(json_line(key) if as_json else text_line(key, is_terminal=sys.stdout.isatty()))
    _print_cursor(cursor=None, count=0, as_json=as_json)
    if key is None:
        note(f"no key in bucket {bucket} has the hash {key_hash:016x}: pass the logged bucket as --bucket")
        raise typer.Exit(NOT_FOUND)


def _print_cursor(cursor: str | None, count: int, as_json: bool) -> None:
    """Print the cursor to resume from. `cursor` is None if the listing is complete."""
    if as_json:
        sys.stdout.buffer.write(json.dumps({"cursor": cursor}).encode() + b"\n")
    sys.stdout.buffer.flush()
    if cursor is not None and not as_json:
        note(f"{counted(count, 'key')} so far; resume with --after {cursor}")
