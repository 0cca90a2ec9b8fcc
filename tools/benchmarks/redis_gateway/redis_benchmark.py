"""Measure GET and SET throughput through the Redis gateway, and compare it with `AsyncClient` and Redis.

redis-benchmark drives one gateway of a three-node cluster on RocksDB, without pipelining. `AsyncClient` runs one task
per connection on the same linearizable bucket. Redis is one server, once with fsync before each acknowledgement and
once without persistence. All use 100-byte values and choose among the same existing keys at random, in alternating
rounds. CPU times are in microseconds per request.

Exits with 1 if a request fails. A missed target is only reported.

    tools/bench.py redis-benchmark
    tools/bench.py redis-benchmark --connections 16 --seconds 5 --rounds 5 --json
    tools/bench.py report --only redis                   write the results to the benchmarks page
"""

import asyncio
import csv
import random
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import cycle, product
from pathlib import Path
from shutil import which
from statistics import median
from typing import Annotated

import psutil
from harness.measurement import Keys, Rounds, Seconds, alternate
from harness.output import show_rows
from harness.redis_connection import RedisConnection, RedisError
from harness.resources import cpu_seconds
from msgspec import Struct
from msgspec.structs import astuple

from benchmarks.redis_gateway.servers import (
    BUCKET,
    FSYNC,
    NO_PERSISTENCE,
    Endpoint,
    RedisServer,
    find_program,
    running_gateway,
    running_redis,
)
from benchmarks.systems.ours import calls_of
from benchmarks.systems.system import KEYS, VALUE, VALUE_BYTES, SystemFailed, Workload, run_calls, version_of
from zdynamo.client import AsyncClient
from zdynamo.devtools.local_cluster import HOST
from zdynamo.errors import RequestError

COMMANDS = {"GET": "get", "SET": "put"}  # The client's operation for each command.
GATEWAY, NATIVE = "Gateway", "AsyncClient"
REDIS_SETTINGS = {"Redis, fsync always": FSYNC, "Redis, no persistence": NO_PERSISTENCE}
RATIO_MIN = 0.6
WARM_UP_SECONDS = 0.15  # The rate during the warm-up determines the number of requests that redis-benchmark sends.
WARM_UP_REQUESTS = 10  # Per connection. Doubled until the warm-up lasts long enough.
SEQUENCE_LENGTH = 50_000  # The client's random keys repeat after this many requests.
FILL_KEYS = 100  # Per command.
STALL_SECONDS = 60.0  # redis-benchmark has no timeout, so it is killed this long after its expected end.

Load = Callable[[], tuple[float, int]]  # Returns requests per second and the number of requests.


class Options(Struct):
    connections: Annotated[int, "number of connections, or of concurrent requests"] = 64
    keys: Keys = KEYS
    seconds: Seconds = 2.0
    rounds: Rounds = 3
    redis: RedisServer = "redis-server"


class Sample(Struct):
    """The result of one measurement."""

    ops_s: float
    process_us: float  # CPU time of the gateway, the `AsyncClient` or Redis.
    nodes_us: float


class Row(Struct):
    """The medians for one command and system."""

    command: str
    system: str
    ops_s: float
    process_us: float
    nodes_us: float
    rates: list[float] = []  # The rate of every round.


class Comparison(Struct):
    """The results of a run."""

    results: list[Row]
    ratios: dict[str, float]  # By command, the median of the gateway's rate divided by the client's in the same round.
    redis_version: str
    connections: int

    def tabulate(self) -> list[Sequence[object]]:
        """Return a header and one row of requests per second for each command."""
        rates = {(row.command, row.system): row.rates or row.ops_s for row in self.results}
        rows = (
            [name, rates[name, GATEWAY], rates[name, NATIVE], ratio, *(rates[name, r] for r in REDIS_SETTINGS)]
            for name, ratio in self.ratios.items()
        )
        return [["Command", GATEWAY, NATIVE, "Ratio", *REDIS_SETTINGS], *rows]


def run(options: Options) -> Comparison:
    server = find_program(options.redis)
    program = find_benchmark(server)
    keys = [f"key:{number:012}" for number in range(options.keys)]  # The names that redis-benchmark generates.
    with ExitStack() as stack:
        servers = {name: stack.enter_context(running_redis(server, flags)) for name, flags in REDIS_SETTINGS.items()}
        cluster, gateway = stack.enter_context(running_gateway())
        nodes = [psutil.Process(child.process.pid) for child in cluster.children if child.process]
        for endpoint in (gateway, *servers.values()):
            fill(endpoint, keys)
        systems: dict[str, Callable[[str], Sample]] = {
            GATEWAY: partial(measure_endpoint, program, gateway, nodes, options),
            NATIVE: partial(measure_client, cluster.addresses, keys, nodes, options),
            **{name: partial(measure_endpoint, program, endpoint, [], options) for name, endpoint in servers.items()},
        }
        measurements = {(name, system): partial(systems[system], name) for name, system in product(COMMANDS, systems)}
        return summarize(alternate(options.rounds, measurements), version_of(server), options.connections)


def find_benchmark(server: str) -> str:
    """Return the redis-benchmark in the server's directory, or else on the search path. Raises: WrongUsage."""
    return which("redis-benchmark", path=Path(server).parent) or find_program("redis-benchmark")


def fill(endpoint: Endpoint, keys: Sequence[str]) -> None:
    """Write every key once, so that each GET returns a value. Raises: SystemFailed."""
    with RedisConnection(endpoint.port, host=HOST) as connection:
        for start in range(0, len(keys), FILL_KEYS):
            try:
                connection.call("MSET", *(word for key in keys[start : start + FILL_KEYS] for word in (key, VALUE)))
            except RedisError as error:
                raise SystemFailed(str(error)) from None


def measure_endpoint(
    program: str, endpoint: Endpoint, nodes: Sequence[psutil.Process], options: Options, command: str
) -> Sample:
    """Warm up, then run redis-benchmark for about `options.seconds`. Raises: SystemFailed."""

    def load(requests: int) -> tuple[float, int]:
        flags = f"-h {HOST} -p {endpoint.port} -t {command} -c {options.connections} -r {options.keys} -d {VALUE_BYTES}"
        return run_benchmark([program, *flags.split(), "-n", str(requests), "--csv"], options.seconds), requests

    requests = WARM_UP_REQUESTS * options.connections
    while requests / (rate := load(requests)[0]) < WARM_UP_SECONDS:
        requests *= 2
    return measure_cpu(partial(load, max(options.connections, round(rate * options.seconds))), endpoint.process, nodes)


def run_benchmark(command: Sequence[str], seconds: float) -> float:
    """Run one test of redis-benchmark and return its requests per second. Raises: SystemFailed."""
    try:
        process = subprocess.run(command, capture_output=True, text=True, check=False, timeout=seconds + STALL_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise SystemFailed(f"redis-benchmark did not finish within {error.timeout:.0f} s") from None
    if process.returncode:  # The first error reply stops redis-benchmark.
        raise SystemFailed(f"redis-benchmark failed: {(process.stderr or process.stdout).strip()}")
    return float(next(csv.DictReader(process.stdout.splitlines()))["rps"])


def measure_client(
    addresses: Sequence[str], keys: Sequence[str], nodes: Sequence[psutil.Process], options: Options, command: str
) -> Sample:
    """Warm up, then run `AsyncClient` for `options.seconds`. Raises: SystemFailed."""
    client, workload = AsyncClient(addresses), Workload(COMMANDS[command], options.connections)

    def load(seconds: float) -> tuple[float, int]:
        call = calls_of(client, workload, cycle(random.choices(keys, k=SEQUENCE_LENGTH)), BUCKET)
        started = time.perf_counter()
        latencies, errors = asyncio.run(run_calls(call, RequestError, workload.in_flight, seconds))
        if errors:
            raise SystemFailed(f"{errors} {workload.op} requests of AsyncClient failed")
        return len(latencies) / (time.perf_counter() - started), len(latencies)

    try:
        load(WARM_UP_SECONDS)
        return measure_cpu(partial(load, options.seconds), psutil.Process(), nodes)
    finally:
        asyncio.run(client.close())


def measure_cpu(load: Load, process: psutil.Process, nodes: Sequence[psutil.Process]) -> Sample:
    """Run the load, and return its rate and the CPU time per request."""
    process_before, nodes_before = cpu_seconds(process), sum(map(cpu_seconds, nodes))
    rate, requests = load()
    process_s, nodes_s = cpu_seconds(process) - process_before, sum(map(cpu_seconds, nodes)) - nodes_before
    return Sample(rate, 1e6 * process_s / requests, 1e6 * nodes_s / requests)


def summarize(samples: Mapping[tuple[str, str], Sequence[Sample]], redis_version: str, connections: int) -> Comparison:
    """Reduce the rounds of each command and system to medians."""
    rows = [
        Row(command, system, *(round(median(figures), 1) for figures in zip(*map(astuple, rounds), strict=True)))
        for (command, system), rounds in samples.items()
    ]
    for row in rows:
        row.rates = [sample.ops_s for sample in samples[row.command, row.system]]
    ratios = {}
    for command in COMMANDS:
        pairs = zip(samples[command, GATEWAY], samples[command, NATIVE], strict=True)
        ratios[command] = round(median(gateway.ops_s / native.ops_s for gateway, native in pairs), 3)
    return Comparison(rows, ratios, redis_version, connections)


def show(comparison: Comparison) -> None:
    show_rows(("COMMAND", "SYSTEM", "OPS/S", "PROCESS US", "NODES US"), comparison.results)
    for command, ratio in comparison.ratios.items():
        verdict = "" if ratio >= RATIO_MIN else " (MISSED)"
        print(f"{command}: the gateway reaches {ratio:.2f} of AsyncClient; the target is {RATIO_MIN}{verdict}")
