"""Creates the buckets and writes the keys of a dump, in batches that contain each key at most once."""

import asyncio
import shlex
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, groupby, islice, repeat
from typing import Literal

from msgspec import Struct
from msgspec.structs import asdict, replace

from zdynamo.cli.backup.comparison import compare
from zdynamo.cli.backup.convergent import replacing_updates
from zdynamo.cli.backup.jsonl import (
    SETTINGS_LINE,
    SOLE_SETTINGS_LINE,
    BucketLine,
    Stored,
    describe_oversized_line,
    parse_line,
)
from zdynamo.client.api.announcements import announce
from zdynamo.client.api.buckets.settings import BucketInfo
from zdynamo.client.api.bulk_sender import BulkSender
from zdynamo.client.api.linearizable import make_compare_and_set
from zdynamo.client.api.validation import make_get, make_put
from zdynamo.client.engine.flow.limits import DEFAULTS
from zdynamo.client.engine.outcomes import Outcome, answer_of, context_of
from zdynamo.client.io.loop import LoopClient
from zdynamo.client.values import Value, decode_value, value_of
from zdynamo.common.parsing.text import check_line_ends
from zdynamo.common.system.interrupts import in_daemon_thread
from zdynamo.errors import Refused, ZdynamoError
from zdynamo.protocol.client import (
    ANY_VERSION,
    Absent,
    ConditionFailed,
    Found,
    Modified,
    Mutate,
    Mutated,
    Put,
    WriteRequest,
)
from zdynamo.protocol.cluster import DATA_TYPES, DataType
from zdynamo.protocol.keyspace import DEFAULT_BUCKET

BATCH_LINES = 200
# A conditional put waits for its key's first owner, which may be distant or slow. To share that wait among more keys, a
# batch may have `LINES_PER_MS` lines for each millisecond that the previous one took.
LINES_PER_MS = 3
BATCH_LINES_MAX = 3_000
BATCH_BYTES = 16 * 2**20
BATCH_BUCKETS = 32  # Buckets that are created concurrently, and therefore share changes of the layout.
CREATION_MS = 60_000
INVALID_LINES_MAX = 20  # Loading stops if the input starts with this many invalid lines.
EXPECTED_FORMAT = (
    'expected JSON Lines in UTF-8, such as {"key": "a", "value": 1}: convert other formats as in docs/guide/loading.md'
)
SEVERAL_BUCKETS = "loading stopped because the file is from dump --all: omit --bucket, which would merge its buckets"
OTHER_BUCKET = (
    "loading stopped because the line is for bucket {!r}, but ZDYNAMO_BUCKET is {!r}: "
    "pass --bucket, or unset the variable"
)
NOT_LINEARIZABLE = (
    "loading stopped because the key is from a linearizable bucket, which this cluster lacks: "
    "run zdynamo bucket create {bucket} --consistency linearizable, or choose a bucket with --bucket"
)
WRONG_TYPE = (
    "loading stopped because the key is a {type}, but {bucket} is not a {type} bucket: "
    "run zdynamo bucket create {name} --conflict {type}, or choose a {type} bucket with --bucket"
)


class Line(Struct):
    """A line of input and its outcome."""

    number: int
    size: int = 0
    stored: Stored | None = None  # Set for a valid line with a key.
    settings: BucketLine | None = None  # Set for a valid line with a bucket's settings.
    is_sole: bool = False  # These settings are from the dump of one bucket.
    error: str = ""
    is_invalid: bool = False  # The line cannot be parsed.
    is_fatal: bool = False  # Loading stops after this line's batch.
    # Unless there is an error. A key that has another value is "replaced" or "kept".
    outcome: Literal["written", "replaced", "unchanged", "kept", "expired"] = "written"
    is_partial: bool = False  # The key had only some of the line's siblings, members or fields.
    is_weakened: bool = False  # A key of a linearizable bucket is loaded into an eventually consistent one.
    bucket: BucketInfo | None = None  # The bucket that `settings` has created or found.
    has_other_settings: bool = False  # That bucket existed, and keeps settings that differ from the line's.

    @property
    def identity(self) -> object:
        """A value that is equal for lines that must be applied one after the other."""
        if self.stored:
            return self.stored.bucket, self.stored.key
        return self.settings.bucket if self.settings else self.number

    def stop(self, error: str) -> None:
        self.error, self.is_fatal = error, True


async def load_lines(
    client: LoopClient,
    lines: Iterable[tuple[int, bytes]],
    bucket: str,
    report: Callable[[Line], None],
    *,
    throttle: bool,
    overwrites: bool = False,
    expected_bucket: str | None = None,
) -> None:
    """Apply numbered lines and report each, in order.

    Args:
        bucket: If not empty, it replaces the bucket of each line.
        throttle: Pause after each write for as long as it took.
        overwrites: Replace the keys that have another value.
        expected_bucket: Unless `bucket` is passed, stop at a line for any other bucket than this.
    """
    buckets = {each.name: each for each in await client.buckets()}
    limits = (await client.topology()).limits or DEFAULTS
    sender = BulkSender(client._now_ms, client._deadline_ms)
    parsed = _stop_at_other_format(_parse(lines, bucket, expected_bucket, limits.value_bytes_max))
    keys_max = BATCH_LINES
    batches = _batches(parsed, lambda: keys_max)
    replaced = Counter[str]()  # By bucket, from the announcement of its start.
    while batch := await in_daemon_thread(lambda: next(batches, [])):  # Reading may block.
        started_at_ms = client._now_ms()
        if is_settings := batch[0].settings is not None:
            create = partial(_create, client, buckets=buckets, is_redirected=bool(bucket))
            await asyncio.gather(*(create(line, line.settings) for line in batch if line.settings))
        else:
            batch = _up_to_wrong_type(batch, buckets, is_redirected=bool(bucket))
            at_risk = [(line, line.stored.bucket) for line in batch if overwrites and line.stored and not line.error]
            for name in sorted({name for _, name in at_risk} - replaced.keys()):
                await client._run(announce("overwrite", name))
            await _write(client, sender, batch, buckets, overwrites=overwrites)
            for line, name in at_risk:
                replaced[name] += line.outcome == "replaced" and not line.error
            keys_max = min(BATCH_LINES_MAX, max(BATCH_LINES, LINES_PER_MS * (client._now_ms() - started_at_ms)))
        for line in batch:
            report(line)
        if any(line.is_fatal for line in batch):
            break
        if throttle and not is_settings:
            await asyncio.sleep((client._now_ms() - started_at_ms) / 1000)
    for name, count in replaced.items():
        await client._run(announce("overwrite", name, count))


def _parse(
    lines: Iterable[tuple[int, bytes]], bucket: str, expected_bucket: str | None, value_bytes_max: int
) -> Iterator[Line]:
    """Parse each line. Input that cannot be read or loaded any further ends with one failed line."""
    number = 0
    try:
        for index, (number, text) in enumerate(lines):
            if index == 0 and text.strip() in (b"[", b"{"):  # A nested object must not be loaded as a key.
                yield Line(number, error=f"the JSON spans several lines; {EXPECTED_FORMAT}")
                return
            try:
                if text.lstrip().startswith(b"{"):  # In another format, such as gzip, a CR is not the cause.
                    check_line_ends(text.rstrip(b"\r"))
                if problem := describe_oversized_line(text, value_bytes_max):
                    yield Line(number, error=problem, is_invalid=True)
                    continue
                parsed = parse_line(text)
            except ValueError as error:
                if SETTINGS_LINE.match(text):
                    yield Line(number, error=f"loading stopped because a bucket's settings are invalid: {error}")
                    return
                yield Line(number, error=str(error), is_invalid=True)
                continue
            if not bucket and expected_bucket not in (None, parsed.bucket):
                yield Line(number, error=OTHER_BUCKET.format(parsed.bucket, expected_bucket))
                return
            parsed.bucket = bucket or parsed.bucket
            if isinstance(parsed, Stored):
                yield Line(number, len(text), parsed)
            elif SOLE_SETTINGS_LINE.match(text):
                yield Line(number, settings=parsed, is_sole=True)
            elif bucket:
                yield Line(number, error=SEVERAL_BUCKETS)
                return
            else:
                yield Line(number, settings=parsed)
    except UnicodeError as error:
        yield Line(number + 1, error=f"loading stopped because {error}")
    except ValueError as error:
        yield Line(number + 1, error=f"loading stopped because {error}; check the input, or raise --line-bytes-max")


def _stop_at_other_format(lines: Iterator[Line]) -> Iterator[Line]:
    """Yield the lines, or only one error if the first `INVALID_LINES_MAX` are invalid."""
    invalid: list[Line] = []
    for line in islice(lines, INVALID_LINES_MAX):
        if not line.is_invalid:
            yield from chain(invalid, [line], lines)
            return
        invalid.append(line)
    if not invalid:
        return
    first = invalid[0]
    if len(invalid) == INVALID_LINES_MAX:
        reason = f"loading stopped because the first {INVALID_LINES_MAX} lines are invalid"
        yield Line(first.number, error=f"{first.error}; {reason}; {EXPECTED_FORMAT}")
    else:
        first.error += f"; {EXPECTED_FORMAT}"
        yield from invalid


def _batches(lines: Iterable[Line], keys_max: Callable[[], int]) -> Iterator[list[Line]]:
    """Group consecutive lines. A batch has either settings or keys, and no bucket or key twice."""
    for is_settings, run in groupby(lines, lambda line: line.settings is not None):
        batch: dict[object, Line] = {}
        size = 0
        for line in run:
            lines_max = BATCH_BUCKETS if is_settings else keys_max()
            if line.identity in batch or len(batch) >= lines_max or size >= BATCH_BYTES:
                yield list(batch.values())
                batch, size = {}, 0
            batch[line.identity] = line
            size += line.size
        yield list(batch.values())


async def _create(
    client: LoopClient, line: Line, given: BucketLine, buckets: dict[str, BucketInfo], *, is_redirected: bool
) -> None:
    """Create a bucket unless it keeps its own settings, add it to `buckets`, and record the outcome in its line."""
    name, settings = given.bucket, asdict(given.settings)
    try:
        if line.is_sole and name in buckets:  # It may have another type, to which the keys are converted.
            line.bucket = buckets[name]
        elif line.is_sole and await _keeps_defaults(client, given, is_redirected=is_redirected):
            line.bucket = BucketInfo(name, source="defaults")
        else:
            line.bucket = await client.create_bucket(name, exist_ok=True, deadline_ms=CREATION_MS, **settings)
            buckets[name] = line.bucket
    except ZdynamoError as error:  # Keys must not be stored under another type, which they would make permanent.
        line.stop(f"loading stopped because bucket {given.bucket!r} was not created: {error}")
    else:
        differing = {field for field, value in settings.items() if getattr(line.bucket, field) != value}
        is_converted = "consistency" in differing or ("conflict" in differing and settings["conflict"] in DATA_TYPES)
        line.has_other_settings = bool(differing) and not is_converted  # The keys report a bucket of the wrong type.


async def _keeps_defaults(client: LoopClient, given: BucketLine, *, is_redirected: bool) -> bool:
    """Return True if a bucket that has no settings must not get those from the dump of one bucket.

    An expiry or `lww` could lose the data of a bucket that is in use. `--bucket` never changes `default`, which all
    programs share, and never sets a data type, which the user may have removed from the keys to convert them.
    """
    if is_redirected and (given.bucket == DEFAULT_BUCKET or given.settings.conflict in DATA_TYPES):
        return True
    return await anext(client.keys(prefix="", bucket=given.bucket), None) is not None


def _up_to_wrong_type(batch: list[Line], buckets: Mapping[str, BucketInfo], *, is_redirected: bool) -> list[Line]:
    """Return the batch, or its lines up to a fatal one whose bucket has another type than that of its source."""
    for count, line in enumerate(batch, 1):
        if (stored := line.stored) is None:
            continue
        kind, quoted = _kind_of(stored.bucket, buckets), shlex.quote(stored.bucket)
        is_weakened = stored.is_linearizable and kind != "linearizable"
        if stored.data_type and kind != stored.data_type:
            name = "NAME" if stored.bucket in (*buckets, DEFAULT_BUCKET) else quoted
            line.stop(WRONG_TYPE.format(type=stored.data_type, bucket=stored.bucket, name=name))
        elif is_weakened and not is_redirected:  # Once the bucket has keys, it can no longer be made linearizable.
            line.stop(NOT_LINEARIZABLE.format(bucket=quoted))
        if line.is_fatal:
            return batch[:count]
        line.is_weakened = is_weakened
    return batch


def _kind_of(name: str, buckets: Mapping[str, BucketInfo]) -> str:
    """Return "linearizable" or a bucket's `conflict` setting, which is empty if the bucket has no settings."""
    info = buckets.get(name)
    return "" if info is None else info.conflict if info.consistency == "eventual" else info.consistency


async def _write(
    client: LoopClient, sender: BulkSender, batch: list[Line], buckets: Mapping[str, BucketInfo], *, overwrites: bool
) -> None:
    """Write each key, and record the outcome in its line.

    Each key is read and compared with its line. A write that another client makes after that read is not in the put's
    context, so it survives as a sibling. Buckets without siblings need a first pass of conditional puts instead, which
    cost the nodes more. Only the keys that this pass has kept are then read.
    """

    async def apply(keys: list[tuple[Line, Stored]], reads: Iterable[Outcome | None]) -> None:
        rounds: defaultdict[int, list[tuple[Line, WriteRequest]]] = defaultdict(list)  # Each has one write per key.
        now_ms = time.time_ns() // 1_000_000
        for (line, stored), read in zip(keys, reads, strict=False):
            try:
                for index, write in enumerate(_plan(line, stored, read, buckets, now_ms, overwrites=overwrites)):
                    rounds[index].append((line, write))
            except ZdynamoError as error:
                line.error = str(error)
        for writes in rounds.values():  # Concurrent updates of one large set would stall its owners.
            remaining = [(line, write) for line, write in writes if not line.error]
            steps = sender.send([write for _, write in remaining], age_ms=time.time_ns() // 1_000_000 - now_ms)
            _record_failures([line for line, _ in remaining], await client._run(steps))

    keys = [(line, line.stored) for line in batch if line.stored and not line.error]
    if not overwrites:
        await apply(keys, repeat(None))
        keys = [(line, stored) for line, stored in keys if line.outcome == "kept"]
    if keys:
        await apply(keys, await client._run(sender.send([make_get(stored.key, stored.bucket) for _, stored in keys])))


def _plan(
    line: Line,
    stored: Stored,
    read: Outcome | None,
    buckets: Mapping[str, BucketInfo],
    now_ms: int,
    *,
    overwrites: bool,
) -> Sequence[WriteRequest]:
    """Return the writes of a line, and set its outcome. Without a `read`, they are conditional or postponed.

    Raises:
        ZdynamoError: The read has failed, or the bucket cannot store the value.
    """
    kind = _kind_of(stored.bucket, buckets)
    if kind == "lww":  # Each sibling would replace the one before it.
        stored = replace(stored, siblings=stored.unexpired(now_ms)[-1:])
    if read is None and kind not in ("lww", "linearizable"):
        line.outcome = "kept"
        return ()
    found = read if read is None or isinstance(read, Absent) else answer_of(read, Found)
    if kind == "linearizable":
        writes: Sequence[WriteRequest] = list(_single_put(stored, now_ms, if_absent=not (found and overwrites)))
    elif found and kind in DATA_TYPES:
        writes = _updates(stored, kind, value_of(found), now_ms, buckets[stored.bucket].expiry_ms)
    else:
        writes = list(_puts(stored, found.context if found else None, now_ms))
    line.outcome = "written" if stored.unexpired(now_ms) else "expired"
    if isinstance(found, Found) and line.outcome == "written":
        comparison = compare(stored, found, now_ms)
        line.is_partial = comparison == "partial"
        if comparison != "equal":
            line.outcome = "replaced" if overwrites else "kept"
        elif not overwrites:
            line.outcome = "unchanged"
    return () if line.outcome in ("kept", "unchanged") else writes


def _record_failures(lines: list[Line], outcomes: list[Outcome]) -> None:
    for line, outcome in zip(lines, outcomes, strict=True):
        try:
            if isinstance(outcome, ConditionFailed):
                line.outcome = "kept"
            elif not isinstance(outcome, Mutated | Modified):
                context_of(outcome)
        except ZdynamoError as error:
            line.error = str(error)


def _single_put(stored: Stored, now_ms: int, *, if_absent: bool) -> Iterator[Put | Mutate]:
    """Yield the put for a linearizable bucket, unless the value has expired. Raise Refused if there are siblings.

    Only a `Put` can travel in a chunk. Only a `Mutate` has an exact expiry time, which may exceed the longest TTL.
    """
    for kind, value, at_ms in _at_most_one(stored, "linearizable", now_ms):
        if at_ms > 0:
            put = make_compare_and_set(stored.key, (kind, value), stored.bucket, version=0, expires_ms=at_ms)
            yield put if if_absent else replace(put, version=ANY_VERSION)
        else:
            yield make_put(stored.key, (kind, value), stored.bucket, ttl_ms=None if at_ms else 0, if_absent=if_absent)


def _updates(
    stored: Stored, data_type: DataType, current: Value, now_ms: int, bucket_ttl_ms: int
) -> Sequence[WriteRequest]:
    """Return the updates for a counter, set or map, if any are needed. Raises: Refused, Malformed."""
    for kind, value, expires_ms in _at_most_one(stored, data_type, now_ms):
        expiries_ms = stored.element_expires_ms or [expires_ms]
        ttls_ms = [_ttl_ms(at_ms, now_ms) if at_ms >= 0 else bucket_ttl_ms for at_ms in expiries_ms]
        return replacing_updates(stored, data_type, decode_value(kind, value), ttls_ms, current, now_ms)
    return []


def _puts(stored: Stored, context: bytes | None, now_ms: int) -> Iterator[Put]:
    """Yield a put for each unexpired sibling. They share one context, so they become siblings again.

    Without a context, the key must be absent.
    """
    for content_type, value, expires_ms in stored.unexpired(now_ms):
        ttl_ms = _ttl_ms(expires_ms, now_ms) if expires_ms >= 0 else None
        yield make_put(
            stored.key, (content_type, value), stored.bucket, context=context, ttl_ms=ttl_ms, if_absent=context is None
        )


def _ttl_ms(expires_ms: int, now_ms: int) -> int:
    """Return 0 for no expiry, and a negative TTL if the time has come."""
    return (expires_ms - now_ms or -1) if expires_ms else 0


def _at_most_one(stored: Stored, bucket_kind: str, now_ms: int) -> list[tuple[str, bytes, int]]:
    """Return the unexpired siblings for a bucket that stores one value. Raises: Refused if there are several."""
    siblings = stored.unexpired(now_ms)
    if len(siblings) > 1:
        raise Refused(
            f"the key has {len(siblings)} siblings, but a {bucket_kind} bucket stores one value: keep only one"
        )
    return siblings
