"""Finds the commands and keys of the source that the gateway does not support. This needs no cluster."""

from collections.abc import AsyncIterator, Mapping

from zdynamo.redis.database.buckets import bucket_of
from zdynamo.redis.migration.reader import Reader, Skipped
from zdynamo.redis.migration.source import Source, count_calls, read_info
from zdynamo.redis.migration.target import Writes
from zdynamo.redis.session.table import ROWS

# Operators, replicas, monitoring tools and the import itself send these commands, with any subcommand.
ADMINISTRATION = {
    "acl", "bgrewriteaof", "bgsave", "client", "cluster", "command", "config", "debug", "failover", "lastsave",
    "latency", "lolwut", "memory", "module", "monitor", "psync", "replconf", "replicaof", "save", "script", "shutdown",
    "slaveof", "slowlog", "sync",
}  # fmt: skip
ONLY_FOR_SENTINEL = {"subscribe", "psubscribe"}  # The gateway refuses an application's channels.
SUPPORTED = {row.name.decode() for row in ROWS} - ONLY_FOR_SENTINEL
TRACKING = "CLIENT TRACKING was called: unless only import --follow did so, disable client-side caching"
UNDETECTED = "the check cannot detect scripts or transactions that use several keys: test with redis.strict = true"


def unsupported_commands(calls: Mapping[str, int]) -> dict[str, int]:
    """Return the call counts of the commands that an application would miss, the most frequent first."""
    tracking = min(calls.get("client|id", 0), calls.get("client|tracking", 0))  # Each has a SUBSCRIBE in `open_source`.
    calls = {**calls, "subscribe": max(0, calls.get("subscribe", 0) - tracking)}
    return {
        name: count
        for name, count in sorted(calls.items(), key=lambda item: (-item[1], item[0]))
        if count and name not in SUPPORTED and name.partition("|")[0] not in ADMINISTRATION
    }


async def check_keys(source: Source) -> AsyncIterator[tuple[bytes, str]]:
    """Read every key as an import does, and yield it with the reason to skip it, if any. Raises: SourceError."""
    reader, writes = Reader(source.connection, lambda: 1), Writes(bucket_of(0), None)  # Expiry times are not used.
    async for page in source.scan():
        async for readings in reader.read(page):
            for key, state in readings:
                if state is not None:
                    write = writes.build(key, state)
                    yield key, write.reason if isinstance(write, Skipped) else ""


async def find_warnings(source: Source, database: int) -> list[str]:
    """Return the problems that the operator must judge. Raises: SourceError."""
    warnings = []
    if (evicted := (await read_info(source.connection, "stats")).get("evicted_keys", "0")) != "0":
        warnings.append(f"Redis has evicted {evicted} keys, but zdynamo evicts none: give cached keys an expiry")
    if (await count_calls(source.connection)).get("client|tracking"):
        warnings.append(TRACKING)
    databases = await read_info(source.connection, "keyspace")
    if others := [name.removeprefix("db") for name in databases if name != f"db{database}"]:
        warnings.append(f"other databases have keys too ({', '.join(others)}): check and import each separately")
    return [*warnings, UNDETECTED]
