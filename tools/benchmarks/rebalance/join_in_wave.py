"""Check that a fourth node joins during a wave of expiries, while a client sends half of the cluster's capacity.

The join lasts from the start of the node until the former owners have removed the partitions that moved.

Exits with 1 if a request failed, a node reported a stall, or the wave ended before the join.

    tools/bench.py join-in-wave
    tools/bench.py join-in-wave --keys 1000000 --expiring 500000 --json
"""

import asyncio
import time
from functools import partial
from typing import Annotated

from harness.cluster import KillableCluster, description_of, node_status, wait_until
from harness.large_data import put_expiring
from harness.measurement import Keys, percentile
from harness.output import show_rows
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.rebalance.grow import is_rebalanced
from benchmarks.volume.steady_load import TIMEOUT_SECONDS, Load, on_new_cluster
from zdynamo.devtools.local_cluster import ClusterFailed

POLL_SECONDS = 1.0
STORING_SHARE = 1 / 3  # The wave is scheduled to leave time for storing its keys at this share of the capacity.


class Options(Struct):
    keys: Keys = 20_000
    expiring: Annotated[int, "number of keys in the wave"] = 40_000
    load: Annotated[float, "client rate, as a share of the capacity"] = 0.5
    seconds: Annotated[float, "duration of the measurement of the capacity"] = 2.0


class Result(CheckedResult):
    ops_s: float
    joined_s: float
    unreaped: int  # On the node with the most, at the end of the join.
    p99_ms: float


def run(options: Options) -> Result:
    """Measure one join. Raises: ClusterFailed, RequestError."""
    result, errors = on_new_cluster(options.keys, partial(_measure, options))
    result.problems += [f"{number:,} requests failed with {kind}" for kind, number in errors.items()]
    if not result.unreaped:
        result.problems.append("the wave ended before the join: the join waited for it, or --expiring is too low")
    return result


async def _measure(options: Options, cluster: KillableCluster, load: Load) -> Result:
    capacity_s = await _measure_capacity(load, options.seconds)
    await _start_wave(cluster, options.expiring, capacity_s)
    load.rate = options.load * capacity_s
    load.latencies.clear()
    async with load.running():
        joined_s = await asyncio.to_thread(_join, cluster)
        unreaped = await asyncio.to_thread(_unreaped_keys, cluster)
    return Result(load.rate, joined_s, unreaped, 1000 * percentile(load.latencies, 0.99))


async def _measure_capacity(load: Load, seconds: float) -> float:
    """Return the requests per second of a closed loop, after a warm-up."""
    await load.measure_maximum(seconds / 4)
    return await load.measure_maximum(seconds)


async def _start_wave(cluster: KillableCluster, keys: int, capacity_s: float) -> None:
    """Store keys that expire together, and return when the first has been reaped. Raises: ClusterFailed."""
    expires_at_s = time.time() + max(1.0, keys / (STORING_SHARE * capacity_s))
    await asyncio.to_thread(put_expiring, cluster, keys, at_s=expires_at_s)
    await asyncio.to_thread(wait_until, partial(_has_reaped, cluster), TIMEOUT_SECONDS)


def _has_reaped(cluster: KillableCluster) -> bool:
    return any(node_status(child).counters.get("tombstones.reaped") for child in cluster.children)


def _unreaped_keys(cluster: KillableCluster) -> int:
    """Return the largest number of the wave's keys that a node still stores. Raises: RequestError."""
    return max(node_status(child).counters["tombstones.waiting"] for child in cluster.children)


def _join(cluster: KillableCluster) -> float:
    """Add a node, and return the seconds until the end of the cleanup. Raises: ClusterFailed."""
    start_s = time.monotonic()
    cluster.join("d")
    while not is_rebalanced(cluster):
        for child in cluster.children:
            status = description_of(child)
            if status and status.counters.get("rebalance.stalled"):
                raise ClusterFailed(f"node {child.name} reports that the join has stalled")
        if time.monotonic() > start_s + TIMEOUT_SECONDS:
            raise ClusterFailed(f"the join did not complete within {TIMEOUT_SECONDS:.0f} s")
        time.sleep(POLL_SECONDS)
    return time.monotonic() - start_s


def show(result: Result) -> None:
    show_rows(("OPS/S", "JOINED S", "UNREAPED KEYS", "P99 MS"), [result])
