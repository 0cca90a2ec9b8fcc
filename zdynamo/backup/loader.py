"""Writes the lines of a dump to a cluster, in batches that contain each key at most once."""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator

from msgspec import Struct

from zdynamo.backup.jsonl import Stored, parse_line
from zdynamo.client.api.validation import make_get, make_put
from zdynamo.client.engine.outcomes import answer_of, context_of
from zdynamo.client.io.loop import LoopClient
from zdynamo.errors import ZdynamoError
from zdynamo.protocol.client import Absent, Found, Put

BATCH_LINES = 200
BATCH_BYTES = 16 * 2**20


class Line(Struct):
    """A line of input and its outcome."""

    number: int
    size: int = 0
    stored: Stored | None = None  # None if the line could not be parsed.
    error: str = ""
    is_expired: bool = False


async def load_lines(
    client: LoopClient,
    lines: Iterable[tuple[int, bytes]],
    bucket: str,
    report: Callable[[Line], None],
    *,
    throttle: bool,
) -> None:
    """Write numbered lines and report each, in order. If `throttle`, pause after each batch for as long as it took."""
    batches = _batches(_parse(lines, bucket))
    while batch := await asyncio.to_thread(lambda: next(batches, [])):  # Reading may block.
        started = time.monotonic()
        await _write(client, batch)
        for line in batch:
            report(line)
        if throttle:
            await asyncio.sleep(time.monotonic() - started)


def _parse(lines: Iterable[tuple[int, bytes]], bucket: str) -> Iterator[Line]:
    """Parse each line. Input that cannot be read any further ends with one failed line."""
    number = 0
    try:
        for index, (number, text) in enumerate(lines):
            if index == 0 and (text.strip() in (b"[", b"{") or text.lstrip()[:16].replace(b" ", b"").startswith(b"[{")):
                yield Line(number, error="expected JSON Lines, one object per line: convert an array with jq -c '.[]'")
                return
            try:
                stored = parse_line(text)
            except ValueError as error:
                yield Line(number, error=str(error))
            else:
                stored.bucket = bucket or stored.bucket
                yield Line(number, len(text), stored)
    except ValueError as error:
        yield Line(number + 1, error=f"loading stopped because {error}; check the input, or raise --line-bytes-max")


def _batches(lines: Iterable[Line]) -> Iterator[list[Line]]:
    batch: dict[object, Line] = {}
    size = 0
    for line in lines:
        key = (line.stored.bucket, line.stored.key) if line.stored else line.number
        if key in batch or len(batch) >= BATCH_LINES or size >= BATCH_BYTES:
            yield list(batch.values())
            batch, size = {}, 0
        batch[key] = line
        size += line.size
    yield list(batch.values())


async def _write(client: LoopClient, batch: list[Line]) -> None:
    """Read the context of each key, overwrite the key, and record the outcome in its line."""
    valid = [(line, line.stored) for line in batch if line.stored]
    reads = await client.ask_many([make_get(stored.key, stored.bucket) for _, stored in valid])
    writes: list[tuple[Line, Put]] = []
    for (line, stored), read in zip(valid, reads, strict=True):
        try:
            puts = list(_puts(stored, (read if isinstance(read, Absent) else answer_of(read, Found)).context))
        except ZdynamoError as error:
            line.error = str(error)
        else:
            line.is_expired = not puts
            writes += [(line, put) for put in puts]
    for (line, _), outcome in zip(writes, await client.ask_many([put for _, put in writes]), strict=True):
        try:
            context_of(outcome)
        except ZdynamoError as error:
            line.error = str(error)


def _puts(stored: Stored, context: bytes) -> Iterator[Put]:
    """Yield a put for each unexpired sibling. They share one context, so they become siblings again."""
    for content_type, value, expires_ms in stored.siblings:
        remaining_ms = expires_ms - time.time_ns() // 1_000_000
        if expires_ms <= 0 or remaining_ms > 0:
            ttl_ms = None if expires_ms < 0 else remaining_ms if expires_ms else 0
            yield make_put(stored.key, (content_type, value), stored.bucket, context=context, ttl_ms=ttl_ms)
