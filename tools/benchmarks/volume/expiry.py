"""Check that reaping keeps up with the full rate of puts that have a short TTL.

One client puts new keys on three RocksDB nodes as fast as they accept them. The backlog is the number of keys on the
node that stores the most. It includes the tombstones that a linearizable bucket keeps for 60 s. Each row averages a
twentieth of the run, which by default spans about two sweeps.

Exits with 1 if the backlog at the end exceeds 1.2 times that after a fifth of the run.

    tools/bench.py expiry                      ten minutes
    tools/bench.py expiry --consistency linearizable --json
"""

import asyncio
import os
import time
from collections import Counter
from itertools import count
from statistics import mean
from typing import Annotated, Literal

from harness.cluster import READY_SECONDS, KillableCluster, node_status, running_cluster
from harness.measurement import InFlight
from harness.output import show_rows, show_summary, track
from harness.runner import CheckedResult
from msgspec import Struct

from zdynamo.client import AsyncClient, Client

BUCKET = "sessions"
ROWS = 20
FIFTH = ROWS // 5 - 1  # The row that ends after a fifth of the run.
BATCH = 64
POLL_SECONDS = 0.5
GROWTH_MAX = 1.2


class Options(Struct):
    consistency: Annotated[Literal["eventual", "linearizable"], "consistency of the bucket"] = "eventual"
    seconds: Annotated[float, "duration of the run"] = 600.0
    ttl_ms: Annotated[int, "TTL of each key"] = 1_000
    value_bytes: Annotated[int, "size of each value"] = 100
    in_flight: InFlight = 1_024


class Row(Struct):
    until_s: float
    puts_s: float
    backlog: int


class Result(CheckedResult):
    rows: list[Row]
    failed_puts: int

    @property
    def growth(self) -> float:
        return self.rows[-1].backlog / max(1, self.rows[FIFTH].backlog)


def run(options: Options) -> Result:
    result = measure(options)
    if result.growth > GROWTH_MAX:
        result.problems.append(f"the backlog grew by a factor of {result.growth:.2f}, more than {GROWTH_MAX}")
    return result


def measure(options: Options) -> Result:
    """Apply the load to a new cluster. Raises: ClusterFailed."""
    with running_cluster("expiry", memory=False) as cluster:
        with Client(*cluster.addresses, deadline_ms=int(READY_SECONDS * 1000)) as client:
            client.create_bucket(BUCKET, consistency=options.consistency)
        return asyncio.run(_write_and_observe(cluster, options))


async def _write_and_observe(cluster: KillableCluster, options: Options) -> Result:
    puts: Counter[str] = Counter()
    numbers = count()

    async def write(client: AsyncClient) -> None:
        while True:
            values = {f"session-{next(numbers)}": os.urandom(options.value_bytes) for _ in range(BATCH)}
            results = await client.put_many(values, bucket=BUCKET, ttl_ms=options.ttl_ms, return_exceptions=True)
            puts.update("failed" if isinstance(each, Exception) else "done" for each in results.values())

    async with AsyncClient(*cluster.addresses) as client, asyncio.TaskGroup() as tasks:
        writers = [tasks.create_task(write(client)) for _ in range(0, options.in_flight, BATCH)]
        rows = await asyncio.to_thread(_observe, cluster, puts, options.seconds)
        for writer in writers:
            writer.cancel()
    return Result(rows, puts["failed"])


def _observe(cluster: KillableCluster, puts: Counter[str], seconds: float) -> list[Row]:
    start_s = time.monotonic()
    rows = []
    for number in track(range(1, ROWS + 1), "writing"):
        began_s = time.monotonic()
        done = puts["done"]
        backlogs: list[int] = []
        while not backlogs or time.monotonic() < start_s + seconds * number / ROWS:
            time.sleep(min(POLL_SECONDS, seconds / ROWS))
            backlogs.append(max(node_status(child).counters["tombstones.waiting"] for child in cluster.children))
        now_s = time.monotonic()
        rows.append(Row(now_s - start_s, (puts["done"] - done) / (now_s - began_s), round(mean(backlogs))))
    return rows


def show(result: Result) -> None:
    show_rows(("UNTIL S", "PUTS/S", "BACKLOG"), result.rows)
    print()
    growth = f"{result.growth:.2f} (target: at most {GROWTH_MAX})"
    show_summary({"failed puts": result.failed_puts, "backlog at the end / after a fifth": growth})
