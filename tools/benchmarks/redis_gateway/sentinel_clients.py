"""Compare how soon Sentinel clients resume after their server fails: on zdynamo, and on Redis with Sentinel.

redis-py, ioredis and node-redis run at the same time, with the settings of docs/guide/redis-failover.md, and each sets
new keys one after another. Each system has three servers in separate network namespaces, which requires root. The
server that the clients use is killed, frozen (SIGSTOP), isolated from the other servers, or unreachable for everyone.
Each measurement starts a new system, and finally looks up every acknowledged key on the surviving servers.

Exits with 1 if zdynamo loses an acknowledged write. Gaps are only reported.

    tools/bench.py sentinel-clients
    tools/bench.py sentinel-clients --faults kill --systems zdynamo --rounds 5 --json
    tools/bench.py report --only sentinel                write the results to the benchmarks page
"""

import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import pairwise, product
from typing import Annotated, Literal, get_args

import psutil
from harness.cluster import run_folder, wait_until
from harness.hosts import Hosts, Link
from harness.measurement import Rounds, alternate
from harness.output import format_figure, show_rows
from harness.redis_connection import Address, RedisConnection
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.failures.clusters import NAMES, zdynamo
from benchmarks.redis_gateway.sentinels import REDIS_PORT, SENTINEL_PORT, running_sentinels
from benchmarks.redis_gateway.servers import RedisServer, find_program, query, signal_all
from benchmarks.redis_gateway.writers import LIBRARIES, count_failed, example_of, library_version, writing
from benchmarks.systems.system import version_of

Fault = Literal["kill", "freeze", "isolate", "unreachable"]
System = Literal["zdynamo", "Redis"]

VICTIM = NAMES[0]  # The first sentinel of every client, and the server that it names.
STEADY_WRITES = 20  # Each client makes this many writes before the fault, and after the failover.
RECOVERY_SECONDS = 60.0  # The run fails if a client has not resumed after this long.
GAP_TARGETS_MS = {"kill": 1_000, "freeze": 10_000, "isolate": 10_000, "unreachable": 10_000}


class Options(Struct):
    faults: Annotated[Sequence[Fault], "faults to inject"] = get_args(Fault)
    systems: Annotated[Sequence[System], "systems to measure"] = get_args(System)
    seconds: Annotated[float, "minimum duration of each fault, which lasts until all clients have resumed"] = 5.0
    rounds: Rounds = 3
    down_after_ms: Annotated[int, "Sentinel's down-after-milliseconds; the default equals the gateway's"] = 3_000
    redis: RedisServer = "redis-server"


class Figures(Struct):
    """The results of one measurement."""

    gaps_ms: dict[str, int]  # By library, the longest interval between acknowledged writes.
    acknowledged: int
    lost: int
    failed: int | None = None  # None in a saved run that did not count them.


class Row(Struct):
    """The results of one system under one fault."""

    fault: Fault
    system: System
    rounds: list[Figures]

    def describe_gap(self, library: str) -> str:
        """Return the median gap in seconds, with the range in parentheses."""
        gaps = [figures.gaps_ms[library] / 1000 for figures in self.rounds]
        return format_figure(gaps)

    def describe_failed(self) -> str:
        counts = [figures.failed for figures in self.rounds if figures.failed is not None]
        return f"{sum(counts):,}" if counts else "not counted"


class Comparison(CheckedResult):
    """The results of a run."""

    results: list[Row]
    versions: dict[str, str]  # Of Redis and each library.
    down_after_ms: int

    def tabulate(self) -> list[list[str]]:
        """Return a header and one row per fault and system."""
        libraries = [f"{library} {self.versions[library]}" for library in LIBRARIES]
        table = [["Fault", "System", *libraries, "Lost writes", "Failed writes"]]
        for row in self.results:
            lost, acknowledged = sum(each.lost for each in row.rounds), sum(each.acknowledged for each in row.rounds)
            gaps = map(row.describe_gap, LIBRARIES)
            table.append([row.fault, row.system, *gaps, f"{lost:,} of {acknowledged:,}", row.describe_failed()])
        return table


class Servers(Struct):
    """A running system."""

    sentinels: list[Address]
    victim_processes: list[psutil.Process]

    def named_master(self, index: int) -> Address | None:
        """Return the address that one sentinel names, if any."""
        reply = query(self.sentinels[index], "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
        return (reply[0].decode(), int(reply[1])) if reply else None


def run(options: Options) -> Comparison:
    program = find_program(options.redis)

    def measure_system(fault: Fault, system: System) -> Figures:
        with Hosts(NAMES) as hosts:
            start = _gateways(hosts) if system == "zdynamo" else _sentinels(hosts, program, options.down_after_ms)
            with start as servers:
                return measure(servers, hosts, fault, options.seconds)

    measurements = {case: partial(measure_system, *case) for case in product(options.faults, options.systems)}
    rows = [Row(*case, rounds) for case, rounds in alternate(options.rounds, measurements, "failing servers").items()]
    problems = [
        f"zdynamo, {row.fault}: {figures.lost} acknowledged writes were lost"
        for row in rows
        for figures in row.rounds
        if row.system == "zdynamo" and figures.lost
    ]
    versions = {"Redis": version_of(program)} | {library: library_version(library) for library in LIBRARIES}
    return Comparison(rows, versions, options.down_after_ms, problems=problems)


def measure(servers: Servers, hosts: Hosts, fault: Fault, seconds: float) -> Figures:
    """Fail the victim while the clients write. Raises: ClusterFailed, SystemFailed, WrongUsage."""
    victim = (hosts.ip(VICTIM), REDIS_PORT)
    wait_until(lambda: all(servers.named_master(index) == victim for index in range(len(NAMES))))
    with run_folder("writers") as folder, ExitStack() as stack:
        stack.callback(signal_all, servers.victim_processes, signal.SIGKILL)  # A frozen process would outlive the run.
        writers = {
            library: stack.enter_context(writing(library, example_of(library, servers.sentinels), folder))
            for library in LIBRARIES
        }
        wait_until(lambda: all(writer.count_after(0) >= STEADY_WRITES for writer in writers.values()))
        failed_at_s = time.time()
        _inject(fault, servers, hosts)
        time.sleep(seconds)
        wait_until(lambda: servers.named_master(1) not in (victim, None), RECOVERY_SECONDS)
        switched_at_s = time.time()
        wait_until(
            lambda: all(writer.count_after(switched_at_s) >= STEADY_WRITES for writer in writers.values()),
            RECOVERY_SECONDS,
        )
        writes = {library: writer.acknowledged() for library, writer in writers.items()}
    keys = [key for each in writes.values() for key in each]
    host, port = servers.named_master(1) or victim
    with RedisConnection(port, host=host) as master:
        lost = sum(not master.call("EXISTS", key) for key in keys)
    gaps_ms = {library: _longest_gap_ms(each, failed_at_s) for library, each in writes.items()}
    return Figures(gaps_ms, len(keys), lost, failed=sum(map(count_failed, writes.values())))


def _longest_gap_ms(writes: dict[str, float], after_s: float) -> int:
    return round(1000 * max(later - earlier for earlier, later in pairwise(writes.values()) if later > after_s))


def _inject(fault: Fault, servers: Servers, hosts: Hosts) -> None:
    if fault in ("kill", "freeze"):
        signal_all(servers.victim_processes, signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
    else:
        hosts.impair(hosts.links_of(VICTIM, Link(loss=1), clients=fault == "unreachable"))


@contextmanager
def _gateways(hosts: Hosts) -> Iterator[Servers]:
    addresses = [(hosts.ip(name), REDIS_PORT) for name in NAMES]
    flags = [f"--redis-port={REDIS_PORT}", *(f"--redis-gateway={host}:{port}" for host, port in addresses)]
    with zdynamo(hosts, sys.executable, flags) as cluster:
        wait_until(lambda: all(query(address, "SET ready 1") == "OK" for address in addresses))
        node = psutil.Process(cluster.processes[VICTIM].pid)
        yield Servers(addresses, [node, *node.children()])


@contextmanager
def _sentinels(hosts: Hosts, program: str, down_after_ms: int) -> Iterator[Servers]:
    with running_sentinels(hosts, program, down_after_ms) as servers:
        addresses = [(hosts.ip(name), SENTINEL_PORT) for name in NAMES]
        yield Servers(addresses, [psutil.Process(each.process.pid) for each in servers[VICTIM]])


def show(comparison: Comparison) -> None:
    header, *rows = comparison.tabulate()
    show_rows([cell.upper() for cell in header], rows)
    for row in (row for row in comparison.results if row.system == "zdynamo"):
        longest_ms, target_ms = max(max(each.gaps_ms.values()) for each in row.rounds), GAP_TARGETS_MS[row.fault]
        verdict = "" if longest_ms <= target_ms else " (MISSED)"
        print(f"{row.fault}: zdynamo's longest gap is {longest_ms:,} ms; the target is {target_ms:,} ms{verdict}")
