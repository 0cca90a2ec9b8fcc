"""Check that locks on distinct keys leave no records behind, and that the nodes' memory use stays flat.

The tool acquires and releases one lock per key on three RocksDB nodes, in equal batches. After each batch, it waits
until every node has reaped the tombstones, which takes over a minute, and then measures the resident memory of the
largest node. Finally, it stops the nodes and counts the records on their disks.

The first batch warms up the caches. Exits with 1 if a lock fails, a record remains, or memory grows by more than
--growth-percent after that batch.

    tools/bench.py locks
    tools/bench.py locks --cycles 2000 --batches 2 --json
"""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Annotated

from harness.cluster import READY_SECONDS, KillableCluster, node_status, running_cluster
from harness.disks import records_on
from harness.measurement import InFlight
from harness.output import show_rows, show_summary, track
from harness.resources import MIB, processes_of
from harness.runner import CheckedResult
from msgspec import Struct

from zdynamo.client import AsyncClient, Client
from zdynamo.errors import ZdynamoError

BUCKET = "locks"
POLL_SECONDS = 0.5


class Options(Struct):
    cycles: Annotated[int, "number of locks to acquire and release"] = 100_000
    batches: Annotated[int, "number of batches"] = 4
    in_flight: InFlight = 64
    reap_seconds: Annotated[float, "longest wait for the tombstones of a batch to be reaped"] = 300.0
    growth_percent: Annotated[float, "permitted growth of memory after the first batch"] = 10.0


class Batch(Struct):
    """The results of one batch."""

    cycles: int  # Including the earlier batches.
    cycles_s: float
    reaped_s: float | None  # From the last release until all tombstones were reaped. None after a timeout.
    memory_mib: float  # The resident memory of the largest node, after reaping.


class Result(CheckedResult):
    batches: list[Batch]
    errors: dict[str, int]  # By exception class.
    records: int  # On all disks at the end.

    @property
    def growth_percent(self) -> float:
        return (self.batches[-1].memory_mib / self.batches[0].memory_mib - 1) * 100


def run(options: Options) -> Result:
    errors: Counter[str] = Counter()
    batches = []
    with running_cluster("locks", memory=False) as cluster:
        with Client(*cluster.addresses, deadline_ms=int(READY_SECONDS * 1000)) as client:
            client.create_bucket(BUCKET, consistency="linearizable")
        done = 0
        for number in track(range(min(options.batches, options.cycles)), "locking and reaping"):
            keys = range(number, options.cycles, options.batches)
            started = time.monotonic()
            asyncio.run(cycle_locks(cluster.addresses, iter(keys), options.in_flight, errors))
            cycles_s, done = len(keys) / (time.monotonic() - started), done + len(keys)
            reaped_s = wait_until_reaped(cluster, done, options.reap_seconds)
            memory_mib = max(node.sample().rss_bytes for node in processes_of(cluster)) / MIB
            batches.append(Batch(done, cycles_s, reaped_s, memory_mib))
        cluster.stop()
        records = sum(len(records_on(child.data)) for child in cluster.children)
    result = Result(batches, dict(errors), records)
    result.problems = list(find_problems(result, options.growth_percent))
    return result


async def cycle_locks(addresses: Sequence[str], keys: Iterator[int], in_flight: int, errors: Counter[str]) -> None:
    """Acquire and release one lock per key, and count the failures in `errors`."""

    async def run_task(client: AsyncClient) -> None:
        for key in keys:
            try:
                async with client.lock(f"lock-{key}", bucket=BUCKET, wait_ms=0, auto_renew=False):
                    pass
            except ZdynamoError as error:
                errors[type(error).__name__] += 1

    async with AsyncClient(*addresses) as client:
        await asyncio.gather(*(run_task(client) for _ in range(in_flight)))


def wait_until_reaped(cluster: KillableCluster, count: int, within_seconds: float) -> float | None:
    """Wait until every node has reaped `count` tombstones. Return the elapsed seconds, or None after a timeout."""
    started = time.monotonic()
    while any(node_status(child).counters.get("tombstones.reaped", 0) < count for child in cluster.children):
        if time.monotonic() - started > within_seconds:
            return None
        time.sleep(POLL_SECONDS)
    return time.monotonic() - started


def find_problems(result: Result, growth_percent_max: float) -> Iterator[str]:
    for name, count in result.errors.items():
        yield f"{count} lock cycles failed with {name}"
    if result.records:
        yield f"{result.records} records remain on the nodes' disks"
    if result.growth_percent > growth_percent_max:
        yield f"memory grew by {result.growth_percent:.1f}% after the first batch, more than {growth_percent_max:g}%"


def show(result: Result) -> None:
    show_rows(("CYCLES", "CYCLES/S", "REAPED AFTER S", "MEMORY MIB"), result.batches)
    print()
    show_summary({"remaining records": result.records, "memory growth after the first batch, %": result.growth_percent})
