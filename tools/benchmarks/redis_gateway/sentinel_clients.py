"""Measure how soon Sentinel clients resume after their Redis gateway fails.

redis-py, ioredis and node-redis run at the same time, with the settings of docs/guide/redis-failover.md, and each sets
new keys one after another. The cluster has three servers in separate network namespaces, which requires root. The
server that the clients use is killed, frozen (SIGSTOP), isolated from the other servers, or unreachable for everyone.
Each measurement starts a new cluster, and finally looks up every acknowledged key on the surviving servers.

Exits with 1 if zdynamo loses an acknowledged write. Gaps are only reported.

    tools/bench.py sentinel-clients
    tools/bench.py sentinel-clients --faults kill --rounds 5 --json
"""

import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import pairwise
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
from benchmarks.redis_gateway.sentinels import REDIS_PORT
from benchmarks.redis_gateway.servers import query, signal_all
from benchmarks.redis_gateway.writers import LIBRARIES, count_failed, example_of, library_version, writing

Fault = Literal["kill", "freeze", "isolate", "unreachable"]

VICTIM = NAMES[0]  # The first sentinel of every client, and the server that it names.
STEADY_WRITES = 20  # Each client makes this many writes before the fault, and after the failover.
RECOVERY_SECONDS = 60.0  # The run fails if a client has not resumed after this long.
GAP_TARGETS_MS = {"kill": 1_000, "freeze": 10_000, "isolate": 10_000, "unreachable": 10_000}


class Options(Struct):
    faults: Annotated[Sequence[Fault], "faults to inject"] = get_args(Fault)
    seconds: Annotated[float, "minimum duration of each fault, which lasts until all clients have resumed"] = 5.0
    rounds: Rounds = 3


class Figures(Struct):
    """The results of one measurement."""

    gaps_ms: dict[str, int]  # By library, the longest interval between acknowledged writes.
    acknowledged: int
    lost: int
    failed: int


class Row(Struct):
    """The results of one fault."""

    fault: Fault
    rounds: list[Figures]

    def describe_gap(self, library: str) -> str:
        """Return the median gap in seconds, with the range in parentheses."""
        gaps = [figures.gaps_ms[library] / 1000 for figures in self.rounds]
        return format_figure(gaps)


class Result(CheckedResult):
    """The results of a run."""

    results: list[Row]
    versions: dict[str, str]  # By library.

    def tabulate(self) -> list[list[str]]:
        """Return a header and one row per fault."""
        libraries = [f"{library} {self.versions[library]}" for library in LIBRARIES]
        table = [["Fault", *libraries, "Lost writes", "Failed writes"]]
        for row in self.results:
            lost = sum(each.lost for each in row.rounds)
            acknowledged = sum(each.acknowledged for each in row.rounds)
            failed = sum(each.failed for each in row.rounds)
            gaps = map(row.describe_gap, LIBRARIES)
            table.append([row.fault, *gaps, f"{lost:,} of {acknowledged:,}", f"{failed:,}"])
        return table


class Servers(Struct):
    """The running gateways."""

    sentinels: list[Address]
    victim_processes: list[psutil.Process]

    def named_master(self, index: int) -> Address | None:
        """Return the address that one sentinel names, if any."""
        reply = query(self.sentinels[index], "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
        return (reply[0].decode(), int(reply[1])) if reply else None


def run(options: Options) -> Result:
    def measure_fault(fault: Fault) -> Figures:
        with Hosts(NAMES) as hosts, _gateways(hosts) as servers:
            return measure(servers, hosts, fault, options.seconds)

    measurements = {fault: partial(measure_fault, fault) for fault in options.faults}
    rows = [Row(fault, rounds) for fault, rounds in alternate(options.rounds, measurements, "failing servers").items()]
    problems = [
        f"{row.fault}: {figures.lost} acknowledged writes were lost"
        for row in rows
        for figures in row.rounds
        if figures.lost
    ]
    versions = {library: library_version(library) for library in LIBRARIES}
    return Result(rows, versions, problems=problems)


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
    lost = count_lost(keys, servers.named_master(1) or victim)
    gaps_ms = {library: _longest_gap_ms(each, failed_at_s) for library, each in writes.items()}
    return Figures(gaps_ms, len(keys), lost, failed=sum(map(count_failed, writes.values())))


def count_lost(keys: list[str], server: Address) -> int:
    """Return how many of the acknowledged keys the server lacks."""
    host, port = server
    with RedisConnection(port, host=host) as connection:
        return sum(not connection.call("EXISTS", key) for key in keys)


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


def show(result: Result) -> None:
    header, *rows = result.tabulate()
    show_rows([cell.upper() for cell in header], rows)
    for row in result.results:
        longest_ms, target_ms = max(max(each.gaps_ms.values()) for each in row.rounds), GAP_TARGETS_MS[row.fault]
        verdict = "" if longest_ms <= target_ms else " (MISSED)"
        print(f"{row.fault}: the longest gap is {longest_ms:,} ms; the target is {target_ms:,} ms{verdict}")
