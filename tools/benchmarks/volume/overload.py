"""Measure requests below and above the capacity of three nodes, during a compaction and a wave of expiries.

The capacity is the rate of one AsyncClient with 256 gets and puts in flight. The client then sends shares of that rate
regardless of the responses. Latencies are in milliseconds, and count from the intended send time.

  control     The tool starts no background work.
  compaction  All nodes compact their whole stores at once. The measurement lasts until they have finished.
  bounded     A control above the capacity, in which the program skips requests while 512 are pending.
  wave        The nodes remove keys that expired at the same time.

Exits with 1 if a request failed below the capacity, or if the wave ended before its measurements.

    tools/bench.py overload                      a million keys of 100 bytes
    tools/bench.py overload --loads 0.8 --json
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Annotated, Literal

from harness.cluster import REQUEST_MS, KillableCluster, node_status
from harness.large_data import put_expiring
from harness.measurement import Keys, percentile
from harness.output import show_rows
from harness.resources import processes_of
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.volume.steady_load import POLL_SECONDS, Load, on_new_cluster
from zdynamo.admin.rpc import ask
from zdynamo.console import note
from zdynamo.devtools.local_cluster import ClusterFailed
from zdynamo.protocol.client import Compact, CompactionProgress

Work = Literal["control", "compaction", "bounded", "wave"]

WAVE_ENDED = "the wave ended before its measurements: raise --expiring"
PENDING_MAX = 512
STORING_SHARE = 1 / 3  # The wave is scheduled to leave time for storing its keys at this share of the capacity.


class Options(Struct):
    keys: Keys = 1_000_000
    expiring: Annotated[int, "number of keys in the wave"] = 30_000
    loads: Annotated[Sequence[float], "client rates, as shares of the capacity"] = (0.5, 1.2)
    seconds: Annotated[float, "duration of each measurement other than a compaction"] = 12.0


class Row(Struct):
    work: Work
    load: float  # The offered rate, as a share of the capacity.
    seconds: float
    served_s: float
    p99_ms: float
    failed: int  # Like the p99, it includes the requests that were still pending at the end.
    client_cores: float
    node_cores: float  # Of all nodes together.


class Result(CheckedResult):
    capacity_s: float
    rows: list[Row] = []


def run(options: Options) -> Result:
    """Measure all rows on one new cluster. Raises: ClusterFailed, RequestError."""
    result, _ = on_new_cluster(options.keys, partial(_measure, options))
    for row in result.rows:
        if row.failed and row.load < 1:
            result.problems.append(f"{row.work}: {row.failed:,} requests failed at {row.load:.0%} of the capacity")
    return result


async def _measure(options: Options, cluster: KillableCluster, load: Load) -> Result:
    result = Result(await measure_capacity(load, options.seconds / 3))
    wait = partial(asyncio.sleep, options.seconds)

    async def add_row(work: Work, share: float, until: Callable[[], Awaitable[None]]) -> None:
        note(f"measuring {work} at {share:.0%} of {result.capacity_s:,.0f} requests per second")
        load.rate = share * result.capacity_s
        result.rows.append(await _measure_row(cluster, load, work, share, until))

    for share in options.loads:
        await add_row("control", share, wait)  # Its puts give every table some garbage.
        await add_row("compaction", share, partial(asyncio.to_thread, _compact, cluster))
        if share > 1:
            await add_row("bounded", share, wait)
    await start_wave(cluster, load, options.expiring, result.capacity_s)
    for share in options.loads:
        await add_row("wave", share, wait)
    if not unreaped_keys(cluster):
        result.problems.append(WAVE_ENDED)
    return result


async def _measure_row(
    cluster: KillableCluster, load: Load, work: Work, share: float, until: Callable[[], Awaitable[None]]
) -> Row:
    def read_totals() -> tuple[float, ...]:
        nodes_cpu_s = sum(node.sample().cpu_s for node in processes_of(cluster))
        return time.monotonic(), load.served, time.process_time(), nodes_cpu_s

    load.latencies.clear()
    load.errors.clear()
    async with load.running(PENDING_MAX if work == "bounded" else math.inf):
        before = read_totals()
        await until()
        after = read_totals()
    seconds, *increases = (last - first for first, last in zip(before, after, strict=True))
    served_s, client_cores, node_cores = (increase / seconds for increase in increases)
    p99_ms = 1000 * percentile(load.latencies, 0.99)
    return Row(work, share, seconds, served_s, p99_ms, load.errors.total(), client_cores, node_cores)


async def measure_capacity(load: Load, seconds: float) -> float:
    """Return the requests per second of a closed loop, after a warm-up."""
    await load.measure_maximum(seconds / 4)
    return await load.measure_maximum(seconds)


async def start_wave(cluster: KillableCluster, load: Load, keys: int, capacity_s: float) -> None:
    """Store keys that expire together, and return when the first has been reaped. Raises: ClusterFailed."""
    expires_at_s = time.time() + max(1.0, keys / (STORING_SHARE * capacity_s))
    await asyncio.to_thread(put_expiring, cluster, keys, at_s=expires_at_s)
    await load.observe_until(lambda nodes: any(each.get("tombstones.reaped") for each in nodes), POLL_SECONDS / 5)


def unreaped_keys(cluster: KillableCluster) -> int:
    """Return the largest number of the wave's keys that a node still stores. Raises: RequestError."""
    return max(node_status(child).counters["tombstones.waiting"] for child in cluster.children)


def _compact(cluster: KillableCluster) -> None:
    """Compact all nodes at once, and wait until they have finished. Raises: ClusterFailed, RequestError."""
    cluster_id = cluster.topology().cluster

    def request_progress(address: str, *, start: bool) -> CompactionProgress:
        return ask(address, lambda request: Compact(request, cluster_id, start), CompactionProgress, REQUEST_MS)

    for address in cluster.addresses:
        request_progress(address, start=True)
    for address in cluster.addresses:
        while not (progress := request_progress(address, start=False)).done:
            time.sleep(POLL_SECONDS)
        if progress.error:
            raise ClusterFailed(f"the compaction of {address} failed because {progress.error}")


def show(result: Result) -> None:
    show_rows(("WORK", "LOAD", "SECONDS", "SERVED/S", "P99", "FAILED", "CLIENT CORES", "NODE CORES"), result.rows)
    print(f"\ncapacity: {result.capacity_s:,.0f} requests per second")
