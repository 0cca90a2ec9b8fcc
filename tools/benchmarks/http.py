"""Measure the HTTP throughput of one node and the CPU time per request.

Starts three in-memory nodes. Each keep-alive connection sends its next request when the previous response arrives. The
generator uses a raw asyncio protocol to minimize its own CPU use. The `idle` line reports the idle CPU use of a node
and its HTTP process, and their memory use after the run.

    tools/bench.py http
    tools/bench.py http --connections 64 --seconds 5 --rounds 3 --value-bytes 100 --json
"""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Annotated, Any

import psutil
from harness.cluster import running_cluster
from harness.measurement import Rounds, Seconds, ValueBytes, alternate, percentile
from harness.output import show_rows
from harness.resources import cpu_seconds
from msgspec import Struct

from zdynamo.client import Client
from zdynamo.devtools.local_cluster import HOST, LocalCluster

IDLE_SECONDS = 10.0
KEYS = 10_000
WARM_UP_SECONDS = 0.5  # Warm-up before each measurement.
LENGTH = b"content-length: "


class Options(Struct):
    connections: Annotated[int, "number of keep-alive connections"] = 64
    seconds: Seconds = 5.0
    rounds: Rounds = 3
    value_bytes: ValueBytes = 100


class Row(Struct):
    """Results for one kind of request. CPU times are in microseconds per request."""

    request: str
    errors: int
    ops_s: float
    p50_ms: float
    p99_ms: float
    http_us: float
    nodes_us: float  # Sum over the three nodes.
    generator_us: float


class Idle(Struct):
    """Resource usage of an idle node and its HTTP process."""

    cpu_percent: float  # Percent of one core.
    node_mib: float
    http_mib: float


class Connection(asyncio.Protocol):
    """Sends the next request when a response is complete."""

    def __init__(self, load: "HttpLoad", request: Callable[[int], bytes]) -> None:
        self._load = load
        self._request = request
        self._received = b""
        self._sent_s = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._send()

    def data_received(self, data: bytes) -> None:
        received = self._received = self._received + data if self._received else data
        head = received.find(b"\r\n\r\n")
        if head < 0:
            return
        at = received.find(LENGTH) + len(LENGTH)
        if len(received) < head + 4 + int(received[at : received.find(b"\r\n", at)]):
            return
        self._received = b""
        self._load.record(time.perf_counter() - self._sent_s, received.startswith(b"HTTP/1.1 2"))
        self._send()

    def _send(self) -> None:
        self._sent_s = time.perf_counter()
        self._transport.write(self._request(next(self._load.numbers)))  # type: ignore[attr-defined]


class HttpLoad:
    """Sends closed-loop HTTP load to one node for a fixed time and records the latencies."""

    def __init__(self, port: int, connections: int, seconds: float) -> None:
        self.numbers = count()
        self._port = port
        self._connections = connections
        self._seconds = seconds
        self._latencies_s: list[float] = []
        self._errors = 0

    def record(self, seconds: float, succeeded: bool) -> None:
        self._latencies_s.append(seconds)
        self._errors += not succeeded

    async def run(self, name: str, request: Callable[[int], bytes], cpu: Callable[[], tuple[float, float]]) -> Row:
        loop = asyncio.get_running_loop()
        transports = [
            (await loop.create_connection(lambda: Connection(self, request), HOST, self._port))[0]
            for _ in range(self._connections)
        ]
        await asyncio.sleep(WARM_UP_SECONDS)
        self._latencies_s.clear()
        self._errors, before, own_cpu_before, started = 0, cpu(), time.process_time(), time.monotonic()
        await asyncio.sleep(self._seconds)
        elapsed, after, own_cpu = time.monotonic() - started, cpu(), time.process_time() - own_cpu_before
        latencies, errors = sorted(self._latencies_s), self._errors
        for transport in transports:
            transport.abort()
        completed = max(1, len(latencies))
        cpu_us = (1e6 * (now - then) / completed for then, now in zip(before, after, strict=True))
        percentiles = (1e3 * percentile(latencies, share) for share in (0.5, 0.99))
        numbers = [
            round(number, 2) for number in (completed / elapsed, *percentiles, *cpu_us, 1e6 * own_cpu / completed)
        ]
        return Row(name, errors, *numbers)


def requests(value_bytes: int) -> dict[str, Callable[[int], bytes]]:
    """Return functions that build an HTTP request from a sequence number, by request name."""
    body = b'{"Key":"key-%07d","Value":"' + b"x" * value_bytes + b'"}'
    head = b"POST /kvstore HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
    post = head % len(body % 0) + body
    return {
        "GET /ping": lambda number: b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "POST /kvstore": lambda number: post % (number % KEYS),
        "GET /kvstore/K": lambda number: b"GET /kvstore/key-%07d HTTP/1.1\r\nHost: localhost\r\n\r\n" % (number % KEYS),
        "GET /v1/.../K": lambda number: (
            b"GET /v1/buckets/default/keys/key-%07d HTTP/1.1\r\nHost: localhost\r\n\r\n" % (number % KEYS)
        ),
    }


def run(options: Options) -> dict[str, Any]:
    with running_cluster("http", http=True) as cluster:
        with Client(*cluster.addresses) as client:
            client.put_many({f"key-{number:07d}": "x" * options.value_bytes for number in range(KEYS)})
        return measure(cluster, options)


def measure(cluster: LocalCluster, options: Options) -> dict[str, Any]:
    nodes = [psutil.Process(child.process.pid) for child in cluster.children if child.process]
    time.sleep(1)
    (http,) = nodes[0].children()

    def measure_request(name: str, request: Callable[[int], bytes]) -> Row:
        load = HttpLoad(cluster.children[0].port + 3, options.connections, options.seconds)
        return runner.run(load.run(name, request, lambda: (cpu_seconds(http), sum(map(cpu_seconds, nodes)))))

    before = cpu_seconds(http) + cpu_seconds(nodes[0])
    time.sleep(IDLE_SECONDS)
    percent = 100 * (cpu_seconds(http) + cpu_seconds(nodes[0]) - before) / IDLE_SECONDS
    builders = requests(options.value_bytes)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        results = alternate(options.rounds, {name: partial(measure_request, name, builders[name]) for name in builders})
    rows = [sorted(rounds, key=lambda row: row.ops_s)[len(rounds) // 2] for rounds in results.values()]
    node_mib, http_mib = (round(process.memory_info().rss / 2**20, 1) for process in (nodes[0], http))
    return {"rows": rows, "idle": Idle(round(percent, 2), node_mib, http_mib)}


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


def show(result: dict[str, Any]) -> None:
    show_rows(("REQUEST", "ERRORS", "OPS/S", "P50 MS", "P99 MS", "HTTP US", "NODES US", "GENERATOR US"), result["rows"])
    idle = result["idle"]
    print(f"idle: {idle.cpu_percent}% of a core; node {idle.node_mib} MiB, HTTP process {idle.http_mib} MiB")
