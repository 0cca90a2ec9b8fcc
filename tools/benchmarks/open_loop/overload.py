"""Measure the goodput of many clients beyond a cluster's capacity, and the recovery from a pause of all nodes.

Three RocksDB nodes share a fraction of one core, so that clients on the same machine can overload them. The clients
have the lowest priority, and therefore take no CPU time from the nodes. The capacity is the goodput of one client with
256 calls in flight. The shared capacity divides those calls among all clients, and is lower, because their frames are
smaller. Then all clients send gets and puts regardless of the responses: at half the shared capacity around the
pauses, and afterwards at each multiple of the full capacity in turn, without a rest.

Exits with 1 if this checkout serves less than 60% of the capacity or needs more than 5 s to recover, or if the clients
fall behind their schedule.

    tools/bench.py overload
    tools/bench.py overload --buckets ordinary --times 5 --cores 0.1 --baseline 0.13
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from math import inf
from statistics import median
from typing import Annotated, Literal

import psutil
from harness.cluster import run_folder
from harness.machine import read_busy_seconds
from harness.measurement import Keys, percentile
from harness.output import show_rows
from harness.resources import cpu_seconds
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import asdict, replace

from benchmarks.failures.load import SETUP_MS
from benchmarks.open_loop import targets
from benchmarks.open_loop.clients import IN_FLIGHT, Interval, LoadClient, Usage, running_client, summarize
from benchmarks.open_loop.targets import CURRENT, Zdynamo
from benchmarks.open_loop.throttle import Throttle, throttled
from benchmarks.open_loop.worker import VALUE, Call, Trace
from zdynamo import Client
from zdynamo.cli.console import WrongUsage, note
from zdynamo.cli.devtools.load import BUCKET

Bucket = Literal["ordinary", "linearizable"]

GOODPUT_SHARE_MIN = 0.6
RECOVERY_SECONDS_MAX = 5.0
LAG_MS_MAX = 500  # Clients that start 1% of their calls this late have not offered the load.
PROCESSES = 4  # The clients are divided among them.
LOWEST_PRIORITY = 19
PAUSE_LOAD = 0.5  # As a share of the shared capacity.
STEP_SECONDS = 0.5  # The resolution of the recovery time.
NORMAL_STEPS = 4  # The cluster has recovered at the first of this many consecutive normal steps.
NORMAL_LATENCIES = 2  # In a normal step, no call fails, and the median is at most this multiple of the undisturbed one.


class Options(Struct):
    buckets: Annotated[Sequence[Bucket], "types of bucket"] = ("ordinary", "linearizable")
    times: Annotated[Sequence[float], "offered loads, as multiples of the capacity"] = (1.0, 2.0, 5.0)
    clients: Annotated[int, f"number of clients, a multiple of {PROCESSES}"] = 40
    cores: Annotated[float, "share of one core for all nodes together"] = 0.25
    seconds: Annotated[float, "duration of each load, and of the wait for the recovery"] = 12.0
    pause: Annotated[float, "duration of the pause"] = 4.0
    pauses: Annotated[int, "number of pauses; the median is checked"] = 3
    keys: Keys = 10_000
    baseline: targets.Baselines = ()


class Load(Interval, kw_only=True):
    """The figures at one offered load."""

    times: float
    lag_ms: float  # The p99 of the delay with which the clients started their calls.


class Row(Struct):
    """One system with one type of bucket."""

    system: str
    bucket: Bucket
    capacity_s: float
    shared_capacity_s: float
    loads: list[Load]
    failing_s: list[float | None]  # From the end of each pause until new calls succeed. None if not within --seconds.
    recovery_s: list[float | None]  # Until they are also as fast as before.


class Result(CheckedResult):
    clients: int
    cores: float
    seconds: float
    pause_s: float
    results: list[Row] = []


def run(options: Options) -> Result:
    """Measure each type of bucket on each version. Raises: ClusterFailed, SystemFailed, WrongUsage."""
    if options.clients % PROCESSES:
        raise WrongUsage(f"--clients is {options.clients}: use a multiple of {PROCESSES}")
    if options.cores >= 1:
        raise WrongUsage(f"--cores is {options.cores}: use less than 1")
    result = Result(options.clients, options.cores, options.seconds, options.pause)
    pythons = targets.find_interpreters(options.baseline)
    for bucket in options.buckets:
        for name, python in pythons.items():
            with run_folder("overload") as folder, Zdynamo(python, folder, keys=options.keys) as cluster:
                cluster.start_and_open()
                _fill(cluster, bucket)
                result.results.append(_measure(name, cluster, bucket, options))
    result.problems += [problem for row in result.results for problem in find_problems(row)]
    return result


def find_problems(row: Row) -> Iterator[str]:
    for load in row.loads:
        where = f"{row.bucket}, {load.times:g} times the capacity"
        if load.lag_ms > LAG_MS_MAX:
            yield f"{where}: the clients of {row.system} started calls {load.lag_ms:,.0f} ms late: lower --cores"
        if row.system == CURRENT and load.served_s < GOODPUT_SHARE_MIN * min(1.0, load.times) * row.capacity_s:
            yield f"{where}: the goodput is only {load.served_s / row.capacity_s:.0%} of the capacity"
    if (
        row.system == CURRENT
        and median(inf if each is None else each for each in row.recovery_s) > RECOVERY_SECONDS_MAX
    ):
        yield f"{row.bucket}: the cluster did not recover from the pauses within {RECOVERY_SECONDS_MAX:g} s"


def find_recovery_s(calls: Sequence[Call], undisturbed_s: float, resumed_at_s: float, until_s: float) -> float | None:
    """Return the time from the end of a pause until new calls are served normally, or None if they never are."""
    steps: list[list[Call]] = [[] for _ in range(int((until_s - resumed_at_s) / STEP_SECONDS))]
    for call in calls:
        if 0 <= (index := int((call.due_s - resumed_at_s) // STEP_SECONDS)) < len(steps):
            steps[index].append(call)
    normal_steps = 0
    for index, step in enumerate(steps):
        is_served = bool(step) and not any(call.error for call in step)
        is_normal = is_served and median(call.latency_s for call in step) <= NORMAL_LATENCIES * undisturbed_s
        normal_steps = normal_steps + 1 if is_normal else 0
        if normal_steps == NORMAL_STEPS:
            return (index + 1 - NORMAL_STEPS) * STEP_SECONDS
    return None


def _fill(cluster: Zdynamo, bucket: Bucket) -> None:
    with Client(*cluster.addresses, deadline_ms=SETUP_MS) as client:
        if bucket == "linearizable":
            client.create_bucket(BUCKET, consistency="linearizable")
        client.put_many({b"key-%07d" % number: VALUE for number in range(cluster.plan.keys)}, bucket=BUCKET)


def _measure(name: str, cluster: Zdynamo, bucket: Bucket, options: Options) -> Row:
    with ExitStack() as stack:
        [single] = _start_clients(stack, cluster, clients=1, processes=1)
        probes = _start_clients(stack, cluster, clients=options.clients)
        throttle = stack.enter_context(throttled(cluster.processes, options.cores))
        capacity_s = single.measure_capacity(options.seconds / 2)
        shared_capacity_s = _measure_shared_capacity(probes, options.seconds / 2)
        note(f"{bucket}, {name}: capacity {capacity_s:,.0f} calls per second, shared {shared_capacity_s:,.0f}")
        processes = _start_clients(stack, cluster, clients=options.clients)
        _offer(processes, PAUSE_LOAD * shared_capacity_s)
        pauses = [_pause(throttle, options) for _ in range(options.pauses)]
        usages = [_read_usage(processes, cluster)]
        for times in options.times:
            _offer(processes, times * capacity_s)
            time.sleep(options.seconds)
            usages.append(_read_usage(processes, cluster))
        trace = _finish(processes)
    warm, paused, _ = pauses[0]
    undisturbed_s = summarize(trace, warm, paused).p50_ms / 1000
    periods_s = [(resumed.at_s, resumed.at_s + options.seconds) for _, _, resumed in pauses]
    return Row(
        system=name,
        bucket=bucket,
        capacity_s=capacity_s,
        shared_capacity_s=shared_capacity_s,
        loads=[_summarize_load(trace, *each) for each in zip(options.times, usages, usages[1:], strict=False)],
        failing_s=[find_recovery_s(trace.calls, inf, *each) for each in periods_s],
        recovery_s=[find_recovery_s(trace.calls, undisturbed_s, *each) for each in periods_s],
    )


def _start_clients(stack: ExitStack, cluster: Zdynamo, *, clients: int, processes: int = PROCESSES) -> list[LoadClient]:
    plans = (replace(cluster.plan, clients=clients // processes, seed=seed) for seed in range(processes))
    started = [stack.enter_context(running_client(cluster.python, plan)) for plan in plans]
    for process in started:
        for thread in psutil.Process(process.pid).threads():  # In Linux, each thread has its own priority.
            with suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, thread.id, LOWEST_PRIORITY)
    return started


def _measure_shared_capacity(processes: Sequence[LoadClient], seconds: float) -> float:
    """Return the goodput with `IN_FLIGHT` calls in flight in total, after a warm-up, and finish the processes."""
    for process in processes:
        process.offer(in_flight=IN_FLIGHT // len(processes))
    time.sleep(seconds / 3)
    first = Usage(time.monotonic())
    time.sleep(seconds)
    last = Usage(time.monotonic())
    return summarize(_finish(processes), first, last).served_s


def _finish(processes: Sequence[LoadClient]) -> Trace:
    _offer(processes, 0.0)
    trace = Trace()
    for process in processes:
        part = process.finish()
        trace.calls += part.calls
        trace.attempts += part.attempts
    return trace


def _offer(processes: Sequence[LoadClient], rate: float) -> None:
    for process in processes:
        process.offer(rate=rate / len(processes))


def _pause(throttle: Throttle, options: Options) -> tuple[Usage, Usage, Usage]:
    """Pause the nodes, and wait for their recovery. Return the end of the warm-up, and both ends of the pause."""
    time.sleep(options.seconds / 6)
    warm = Usage(time.monotonic())
    time.sleep(options.seconds / 3)
    paused = Usage(time.monotonic())
    throttle.is_paused = True
    time.sleep(options.pause)
    throttle.is_paused = False
    resumed = Usage(time.monotonic())
    time.sleep(options.seconds)
    return warm, paused, resumed


def _read_usage(processes: Sequence[LoadClient], cluster: Zdynamo) -> Usage:
    clients_s = sum(cpu_seconds(psutil.Process(process.pid)) for process in processes)
    nodes_s = {node.pid: cpu_seconds(psutil.Process(node.pid)) for node in cluster.processes}
    return Usage(time.monotonic(), clients_s, nodes_s, read_busy_seconds(), psutil.cpu_times().steal)


def _summarize_load(trace: Trace, times: float, first: Usage, last: Usage) -> Load:
    lag_s = percentile((call.lag_s for call in trace.calls if first.at_s <= call.due_s < last.at_s), 0.99)
    return Load(times=times, lag_ms=1000 * lag_s, **asdict(summarize(trace, first, last)))


def list_times(times_s: list[float | None]) -> str:
    return ", ".join("none" if each is None else f"{each:g}" for each in times_s)


def show(result: Result) -> None:
    columns = ["BUCKET", "SYSTEM", "TIMES", "GOODPUT %", "FAILED", "P50", "ATTEMPTS", "LAG", "CLIENT CORES", "NODES"]
    loads = [
        [row.bucket, row.system, load.times, 100 * load.served_s / row.capacity_s, load.failed, load.p50_ms,
         load.attempts, load.lag_ms, load.client_cores, load.node_cores]
        for row in result.results for load in row.loads
    ]  # fmt: skip
    show_rows(columns, loads)
    pauses = [
        [
            row.bucket,
            row.system,
            row.capacity_s,
            row.shared_capacity_s,
            *map(list_times, (row.failing_s, row.recovery_s)),
        ]
        for row in result.results
    ]
    show_rows(["BUCKET", "SYSTEM", "CAPACITY", "SHARED", "FAILURES END S", "RECOVERY S"], pauses)
