"""Measure the time and server CPU to read the latest 20 keys of a group, with their values, compared with etcd.

Three nodes on RocksDB and three etcd members run at the same time and take turns. One request is in flight. zdynamo
uses `Client`, which decodes the values; etcd uses a minimal gRPC client, which does not. CPU time is the sum over the
three servers.

The row "without groups" lists the prefix in an ordinary bucket, sorts the keys and calls `get_many`. etcd reads a whole
range before it sorts it in descending order, so its second row reads the first 20 keys instead, as an application would
that stores the latest key first.

    tools/bench.py ranges
    tools/bench.py ranges --etcd ~/etcd/bin/etcd --rounds 9 --json
"""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from shutil import which
from statistics import median
from typing import Annotated, NamedTuple

import psutil
from harness.cluster import READY_SECONDS, running_cluster
from harness.measurement import Rounds, Seconds, alternate
from harness.output import format_figure, show_rows
from harness.resources import cpu_seconds
from msgspec import Struct

from benchmarks.systems.etcd import Etcd, followers_and_leader, running_members
from benchmarks.systems.grpc import field_of, framed, head_of, message_of
from benchmarks.systems.system import RECEIVE_BYTES, TIMEOUT_SECONDS, VALUE, SystemFailed, version_of
from zdynamo.client import Client
from zdynamo.console import WrongUsage
from zdynamo.devtools.local_cluster import HOST

LATEST = 20
FILL_BATCH = 100
LIMIT_FIELD = bytes([3 << 3, LATEST])  # Of etcd's RangeRequest.
DESCENDING_FIELD = bytes([5 << 3, 2])


class Options(Struct):
    rounds: Rounds = 5
    seconds: Seconds = 1.0
    small: Annotated[int, "number of keys in the small group"] = 100
    large: Annotated[int, "number of keys in the large group"] = 10_000
    etcd: Annotated[str, "etcd executable"] = "etcd"


class Row(Struct):
    """The rounds of one system and group size."""

    system: str
    keys: int
    latencies_ms: list[float]
    cpu_ms: list[float]


class Result(Struct):
    etcd_version: str
    rows: list[Row]


class System(NamedTuple):
    read: Callable[[bytes], int]  # Reads the latest keys with a prefix, and returns the number of correct values.
    pids: list[int]


class EtcdRanges(Etcd):
    """A blocking connection to the etcd leader."""

    def call(self, method: str, messages: list[bytes]) -> bytes:
        """Make concurrent calls, and return the bytes of their responses. Raises: SystemFailed."""
        self.socket.settimeout(TIMEOUT_SECONDS)
        self._calls.bodies = bodies = list[bytes]()
        for message in messages:
            self._calls.begin(head_of(HOST, f"/etcdserverpb.KV/{method}", len(message)), 1, message, 0.0)
        self._flush()
        remaining = len(messages)
        while remaining:
            received = self.socket.recv(RECEIVE_BYTES)
            succeeded, failed = self.parse(received)
            if failed or not received:
                raise SystemFailed("a request to etcd failed")
            remaining -= len(succeeded)
        return b"".join(bodies)

    def read(self, order: bytes, prefix: bytes) -> int:
        request = framed(field_of(1, prefix) + field_of(2, prefix + b"\xff") + LIMIT_FIELD + order)
        return self.call("Range", [request]).count(VALUE)


def run(options: Options) -> Result:
    if not (program := which(options.etcd)):
        raise WrongUsage(f"{options.etcd} was not found: install etcd, or pass --etcd PATH")
    sizes = options.small, options.large
    keys = [_prefix(size) + b"%08d" % number for size in sizes for number in range(size)]
    batches = [keys[start : start + FILL_BATCH] for start in range(0, len(keys), FILL_BATCH)]
    with _zdynamo(batches) as ours, _etcd(os.path.abspath(program), batches) as theirs:
        measurements = {
            (name, size): partial(_measure, system, size, options.seconds)
            for name, system in (ours | theirs).items()
            for size in sizes
        }
        rounds = alternate(options.rounds, measurements)
    rows = [Row(*name, [ms for ms, _ in pairs], [ms for _, ms in pairs]) for name, pairs in rounds.items()]
    return Result(version_of(program), rows)


def tabulate(result: Result) -> dict[str, dict[str, list[float]]]:
    """Return the figure of each round, by row and column."""
    table: dict[str, dict[str, list[float]]] = {}
    for row in result.rows:
        columns = table.setdefault(row.system, {})
        columns[f"Of {row.keys:,}: latency, ms"] = row.latencies_ms
        columns[f"Of {row.keys:,}: CPU, ms"] = row.cpu_ms
    return table


def show(result: Result) -> None:
    rows = ((row.system, row.keys, format_figure(row.latencies_ms), format_figure(row.cpu_ms)) for row in result.rows)
    show_rows(("SYSTEM", "KEYS", "LATENCY MS", "SERVER CPU MS"), rows)


def _prefix(size: int) -> bytes:
    return b"user:%d/" % size


def _measure(system: System, size: int, seconds: float) -> tuple[float, float]:
    """Return the median latency and the mean server CPU time of a read, in ms. Raises: SystemFailed."""
    servers = [psutil.Process(pid) for pid in system.pids]
    latencies: list[float] = []
    cpu_before = sum(map(cpu_seconds, servers))
    end = time.perf_counter() + seconds
    while (started := time.perf_counter()) < end or not latencies:
        count = system.read(_prefix(size))
        latencies.append(time.perf_counter() - started)
        if count != min(size, LATEST):
            raise SystemFailed(f"a read of the latest {LATEST} of {size} keys returned {count} values")
    cpu_used = sum(map(cpu_seconds, servers)) - cpu_before
    return 1000 * median(latencies), 1000 * cpu_used / len(latencies)


def _read_range(bucket: Client, prefix: bytes) -> int:
    return sum(found.value == VALUE for found in bucket.range(prefix, reverse=True, limit=LATEST).values())


def _list_and_get(bucket: Client, prefix: bytes) -> int:
    results = bucket.get_many(sorted(bucket.keys(prefix))[-LATEST:])
    return sum(not isinstance(found, Exception) and found.value == VALUE for found in results.values())


@contextmanager
def _zdynamo(batches: list[list[bytes]]) -> Iterator[dict[str, System]]:
    with (
        running_cluster("ranges", memory=False) as cluster,
        Client(*cluster.addresses, deadline_ms=int(READY_SECONDS * 1000)) as client,
    ):
        client.create_bucket("grouped", grouped=True)
        client.create_bucket("exact", consistency="linearizable", grouped=True)
        for bucket in ("grouped", "exact", "default"):
            for batch in batches:
                client.put_many(dict.fromkeys(batch, VALUE), bucket=bucket)
        pids = [child.process.pid for child in cluster.children if child.process]
        yield {
            "zdynamo": System(partial(_read_range, client.bucket("grouped")), pids),
            "zdynamo, linearizable": System(partial(_read_range, client.bucket("exact")), pids),
            "zdynamo, without groups": System(partial(_list_and_get, client), pids),
        }


@contextmanager
def _etcd(program: str, batches: list[list[bytes]]) -> Iterator[dict[str, System]]:
    with running_members(program) as members, closing(EtcdRanges(followers_and_leader(members)[-1])) as connection:
        for batch in batches:
            connection.call("Put", [message_of(key, VALUE) for key in batch])
        pids = [server.process.pid for server in members.values()]
        yield {
            "etcd": System(partial(connection.read, DESCENDING_FIELD), pids),
            "etcd, latest key first": System(partial(connection.read, b""), pids),
        }
