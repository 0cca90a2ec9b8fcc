"""Measure the latency of clients while all three nodes compact their whole stores at once.

Replicas count the same garbage, so their automatic compactions also start together. One AsyncClient sends gets and puts
at a fixed rate. Latencies are in milliseconds, and count from the intended send time.

Exits with 1 if a request failed.

    tools/bench.py compaction                    a million keys of 100 bytes
    tools/bench.py compaction --rate 2000 --json
"""

import asyncio
import time
from functools import partial
from typing import Annotated

from harness.cluster import KillableCluster
from harness.measurement import Keys, percentile
from harness.output import show_summary
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.rebalance.throttle import Load, on_new_cluster
from zdynamo.admin.rpc import ask
from zdynamo.protocol.client import Compact, CompactionProgress

WARMUP_SHARE = 0.1  # Of the duration. Its puts give every table some garbage.
DEADLINE_MS = 5_000


class Options(Struct):
    keys: Keys = 1_000_000
    rate: Annotated[float, "requests per second"] = 3_000.0
    seconds: Annotated[float, "duration of the measurement, from the start of the compactions"] = 24.0


class Result(CheckedResult):
    p50_ms: float
    p99_ms: float
    compacted_s: float | None  # None if a node was still compacting at the end.


def run(options: Options) -> Result:
    result, errors = on_new_cluster(options.keys, partial(_measure, options))
    result.problems += [f"{number:,} requests failed with {kind}" for kind, number in errors.items()]
    return result


async def _measure(options: Options, cluster: KillableCluster, load: Load) -> Result:
    load.rate = options.rate
    async with load.running():
        await load.observe_for(options.seconds * WARMUP_SHARE)
        await asyncio.to_thread(_start_compactions, cluster)
        start_s = time.monotonic()
        polls = await load.observe_until(lambda _: time.monotonic() >= start_s + options.seconds)
    finished = (poll.at_s - start_s for poll in polls if all(each.get("store.compactions") for each in poll.counters))
    p50_ms, p99_ms = (1000 * percentile(load.between(polls), share) for share in (0.5, 0.99))
    return Result(p50_ms, p99_ms, next(finished, None))


def _start_compactions(cluster: KillableCluster) -> None:
    cluster_id = cluster.topology().cluster
    for address in cluster.addresses:
        ask(address, lambda request: Compact(request, cluster_id, start=True), CompactionProgress, DEADLINE_MS)


def show(result: Result) -> None:
    compacted = "not finished" if result.compacted_s is None else f"{result.compacted_s:.1f}"
    show_summary({"p50, ms": f"{result.p50_ms:.1f}", "p99, ms": f"{result.p99_ms:.1f}", "compactions, s": compacted})
