"""The table of the survey's rows.

A scenario is a generator that receives a running system and a size. It prepares one round, yields the call to time, and
may then check what the calls stored. A wrong result raises `SystemFailed`.
"""

from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import partial
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from benchmarks.survey import data, redis_commands, unmatched, waits
from benchmarks.survey.store import Call
from zdynamo.cli.console import WrongUsage

ETCD = "etcd"
REDIS = "redis"
Figure = Literal["cpu", "servers", "wait"]  # The fields of a `Cost`.


class Row(Struct, frozen=True):
    name: str  # With `.lin` or `.ev` if the bucket could be linearizable or eventually consistent.
    size: int
    scenario: Callable[[Any, int], Iterator[Call]]
    operation: str  # What the figure measures. It may contain `{size}`.
    peer: str = ""
    figure: Figure = "cpu"
    calls: int = 0  # Per round. If zero, calls repeat for a fixed time. A warm-up call comes first, unless this is 1.
    per_size: int = 0  # A call has this many operations for each unit of the size. If zero, it is one operation.
    has_baseline: bool = True  # False while the previous release lacks the feature.

    @property
    def label(self) -> str:
        return f"{self.name}:{self.size}"

    def describe(self) -> str:
        return self.operation.format(size=f"{self.size:,}")


def _put_and_get(name: str, connect: data.Connect, peer: str = "") -> list[Row]:
    return [
        Row(name.format(op=op), 100, partial(scenario, connect), f"{op.capitalize()} of {{size}} bytes", peer)
        for op, scenario in (("put", data.put), ("get", data.get))
    ]


# Rows run in this order. The backup is first, because it copies the data of all earlier rows. Large values, which cause
# compactions, follow the other data. The rows that need many clients are last, because those stay connected.
ROWS = (
    Row("cli.backup", 5_000, unmatched.back_up, "Backup of {size} keys", calls=1),
    Row("cli.dump.lin", 20_000, unmatched.dump, "Dump of {size} keys, per key", calls=1, per_size=1),
    Row("cli.load.lin", 2_000, unmatched.load, "Load of {size} keys, per key", calls=1, per_size=1),
    Row("start.cli", 1, unmatched.start_command, "Command that gets a key", calls=1),
    Row("start.client", 1, unmatched.start_client, "New client with a put and a get"),
    Row("start.fixture", 3, unmatched.start_fixture, "Test with {size} nodes in its process"),
    Row("start.simulation", 3, unmatched.start_simulation, "Test with {size} simulated nodes", calls=10),
    *_put_and_get("sync.{op}.lin", data.connect_sync, ETCD),
    *_put_and_get("sync.{op}.ev", partial(data.connect_sync, kind="ev")),
    *_put_and_get("async.{op}.lin", unmatched.connect_async),
    *_put_and_get("http.{op}.lin", data.connect_http, ETCD),
    Row("ttl.put.lin", 100, partial(data.put, unmatched.connect_expiring), "Put of {size} bytes with a TTL"),
    Row("update.lin", 1, unmatched.update, "Update with a function", calls=50),
    Row("typed.dataclass", 100, unmatched.put_and_get_typed, "Put and get of {size} dataclasses"),
    Row("hot.increment.lin", 16, data.increment, "Increment of one counter by {size} threads",
        ETCD, calls=1, per_size=data.INCREMENTS),
    Row("txn.put.lin", 2, data.put_atomically, "Transaction of {size} puts", ETCD, has_baseline=False),
    Row("txn.put.lin", 100, data.put_atomically, "Transaction of {size} puts", ETCD, has_baseline=False),
    Row("txn.latency.lin", 2, data.put_atomically, "Transaction of {size} puts, until its response",
        ETCD, "wait", has_baseline=False),
    Row("txn.get.lin", 10, data.get_atomically, "Atomic read of {size} keys", ETCD, has_baseline=False),
    Row("hot.counter_add", 16, unmatched.add_to_counter, "Addition to one counter by {size} threads",
        calls=1, per_size=data.INCREMENTS),
    Row("type.add.set", 1_000, partial(unmatched.add_to_collection, "set"), "Addition to a set of {size}", calls=30),
    Row("type.add.map", 1_000, partial(unmatched.add_to_collection, "map"), "Addition to a map of {size}", calls=30),
    Row("keys.all.lin", 1_000, partial(data.list_keys, "lin"), "Listing of {size} keys", ETCD),
    Row("keys.all.ev", 1_000, partial(data.list_keys, "ev"), "Listing of {size} keys"),
    Row("keys.ten.lin", 1_000, data.list_ten, "Listing of 10 of {size} keys", ETCD),
    Row("keys.deleted.lin", 5_000, data.list_after_deletes, "Listing of 20 keys among {size} deleted ones", ETCD),
    Row("items.all.lin", 5_000, unmatched.list_items, "Listing of {size} keys with values, per key", per_size=1),
    Row("range.lin", 1_000, data.read_range, "Range of {size} keys", ETCD),
    Row("bulk.get.lin", 5_000, data.get_many, "Get of {size} keys, per key", ETCD, per_size=1),
    Row("bulk.get_cold.lin", 5_000, data.get_many_after_new_bucket,
        "Get of {size} keys after a bucket's creation, per key", ETCD, calls=1, per_size=1),
    Row("bulk.put.lin", 2_000, partial(data.put_many, "lin"), "Put of {size} keys, per key", ETCD, calls=1, per_size=1),
    Row("bulk.put.ev", 2_000, partial(data.put_many, "ev"), "Put of {size} keys, per key", calls=1, per_size=1),
    Row("bulk.delete.lin", 1_000, data.delete_many, "Deletion of {size} keys, per key", ETCD, calls=1, per_size=1),
    Row("delete_prefix.lin", 1_000, data.delete_prefix, "Deletion of a prefix of {size} keys, per key",
        ETCD, calls=1, per_size=1),
    Row("bucket.create", 1, unmatched.create_bucket, "Creation of a bucket", figure="wait", calls=1),
    Row("redis.set", 100, partial(data.put, redis_commands.connect), "`SET` of {size} bytes", REDIS),
    Row("redis.get", 100, partial(data.get, redis_commands.connect), "`GET` of {size} bytes", REDIS),
    Row("redis.incr", 1, redis_commands.incr, "`INCR`", REDIS),
    Row("redis.sismember", 10, redis_commands.sismember, "`SISMEMBER` of {size} members", REDIS),
    Row("redis.sismember", 20_000, redis_commands.sismember, "`SISMEMBER` of {size} members", REDIS),
    Row("redis.zrange", 20_000, redis_commands.zrange, "`ZRANGE` of 10 of {size} members", REDIS),
    Row("redis.zadd", 20_000, redis_commands.zadd, "`ZADD` to {size} members", REDIS),
    Row("redis.hset", 1_000, redis_commands.hset, "`HSET` of 1 of {size} fields", REDIS),
    Row("redis.lpush_lpop", 1_000, redis_commands.push_and_pop, "`LPUSH` and `LPOP` on {size} items", REDIS),
    Row("redis.scan", 1_000, redis_commands.scan, "`SCAN` of {size} keys, per key", REDIS, per_size=1),
    Row("redis.keys", 1_000, redis_commands.keys, "`KEYS` of {size} keys, per key", REDIS, per_size=1),
    Row("redis.pipeline", 100, redis_commands.pipeline, "Pipeline of {size} `SET`s, per key", REDIS, per_size=1),
    Row("redis.mset", 100, redis_commands.mset, "`MSET` of {size} keys", REDIS, has_baseline=False),
    Row("redis.mget", 10, redis_commands.mget, "`MGET` of {size} keys", REDIS),
    Row("redis.rename", 1, redis_commands.rename, "`RENAME`", REDIS, has_baseline=False),
    Row("redis.multi", 10, redis_commands.multi, "`MULTI` of {size} commands", REDIS),
    Row("redis.script", 100, redis_commands.script, "Lua script on {size} members", REDIS),
    Row("watch.start.lin", 1_000, data.start_watch, "Start of a watch of {size} keys, per key", ETCD, per_size=1),
    Row("large.put.lin", 1_000_000, partial(data.put, data.connect_sync), "Put of {size} bytes", ETCD, calls=4),
    Row("large.get.lin", 1_000_000, partial(data.get, data.connect_sync), "Get of {size} bytes", ETCD),
    Row("watch.latency.lin", 1, waits.watch_latency, "Put until its event, {size} ms after the last", ETCD, "wait", 40),
    Row("watch.burst.lin", 500, waits.watch_burst, "Put of {size} watched keys, per key", ETCD, per_size=1),
    Row("http.lock.free", 1, unmatched.lock_over_http, "Acquisition and release of a free lock"),
    Row("lock.free", 1, waits.lock_uncontended, "Acquisition and release of a free lock", ETCD),
    Row("lock.handover", 500, waits.lock_handover, "Handover of a lock after {size} ms", ETCD, "wait", 5),
    Row("txn.pay.lin", 16, partial(data.pay_one_account, reads=False), "Payment to one account by {size} clients",
        ETCD, calls=1, per_size=data.PAYMENTS, has_baseline=False),
    Row("txn.pay_rerun.lin", 16, partial(data.pay_one_account, reads=True),
        "Payment to one account by {size} clients, with `run_transaction`",
        ETCD, calls=1, per_size=data.PAYMENTS, has_baseline=False),
    Row("lock.contended", 8, waits.lock_contended, "Lock of {size} clients, 90th percentile",
        ETCD, "wait", 1, waits.TURNS),
    Row("lock.waiters", 100, waits.lock_waiters, "Wait of 2 s by {size} clients, per client", ETCD, "servers", 1, 1),
    Row("watch.fanout.lin", 100, waits.watch_fan_out, "Put with {size} watchers, per watcher", ETCD, "servers", 3, 1),
)  # fmt: skip


def select_rows(patterns: Sequence[str]) -> list[Row]:
    """Return the rows that match any `PATTERN[:SIZE]`, in the order of the table. Raises: WrongUsage."""
    selected: dict[str, list[int]] = {row.name: [] for row in ROWS}
    for text in patterns:
        pattern, colon, size = text.partition(":")
        if colon and not (size.isdecimal() and int(size)):
            raise WrongUsage(f"the size in {text!r} must be a positive integer")
        matching = [row for row in ROWS if fnmatchcase(row.name, pattern)]
        if not matching:
            raise WrongUsage(f"no row matches {pattern!r}: pass --list to see the rows")
        for row in matching:
            selected[row.name].append(int(size or row.size))
    by_name = {row.name: row for row in ROWS}
    return [replace(by_name[name], size=size) for name, sizes in selected.items() for size in dict.fromkeys(sizes)]
