"""Tables of everyday load, which has few requests in flight."""

import asyncio
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import cycle, product
from pathlib import Path
from shutil import which

from harness.cluster import KillableCluster, run_folder
from harness.measurement import alternate
from peers import parse_row

from benchmarks.systems.etcd import etcd as start_etcd
from benchmarks.systems.fsync_delay import FsyncDelay
from benchmarks.systems.ours import zdynamo
from benchmarks.systems.remote import RemoteSystem
from benchmarks.systems.system import NAMES, VALUE, Sample, SystemFailed, run_calls, sample, version_of
from benchmarks.tables.table import Cell, Figures, Samples, Table
from zdynamo import AsyncClient, Client
from zdynamo.console import WrongUsage
from zdynamo.errors import RequestError

FSYNCS_MS = (0.2, 2, 5)
IN_FLIGHT = (1, 4, 16)
WORKLOADS = ("put-async", "mixed-async", "put-connections", "put-linearizable", "put-redis")
ROWS = tuple(f"{workload}:{count}" for workload, count in product(WORKLOADS, IN_FLIGHT))


def beside_etcd(rounds: int, seconds: float, etcd: str = "etcd", rows: Sequence[str] = ROWS) -> Figures:
    """Measure each row on zdynamo and etcd, at each fsync time. Raises: SystemFailed, WrongUsage."""
    program = find_etcd(etcd)
    starts = (
        partial(zdynamo, list(map(parse_row, rows)), fsync=True),
        partial(start_etcd, program),
    )
    with run_folder("everyday") as folder, ExitStack() as stack:
        delay = FsyncDelay(folder)
        ours, theirs = (
            stack.enter_context(closing(RemoteSystem(sys.executable, each, delay.wrapper))) for each in starts
        )
        ours.wait_ready()
        theirs.wait_ready()

        def measure(row: str, fsync_ms: float, system: RemoteSystem) -> float:
            delay.change(fsync_ms)
            return rate_of(system.measure(parse_row(row), seconds))

        rates = alternate(rounds, {cell: partial(measure, *cell) for cell in product(rows, FSYNCS_MS, (ours, theirs))})
    figures: dict[str, dict[str, Cell]] = {row: {} for row in rows}
    version = version_of(program)
    for row, fsync_ms in product(rows, FSYNCS_MS):
        own = rates[row, fsync_ms, ours]
        figures[row][f"{fsync_ms} ms"] = own
        figures[row][f"{fsync_ms} ms, / etcd {version}"] = ratios_of(own, rates[row, fsync_ms, theirs])
    return figures


def find_etcd(etcd: str) -> str:
    """Return the absolute path of the executable. Raises: WrongUsage."""
    if not (program := which(etcd)):
        raise WrongUsage(f"{etcd} was not found: install it, or pass --etcd PATH")
    return str(Path(program).absolute())


def batching(rounds: int, seconds: float) -> Samples:
    """Compare two ways to keep one client's puts in one batch with the default routing. Raises: SystemFailed."""
    with _cluster(priority=0) as plain, _cluster(priority=1) as prioritized:
        remedies = {"`lww` bucket": (plain, "lww"), "`node.priority` on one node": (prioritized, "default")}
        targets = {"default": (plain, "default"), **remedies}
        cells = product(IN_FLIGHT, targets)
        rates = alternate(
            rounds, {(count, name): partial(_put, *targets[name], count, seconds) for count, name in cells}
        )
    return {
        str(count): {name: ratios_of(rates[count, name], rates[count, "default"]) for name in remedies}
        for count in IN_FLIGHT
    }


@contextmanager
def _cluster(*, priority: int) -> Iterator[str]:
    """Start three nodes, of which the first has this priority, and yield its address."""
    with run_folder("batching") as folder, KillableCluster(nodes=3, folder=folder, memory=False, http=False) as cluster:
        cluster.children[0].environment |= {"ZDYNAMO_NODE_PRIORITY": str(priority)}
        cluster.start_and_open()
        with Client(*cluster.addresses, deadline_ms=60_000) as client:
            client.create_bucket("lww", conflict="lww")
        yield cluster.addresses[0]


def _put(address: str, bucket: str, in_flight: int, seconds: float) -> float:
    client = AsyncClient(address)
    names = cycle(NAMES)
    run = partial(run_calls, lambda: client.put(next(names), VALUE, bucket=bucket), RequestError, in_flight)
    with asyncio.Runner() as runner:
        try:
            return rate_of(sample(lambda duration_s: runner.run(run(duration_s)), seconds))
        finally:
            runner.run(client.close())


def rate_of(measured: Sample) -> float:
    if measured.errors:
        raise SystemFailed(f"{measured.errors} requests failed during the measurement")
    return measured.ops_s


def ratios_of(rates: list[float], references: list[float]) -> list[float]:
    return [rate / reference for rate, reference in zip(rates, references, strict=True)]


TABLES = {
    "everyday": Table(
        title="Few requests in flight",
        description="""The workloads of the [comparison](#comparison-with-etcd-and-redis), by fsync time: zdynamo's
        operations per second with `durability = "always"`, and their ratio to etcd's. Mixed rows are half gets.
        `AsyncClient` is compared with aetcd. The linearizable and gateway rows use minimal clients, and the others
        compare the load generator with a minimal client.

        **The disks are emulated.** Data is in memory, and a seccomp filter delays each fsync of both systems. Where
        fsyncs are short, the shared cores limit both.""",
        arrange=lambda figures: {"Workload": {parse_row(row).title: cells for row, cells in figures.items()}},
        measure=beside_etcd,
        seconds=0.5,
    ),
    "batching": Table(
        title="Routing of puts",
        description="""A client with fewer than 64 requests in flight sends each put without a context to its key's
        first owner, which [avoids siblings](../consistency.md#contexts) but splits its batches. Puts with a context and
        puts in `lww` buckets are not affected.

        #### Keeping puts in one batch

        The table gives the put throughput of one `AsyncClient`, relative to first-owner routing, with the default
        durability. A node with the highest priority coordinates all such puts of its keys, which limits a cluster with
        many clients.""",
        corner="Puts in flight",
        measure=batching,
        rounds=5,
        seconds=0.5,
    ),
}
