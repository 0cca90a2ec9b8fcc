"""The command `dump`: prints the keys of a bucket as JSON Lines."""

import os
import sys
import time
from typing import TYPE_CHECKING, Annotated

from typer import Option

from zdynamo.cli.commands.kv import R
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    FullSpeed,
    NodesOption,
    TimeoutOption,
    check_addresses,
)
from zdynamo.console import counted, note, progress_bar
from zdynamo.keyspace import DEFAULT_BUCKET

if TYPE_CHECKING:
    from zdynamo.client.io.loop import LoopClient

BATCH_KEYS = 200
FIRST_BATCH_KEYS = 8
BATCH_BYTES = 16 * 2**20  # The size of the previous batch's values determines the number of keys in the next.


def dump(
    nodes: NodesOption = DEFAULT_NODES,
    bucket: Annotated[str, Option("--bucket", metavar="NAME", help="The bucket to export.")] = DEFAULT_BUCKET,
    prefix: Annotated[str, Option("--prefix", metavar="P", help="Export only keys with this prefix.")] = "",
    after: Annotated[
        str, Option("--after", metavar="CURSOR", help="Resume an earlier dump of the same bucket and prefix.")
    ] = "",
    r: R = 0,
    full_speed: FullSpeed = False,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
) -> None:
    """Export a bucket as JSON Lines.

    Prints each key with its siblings, types and expiry times, in the format that `zdynamo load` reads. Keys are read at
    different times, so a dump is not a point-in-time snapshot. With -r 1, a single surviving node can be dumped.

    Example: zdynamo dump --bucket carts > carts.json
    """
    addresses = check_addresses(nodes, timeout_ms)
    import asyncio

    from zdynamo.client.io.loop import LoopClient

    async def write() -> int:
        async with LoopClient(*addresses, deadline_ms=timeout_ms) as client:
            return await write_keys(client, bucket, os.fsencode(prefix), after, throttle=not full_speed, r=r)

    note(f"{counted(asyncio.run(write()), 'key')} dumped from bucket {bucket}")


async def write_keys(
    client: "LoopClient", bucket: str, prefix: bytes, after: str, *, throttle: bool, r: int = 0
) -> int:
    """Print keys and values as JSON Lines and return the count. On RequestError, print a resume cursor and re-raise."""
    import asyncio

    from zdynamo.backup.jsonl import escape_for_terminal, format_line
    from zdynamo.client.api.validation import make_get
    from zdynamo.client.engine.outcomes import answer_of
    from zdynamo.errors import RequestError
    from zdynamo.protocol.client import Absent, Found

    keys = client.keys(prefix=prefix, bucket=bucket, after=after or None, r=r)
    written, cursor, batch_keys, started = 0, after, FIRST_BATCH_KEYS, time.monotonic()
    is_terminal = sys.stdout.isatty()
    try:
        with progress_bar("dumping", unit="keys", is_shown=not is_terminal) as update:
            while batch := [key for _ in range(batch_keys) if (key := await anext(keys, None))]:
                largest = 1
                outcomes = await client.ask_many([make_get(key, bucket, r=r) for key in batch])
                for key, outcome in zip(batch, outcomes, strict=True):
                    if not isinstance(outcome, Absent):  # Otherwise the key was deleted after it was listed.
                        line = format_line(bucket, key, answer_of(outcome, Found))
                        sys.stdout.buffer.write(escape_for_terminal(line) if is_terminal else line)
                        largest, written = max(largest, len(line)), written + 1
                sys.stdout.buffer.flush()
                cursor, batch_keys = keys.cursor, min(BATCH_KEYS, BATCH_BYTES // largest + 1)
                update(completed=written, total=keys._listing.estimated_count)
                await asyncio.sleep(time.monotonic() - started if throttle else 0)
                started = time.monotonic()
    except RequestError:
        if written:
            note(f"{counted(written, 'key')} so far; resume with --after {cursor}")
        raise
    return written
