"""Measure goodput, retries and recovery when the nodes are the bottleneck.

Each node is limited to a share of a core. The capacity is the goodput with 256 gets and puts in flight. Several client
processes then offer shares of it, regardless of the responses. All versions of zdynamo receive the same rates, which
follow the highest of their capacities.

  steady  Each of --loads. After the highest, the load returns to 50%, and the recovery is measured.
  stall   At 50%, all nodes stop for --stall-seconds. The figures cover the stall and the recovery.

The recovery lasts until the last call that failed or took over a second was due. Attempts are the gets and puts at the
clients' sockets per sent call, and include hedges and confirmations. Latencies are in milliseconds, and count from the
intended send time.

Exits with 1 if this checkout failed a request at a steady 50% or less, or if overloaded nodes had CPU time to spare.

    tools/bench.py overload --baseline 0.7
    tools/bench.py overload --work steady --nodes 5 --loads 2 --baseline HEAD~1 --rounds 3 --json
"""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Annotated, Literal

from harness.cluster import node_status, run_folder, wait_until
from harness.cpu_limit import cpu_limit
from harness.large_data import put_keys
from harness.measurement import Keys, alternate
from harness.output import show_rows
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import asdict

from benchmarks.open_loop import counting_node, targets
from benchmarks.open_loop.clients import Interval, running_clients, summarize
from benchmarks.open_loop.targets import CURRENT, Zdynamo
from benchmarks.open_loop.worker import Call
from zdynamo.console import note
from zdynamo.devtools.local_cluster import ClusterFailed

Work = Literal["steady", "stall"]

NORMAL_LOAD = 0.5  # Before each measurement, and during a stall and a recovery.
WARM_UP_SHARE = 0.2  # Of --seconds.
SLOW_SECONDS = 1.0
SATURATED_SHARE = 0.8  # Nodes that use less of their CPU limit are not the bottleneck.
HANDOFF_SECONDS = 120.0


class Options(Struct):
    work: Annotated[Sequence[Work], "situations"] = ("steady", "stall")
    nodes: Annotated[Sequence[int], "cluster sizes"] = (3, 5)
    cores: Annotated[float, "CPU limit of each node"] = 0.1
    clients: Annotated[int, "number of client processes"] = 4
    loads: Annotated[Sequence[float], "offered rates, as shares of the capacity"] = (0.5, 1.0, 1.5, 2.0)
    capacity: Annotated[float, "assume this many requests per second as the capacity (default: measured)"] = 0.0
    keys: Keys = 10_000
    seconds: Annotated[float, "duration of each steady load"] = 10.0
    stall_seconds: Annotated[float, "duration of the stall"] = 3.0
    recovery_seconds: Annotated[float, "time for which a recovery is observed"] = 12.0
    rounds: Annotated[int, "number of rounds, in which the versions alternate"] = 1
    baseline: targets.Baselines = ()
    expiring: Annotated[int, "no effect; the command service-level measures a wave of expiries"] = 0


class Row(Interval, kw_only=True):
    """One round of one system at one load."""

    system: str
    nodes: int
    work: Work
    load: float  # The offered rate, as a share of `capacity_s`.
    capacity_s: float
    recovery_s: float | None
    hints: int  # This count and the next include the warm-up and the recovery.
    without_majority: int

    @property
    def goodput_percent(self) -> float:
        return 100 * self.served_s / self.capacity_s


class Result(CheckedResult):
    cores: float
    clients: int
    stall_seconds: float
    recovery_seconds: float
    rows: list[Row] = []

    @property
    def capacity_s(self) -> float:
        """The capacity of the first cluster size."""
        return self.rows[0].capacity_s


def run(options: Options) -> Result:
    """Measure each load on each system. Raises: ClusterFailed, RequestError, SystemFailed, WrongUsage."""
    pythons = targets.find_interpreters(options.baseline)
    result = Result(options.cores, options.clients, options.stall_seconds, options.recovery_seconds)
    for nodes in options.nodes:
        with ExitStack() as stack:
            clusters = {name: stack.enter_context(started(each, nodes, options.keys)) for name, each in pythons.items()}
            result.rows += _compare(clusters, options)
    result.problems = [problem for row in result.rows for problem in find_problems(row, options.cores)]
    return result


def find_problems(row: Row, cores: float) -> Iterator[str]:
    if row.system != CURRENT or row.work != "steady":
        return
    if row.failed and row.load <= NORMAL_LOAD:
        yield f"{row.nodes} nodes failed {row.failed:,} requests at {row.load:.0%} of the capacity"
    used = row.node_cores / (row.nodes * cores)
    if row.load > 1 and used < SATURATED_SHARE:
        yield f"{row.nodes} nodes used only {used:.0%} of their CPU limit at {row.load:.0%}: lower --cores"


def recovery_time(calls: Sequence[Call], since_s: float) -> float:
    """Return the seconds from `since_s` until the last call that failed or was slow was due."""
    return max([0.0, *(call.due_s - since_s for call in calls if call.latency_s > SLOW_SECONDS)])


@contextmanager
def started(python: str, nodes: int, keys: int) -> Iterator[Zdynamo]:
    """Yield a filled cluster whose nodes count the writes without a majority. Raises: ClusterFailed."""
    with (
        run_folder("overload") as folder,
        Zdynamo(python, folder, keys=keys, nodes=nodes, module=counting_node.__name__) as cluster,
    ):
        cluster.start_and_open()
        put_keys(cluster, keys)
        yield cluster


def _compare(clusters: Mapping[str, Zdynamo], options: Options) -> Iterator[Row]:
    capacity_s = options.capacity or max(_measure_capacity(name, each, options) for name, each in clusters.items())
    for work in options.work:
        for load in options.loads if work == "steady" else [NORMAL_LOAD]:
            measure = partial(_measure, work=work, load=load, capacity_s=capacity_s, options=options)
            versions = {name: partial(measure, name, cluster) for name, cluster in clusters.items()}
            for rows in alternate(options.rounds, versions, f"{work} at {load:.0%}").values():
                yield from rows


def _measure_capacity(name: str, cluster: Zdynamo, options: Options) -> float:
    with (
        running_clients(cluster.python, cluster.plan, options.clients) as clients,
        cpu_limit(cluster.processes, options.cores),
    ):
        capacity_s = clients.measure_capacity(options.seconds / 2)
    note(f"{name}, {len(cluster.processes)} nodes: the capacity is {capacity_s:,.0f} requests per second")
    return capacity_s


def _measure(name: str, cluster: Zdynamo, *, work: Work, load: float, capacity_s: float, options: Options) -> Row:
    has_recovery = work == "stall" or NORMAL_LOAD < load == max(options.loads)
    before = _count_when_recovered(cluster)
    with (
        running_clients(cluster.python, cluster.plan, options.clients) as clients,
        cpu_limit(cluster.processes, options.cores) as stall,
    ):
        clients.offer(rate=min(load, NORMAL_LOAD) * capacity_s)
        time.sleep(WARM_UP_SHARE * options.seconds)
        first = clients.read_usage(cluster.processes)
        if work == "stall":
            stall.set()
            time.sleep(options.stall_seconds)
            stall.clear()
        else:
            clients.offer(rate=load * capacity_s)
            time.sleep(options.seconds)
        relieved = clients.read_usage(cluster.processes)
        if has_recovery:
            clients.offer(rate=NORMAL_LOAD * capacity_s)
            time.sleep(options.recovery_seconds)
        last = clients.read_usage(cluster.processes) if work == "stall" else relieved
        trace = clients.finish()
    if any(each.poll() is not None for each in cluster.processes):
        raise ClusterFailed(f"a node of {name} exited during the measurement")
    counts = _count_when_recovered(cluster) - before
    row = Row(
        system=name,
        nodes=len(cluster.processes),
        work=work,
        load=load,
        capacity_s=capacity_s,
        recovery_s=recovery_time(trace.calls, relieved.at_s) if has_recovery else None,
        hints=counts["hints.replayed"],
        without_majority=counts[counting_node.WITHOUT_MAJORITY],
        **asdict(summarize(trace, first, last)),
    )
    note(f"{name}, {row.nodes} nodes, {work} at {load:.0%}: goodput {row.goodput_percent:.0f}%, {row.failed:,} failed")
    return row


def _count_when_recovered(cluster: Zdynamo) -> Counter[str]:
    """Wait until all nodes are up and have delivered their hints, and return the sums of their counters."""
    totals: Counter[str] = Counter()
    cluster.wait_ready(HANDOFF_SECONDS)
    wait_until(lambda: not any(node_status(child).hints for child in cluster.children), HANDOFF_SECONDS)
    for child in cluster.children:
        totals.update(node_status(child).counters)
    return totals


def show(result: Result) -> None:
    columns = {
        "SYSTEM": "system", "N": "nodes", "WORK": "work", "LOAD": "load", "GOODPUT %": "goodput_percent",
        "FAILED": "failed", "P50": "p50_ms", "P99": "p99_ms", "ATTEMPTS": "attempts", "RECOVERY S": "recovery_s",
        "HINTS": "hints", "NO MAJORITY": "without_majority", "CLIENT CORES": "client_cores", "NODES": "node_cores",
        "OTHER": "other_cores", "STOLEN": "stolen_cores",
    }  # fmt: skip
    show_rows(list(columns), ([getattr(row, name) for name in columns.values()] for row in result.rows))
