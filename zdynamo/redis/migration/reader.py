"""Reads keys of the source as the gateway's entries. Sizes are checked first, so that no huge value is ever read."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any, NamedTuple

from zdynamo.redis.commands import Entry, SortedSet
from zdynamo.redis.commands.entry import COLLECTION_BYTES_MAX, Value, check_size
from zdynamo.redis.commands.expiry import EXPIRES_MS_MAX
from zdynamo.redis.migration.connection import Command, Connection
from zdynamo.redis.replies import CommandError

MEMORY_BYTES_MAX = 32 * 2**20  # A key that uses more of the source's memory is skipped without being read.
BLOCK_BYTES = 2 * 2**20  # A MULTI block reads keys that use this much memory, or one larger key.
SAMPLES = 256  # MEMORY USAGE extrapolates from this many elements, so it is exact for a small collection.
EXACT_BYTES_MAX = 8 * 2**10  # Up to this estimate, a collection is small. Larger ones are counted, and then measured.
ELEMENTS_MAX = COLLECTION_BYTES_MAX // 2  # A stored element needs at least two bytes.
ATTEMPTS_MAX = 5  # A key is skipped if its type changes during this many reads.
PROBE_KEY = b"zdynamo:import:probe"  # Only read, and not expected to exist.
TOO_LARGE = "the {} is far above the size limit: split it across several keys"


class Skipped(NamedTuple):
    """Takes the place of a value that cannot be copied."""

    reason: str


Reading = tuple[bytes, Entry | Skipped | None]  # A key and its state, which is None if the key is absent.


class ValueType(NamedTuple):
    """The commands that measure and read a type, and the conversion of the reply."""

    length: str
    read: str
    options: Command
    convert: Callable[[Any], Value]


def _hash_of(items: list[bytes]) -> dict[bytes, bytes]:
    return dict(zip(items[::2], items[1::2], strict=True))


def _sorted_set_of(items: list[bytes]) -> SortedSet:
    return SortedSet(zip(items[::2], map(float, items[1::2]), strict=True))


TYPES = {
    b"string": ValueType("STRLEN", "GET", (), bytes),
    b"hash": ValueType("HLEN", "HGETALL", (), _hash_of),
    b"list": ValueType("LLEN", "LRANGE", (0, -1), tuple),
    b"set": ValueType("SCARD", "SMEMBERS", (), frozenset),
    b"zset": ValueType("ZCARD", "ZRANGE", (0, -1, "WITHSCORES"), _sorted_set_of),
}


class Sized(NamedTuple):
    """A key of a supported type, before its value is read."""

    key: bytes
    type_name: bytes
    memory_bytes: int


class Reader:
    """Reads keys, and converts their expiry times from the source's clock to another."""

    def __init__(self, connection: Connection, now_ms: Callable[[], int]) -> None:
        self._connection = connection
        self._now_ms = now_ms
        self._offset_ms: int | None = None  # `now_ms()` minus the source's time.

    async def read(self, keys: Sequence[bytes]) -> AsyncIterator[list[Reading]]:
        """Yield one reading of each key, in groups of a bounded size. Raises: SourceError."""
        for _ in range(ATTEMPTS_MAX):
            if not keys:
                return
            readings, readable = await self._inspect(keys)
            keys = []
            for block in _blocks(readable):
                found, changed = await self._read_block(block)
                yield readings + found
                readings, keys = [], keys + changed
            if readings:
                yield readings
        yield [(key, Skipped("its type keeps changing")) for key in keys]

    async def _inspect(self, keys: Sequence[bytes]) -> tuple[list[Reading], list[Sized]]:
        """Return the readings of the absent and unsuitable keys, and the other keys."""
        replies = await self._connection.pipeline([command for key in keys for command in _inspection(key, SAMPLES)])
        readings: list[Reading] = []
        small, large = [], []
        for key, name, size in zip(keys, replies[::2], replies[1::2], strict=True):
            if name == b"none" or size is None:
                readings.append((key, None))
            elif name not in TYPES:
                readings.append((key, Skipped(f"the type {name.decode(errors='replace')} is not supported")))
            elif size > (MEMORY_BYTES_MAX if name == b"string" else EXACT_BYTES_MAX):
                large.append(Sized(key, name, size))
            else:
                small.append(Sized(key, name, size))
        measured = await self._measure(large) if large else {}
        for key, name, _ in large:
            if measured.get(key, MEMORY_BYTES_MAX) < MEMORY_BYTES_MAX:
                small.append(Sized(key, name, measured[key]))
            else:
                readings.append((key, Skipped(TOO_LARGE.format(name.decode()))))
        return readings, small

    async def _measure(self, large: list[Sized]) -> dict[bytes, int]:
        """Return the exact sizes, except of keys with too many elements, whose measurement would block the source."""
        lengths = await _atomically(self._connection, [(TYPES[each.type_name].length, each.key) for each in large])
        keys = [each.key for each, n in zip(large, lengths, strict=True) if type(n) is not int or n <= ELEMENTS_MAX]
        sizes = await self._connection.pipeline([("MEMORY", "USAGE", key, "SAMPLES", 0) for key in keys])
        return {key: size or 0 for key, size in zip(keys, sizes, strict=True)}

    async def _read_block(self, block: list[Sized]) -> tuple[list[Reading], list[bytes]]:
        """Read values together with their TTLs. Return the readings, and the keys whose type has changed."""
        commands = [command for key, name, _ in block for command in _retrieval(key, TYPES[name])]
        sent_at_ms = self._now_ms()
        (seconds, microseconds), *replies = await _atomically(self._connection, [("TIME",), *commands])
        read_at_ms = self._convert_time(int(seconds) * 1000 + int(microseconds) // 1000, sent_at_ms)
        readings: list[Reading] = []
        changed = []
        for (key, name, _), reply, ttl_ms in zip(block, replies[::2], replies[1::2], strict=True):
            if isinstance(reply, Exception):
                changed.append(key)
            elif reply is None or reply == [] or ttl_ms == -2:
                readings.append((key, None))
            else:
                expires_ms = 0 if ttl_ms < 0 else min(read_at_ms + ttl_ms, EXPIRES_MS_MAX)
                readings.append((key, _entry_of(TYPES[name].convert(reply), expires_ms)))
        return readings, changed

    def _convert_time(self, source_ms: int, sent_at_ms: int) -> int:
        """Convert a time that the source has just reported.

        Each round trip bounds the offset between the clocks. The estimate changes only as far as those bounds require,
        so a slow reply does not shift the expiry times.
        """
        lowest_ms, highest_ms = sent_at_ms - source_ms, self._now_ms() - source_ms
        self._offset_ms = lowest_ms if self._offset_ms is None else min(max(self._offset_ms, lowest_ms), highest_ms)
        return source_ms + self._offset_ms


async def check_read_rights(connection: Connection) -> None:
    """Send each command that a `Reader` uses. Raises: SourceError if the source refuses one."""
    commands = [("TIME",), *_inspection(PROBE_KEY, 1)]
    for each in TYPES.values():
        commands += [(each.length, PROBE_KEY), *_retrieval(PROBE_KEY, each)]
    await _atomically(connection, commands)


def _inspection(key: bytes, samples: int) -> tuple[Command, Command]:
    return ("TYPE", key), ("MEMORY", "USAGE", key, "SAMPLES", samples)


def _retrieval(key: bytes, value_type: ValueType) -> tuple[Command, Command]:
    return (value_type.read, key, *value_type.options), ("PTTL", key)


async def _atomically(connection: Connection, commands: Sequence[Command]) -> list[Any]:
    """Run a MULTI block. A command that finds another type has an exception as its reply. Raises: SourceError."""
    replies: list[Any] = (await connection.pipeline([("MULTI",), *commands, ("EXEC",)]))[-1]
    for command, reply in zip(commands, replies, strict=True):
        if isinstance(reply, Exception) and not str(reply).startswith("WRONGTYPE"):
            raise connection.refusal(str(command[0]), reply)
    return replies


def _blocks(keys: list[Sized]) -> Iterator[list[Sized]]:
    block: list[Sized] = []
    size = 0
    for each in keys:
        if block and size + each.memory_bytes > BLOCK_BYTES:
            yield block
            block, size = [], 0
        block.append(each)
        size += each.memory_bytes
    if block:
        yield block


def _entry_of(value: Value, expires_ms: int) -> Entry | Skipped:
    try:
        check_size(value)
    except CommandError as error:
        return Skipped(error.reply.text.decode().removeprefix("ERR "))
    return Entry(value, expires_ms)
