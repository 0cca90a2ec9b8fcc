"""Writes the lines of a dump to a cluster, in batches that contain each key at most once."""

import asyncio
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.backup.convergent import replacing_update
from zdynamo.backup.jsonl import Stored, parse_line
from zdynamo.client.api.buckets import buckets_of
from zdynamo.client.api.linearizable import make_compare_and_set
from zdynamo.client.api.validation import make_get, make_put
from zdynamo.client.engine.outcomes import answer_of, context_of
from zdynamo.client.io.loop import LoopClient
from zdynamo.client.values import Value, decode_value, value_of
from zdynamo.errors import Refused, ZdynamoError
from zdynamo.keyspace import DEFAULT_BUCKET
from zdynamo.protocol.client import ANY_VERSION, Absent, Found, Modified, Modify, Mutate, Mutated, Put
from zdynamo.protocol.cluster import DATA_TYPES, DataType

BATCH_LINES = 200
BATCH_BYTES = 16 * 2**20
NOT_LINEARIZABLE = (
    "loading stopped because the key is from a linearizable bucket, which this cluster lacks: "
    "run zdynamo bucket create {bucket} --consistency linearizable, or choose a bucket with --bucket"
)
WRONG_TYPE = (
    "loading stopped because the key is a {type}, but {bucket} is not a {type} bucket: "
    "run zdynamo bucket create {name} --conflict {type}, or choose a {type} bucket with --bucket"
)

Write = Put | Mutate | Modify


class Line(Struct):
    """A line of input and its outcome."""

    number: int
    size: int = 0
    stored: Stored | None = None  # None if the line could not be parsed.
    error: str = ""
    is_expired: bool = False
    is_weakened: bool = False  # A key of a linearizable bucket is loaded into an eventually consistent one.


async def load_lines(
    client: LoopClient,
    lines: Iterable[tuple[int, bytes]],
    bucket: str,
    report: Callable[[Line], None],
    *,
    throttle: bool,
) -> None:
    """Write numbered lines and report each, in order. If `throttle`, pause after each batch for as long as it took."""
    topology = await client.topology()
    linearizable = {each.settings.name for each in topology.layout.buckets if each.consistency == "linearizable"}
    conflicts = {each.name: each.conflict for each in buckets_of(topology)}
    batches = _batches(_parse(lines, bucket, linearizable, conflicts))
    while batch := await asyncio.to_thread(lambda: next(batches, [])):  # Reading may block.
        started = time.monotonic()
        await _write(client, batch, linearizable, conflicts)
        for line in batch:
            report(line)
        if throttle:
            await asyncio.sleep(time.monotonic() - started)


def _parse(
    lines: Iterable[tuple[int, bytes]], bucket: str, linearizable: Set[str], conflicts: Mapping[str, str]
) -> Iterator[Line]:
    """Parse each line. Input that cannot be read or loaded any further ends with one failed line."""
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
                if stored.data_type and conflicts.get(stored.bucket) != stored.data_type:
                    name = "NAME" if stored.bucket in (*conflicts, DEFAULT_BUCKET) else shlex.quote(stored.bucket)
                    yield Line(number, error=WRONG_TYPE.format(type=stored.data_type, bucket=stored.bucket, name=name))
                    return
                is_weakened = stored.is_linearizable and stored.bucket not in linearizable
                if is_weakened and not bucket:  # Once the bucket has keys, it can no longer be made linearizable.
                    yield Line(number, error=NOT_LINEARIZABLE.format(bucket=shlex.quote(stored.bucket)))
                    return
                yield Line(number, len(text), stored, is_weakened=is_weakened)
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


async def _write(client: LoopClient, batch: list[Line], linearizable: Set[str], conflicts: Mapping[str, str]) -> None:
    """Overwrite each key, and record the outcome in its line.

    An overwrite needs the context of a read, except in a linearizable bucket, where a context would be a condition.
    """
    valid = [(line, line.stored) for line in batch if line.stored]
    to_read = [stored for _, stored in valid if stored.bucket not in linearizable]
    reads = iter(await client.ask_many([make_get(stored.key, stored.bucket) for stored in to_read]))
    writes: list[tuple[Line, Write]] = []
    puts: Sequence[Write]
    now_ms = time.time_ns() // 1_000_000
    for line, stored in valid:
        try:
            if stored.bucket in linearizable:
                puts = _single_put(stored, now_ms)
            elif (conflict := conflicts.get(stored.bucket)) in DATA_TYPES:
                puts = _updates(stored, conflict, value_of(next(reads)), now_ms)
            else:
                read = next(reads)
                puts = list(
                    _puts(stored, (read if isinstance(read, Absent) else answer_of(read, Found)).context, now_ms)
                )
        except ZdynamoError as error:
            line.error = str(error)
        else:
            line.is_expired = not _unexpired(stored, now_ms)
            writes += [(line, put) for put in puts]
    for (line, _), outcome in zip(writes, await client.ask_many([put for _, put in writes]), strict=True):
        try:
            if not isinstance(outcome, Mutated | Modified):
                context_of(outcome)
        except ZdynamoError as error:
            line.error = str(error)


def _single_put(stored: Stored, now_ms: int) -> list[Mutate]:
    """Return the put for a linearizable bucket, unless the value has expired. Raise Refused if there are siblings.

    The put carries the exact expiry time, which may be further away than the longest TTL.
    """
    puts = [
        make_compare_and_set(stored.key, (kind, value), stored.bucket, version=0, expires_ms=None if at < 0 else at)
        for kind, value, at in _at_most_one(stored, "linearizable", now_ms)
    ]
    return [replace(put, version=ANY_VERSION) for put in puts]


def _updates(stored: Stored, data_type: DataType, current: Value, now_ms: int) -> list[Modify]:
    """Return the update for a counter, set or map, if one is needed. Raises: Refused, Malformed."""
    updates = [
        replacing_update(stored.key, stored.bucket, data_type, decode_value(kind, value), current, _ttl_ms(at, now_ms))
        for kind, value, at in _at_most_one(stored, data_type, now_ms)
    ]
    return [update for update in updates if update]


def _puts(stored: Stored, context: bytes, now_ms: int) -> Iterator[Put]:
    """Yield a put for each unexpired sibling. They share one context, so they become siblings again."""
    for content_type, value, expires_ms in _unexpired(stored, now_ms):
        ttl_ms = _ttl_ms(expires_ms, now_ms)
        yield make_put(stored.key, (content_type, value), stored.bucket, context=context, ttl_ms=ttl_ms)


def _ttl_ms(expires_ms: int, now_ms: int) -> int | None:
    return None if expires_ms < 0 else expires_ms - now_ms if expires_ms else 0


def _at_most_one(stored: Stored, bucket_kind: str, now_ms: int) -> list[tuple[str, bytes, int]]:
    """Return the unexpired siblings for a bucket that stores one value. Raises: Refused if there are several."""
    siblings = _unexpired(stored, now_ms)
    if len(siblings) > 1:
        raise Refused(
            f"the key has {len(siblings)} siblings, but a {bucket_kind} bucket stores one value: keep only one"
        )
    return siblings


def _unexpired(stored: Stored, now_ms: int) -> list[tuple[str, bytes, int]]:
    return [sibling for sibling in stored.siblings if not 0 < sibling[2] <= now_ms]
