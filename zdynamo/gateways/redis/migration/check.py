"""Finds the commands and keys of the source that the gateway does not support. This needs no cluster."""

import re
from collections.abc import AsyncIterator, Mapping
from typing import NamedTuple

from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import Entry
from zdynamo.gateways.redis.database.buckets import bucket_of
from zdynamo.gateways.redis.migration.reader import FIELD_EXPIRY, Reader, Skipped
from zdynamo.gateways.redis.migration.source import Source, count_calls, read_info, version_of
from zdynamo.gateways.redis.migration.target import Writes
from zdynamo.gateways.redis.session.table import ROWS
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX

# Operators, replicas, monitoring tools and the import itself send these commands, with any subcommand.
ADMINISTRATION = {
    "acl", "bgrewriteaof", "bgsave", "client", "cluster", "command", "config", "debug", "failover", "lastsave",
    "latency", "lolwut", "memory", "module", "monitor", "psync", "replconf", "replicaof", "save", "script", "shutdown",
    "slaveof", "slowlog", "sync", FIELD_EXPIRY.lower(),
}  # fmt: skip
ONLY_FOR_SENTINEL = {"subscribe", "psubscribe"}  # The gateway refuses an application's channels.
SUPPORTED = {row.name.decode() for row in ROWS} - ONLY_FOR_SENTINEL
TRACKING = "CLIENT TRACKING was called: unless only an import did so, disable client-side caching"
UNDETECTED = (
    f"a write other than DEL or UNLINK can use at most {TRANSACTION_KEYS_MAX} keys and {TRANSACTION_BYTES_MAX} bytes. "
    "The check cannot see the keys of a command: test the application"
)
GATEWAY_VERSION = (7, 0)
NEWER = "the source is newer than Redis 7.0: the gateway refuses newer options, such as ZRANK WITHSCORE and SET IFEQ"
SLOW_ELEMENTS = 5_000  # From this length, decoding a collection dominates the cost of a command.


class CheckedKey(NamedTuple):
    key: bytes
    error: str = ""  # The reason why it cannot be copied.
    warning: str = ""


def unsupported_commands(calls: Mapping[str, int]) -> dict[str, int]:
    """Return the call counts of the commands that an application would miss, the most frequent first."""
    tracking = min(calls.get("client|id", 0), calls.get("client|tracking", 0))  # Each has a SUBSCRIBE in `open_source`.
    calls = {**calls, "subscribe": max(0, calls.get("subscribe", 0) - tracking)}
    return {
        name: count
        for name, count in sorted(calls.items(), key=lambda item: (-item[1], item[0]))
        if count and name not in SUPPORTED and name.partition("|")[0] not in ADMINISTRATION
    }


async def check_keys(source: Source) -> AsyncIterator[CheckedKey]:
    """Read every key as an import does. Raises: SourceError."""
    reader = Reader(source.connection, monotonic.now_ms)
    writes = Writes(bucket_of(0), topology=None)
    async for page in source.scan():
        async for readings in reader.read(page):
            for key, state in readings:
                if state is not None:
                    yield _check_key(key, state, writes)


def _check_key(key: bytes, state: Entry | Skipped, writes: Writes) -> CheckedKey:
    write = writes.build(key, state)
    if isinstance(write, Skipped):
        return CheckedKey(key, error=write.reason)
    if isinstance(state, Entry) and not isinstance(state.value, bytes | int) and len(state.value) >= SLOW_ELEMENTS:
        return CheckedKey(
            key, warning=f"has {len(state.value)} elements, so commands on it are slow: consider splitting it"
        )
    return CheckedKey(key)


async def find_warnings(source: Source, database: int) -> list[str]:
    """Return the problems that the operator must judge. Raises: SourceError."""
    warnings = []
    if (evicted := (await read_info(source.connection, "stats")).get("evicted_keys", "0")) != "0":
        warnings.append(f"Redis has evicted {evicted} of its keys, but zdynamo evicts none: give cached keys an expiry")
    if (await count_calls(source.connection)).get("client|tracking"):
        warnings.append(TRACKING)
    if version_of(await read_info(source.connection, "server")) > GATEWAY_VERSION:
        warnings.append(NEWER)
    return [*warnings, *await find_omissions(source, database), UNDETECTED]


async def find_omissions(source: Source, database: int) -> list[str]:
    """Describe the state, other than skipped keys, that an import leaves behind. Call it after the keys were read."""
    omissions = []
    databases = await read_info(source.connection, "keyspace")
    own = databases.pop(f"db{database}", "")
    if others := [name.removeprefix("db") for name in databases]:
        omissions.append(f"other databases have keys too ({', '.join(others)}): check and import each separately")
    if FIELD_EXPIRY in source.connection.refused and re.search("(subexpiry|volatile_items)=[1-9]", own):
        omissions.append(f"expiring hash fields become permanent: allow {FIELD_EXPIRY}, so that their keys are named")
    if (await read_info(source.connection, "memory")).get("number_of_libraries", "0") != "0":
        omissions.append("function libraries are not copied: replace FCALL with EVAL")
    return omissions
