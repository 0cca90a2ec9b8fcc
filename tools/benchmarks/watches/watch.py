"""Measure watches: the time from a put to its event, the cost of idle watches, and memory with stopped consumers.

Put to event. The clock starts immediately before the put is submitted, and stops when a watch on another connection has
delivered the value. The time therefore includes the write. A single get is timed after the same pause. zdynamo uses
`Client` and three nodes on RocksDB; etcd uses a minimal gRPC client and the leader of three members. Both run at the
same time and take turns. The target is a median of at most five times a get's.

Idle watches. Each of three in-memory nodes has a subscription for every watch. The target is under 5% of a core added.

Stopped consumers. A Python client and an HTTP client watch a prefix and stop reading, while its keys are overwritten.

Exits with 1 if a request fails or memory does not level off. A missed target is only reported.

    tools/bench.py watch
    tools/bench.py watch --etcd ~/etcd/bin/etcd --samples 2000 --json
"""

import os
from shutil import which
from typing import Annotated

from harness.cluster import running_cluster
from harness.measurement import Keys
from harness.output import show_rows, show_summary
from msgspec import Struct

from benchmarks.systems.system import version_of
from benchmarks.watches import latency
from benchmarks.watches.resources import INTERVALS, Idle, Stopped, measure_idle, measure_stopped
from zdynamo.console import WrongUsage

RATIO_MAX = 5
ADDED_PERCENT_MAX = 5
LATE_GROWTH_MIB_MAX = 4  # Allocators add some memory. A queue of the missed values would add tens of MiB.


class Options(Struct):
    samples: Annotated[int, "number of puts and gets to time on each system"] = 300
    watches: Annotated[int, "number of idle key watches"] = 1_000
    idle_seconds: Annotated[float, "duration of each CPU measurement; a watch polls every 5 s"] = 10.0
    keys: Keys = 2_000
    stopped_seconds: Annotated[float, "duration of the writes while the consumers are stopped"] = 16.0
    etcd: Annotated[str, "etcd executable"] = "etcd"


class Result(Struct):
    etcd_version: str
    samples: int
    latencies: list[latency.Latency]
    idle: Idle
    stopped: Stopped

    @property
    def is_latency_met(self) -> bool:
        return all(row.ratio <= RATIO_MAX for row in self.latencies if row.system in latency.BUCKETS)

    @property
    def is_idle_cost_met(self) -> bool:
        return self.idle.with_percent - self.idle.without_percent < ADDED_PERCENT_MAX

    @property
    def problems(self) -> list[str]:
        growing = [each for each in self.stopped.memory if each.late_growth_mib > LATE_GROWTH_MIB_MAX]
        return [f"{each.process}: memory grew by {each.late_growth_mib:.1f} MiB in the second half" for each in growing]

    @property
    def holds(self) -> bool:
        return not self.problems


def run(options: Options) -> Result:
    if not (program := which(options.etcd)):
        raise WrongUsage(f"{options.etcd} was not found: install etcd, or pass --etcd PATH")
    with latency.zdynamo() as ours, latency.etcd(os.path.abspath(program)) as etcd:
        latencies = latency.measure({**ours, "etcd": etcd}, options.samples)
    with running_cluster("watch") as cluster:
        idle = measure_idle(cluster, options.watches, options.idle_seconds)
    with running_cluster("watch", http=True) as cluster:
        stopped = measure_stopped(cluster, options.keys, options.stopped_seconds)
    return Result(version_of(program), options.samples, latencies, idle, stopped)


def show(result: Result) -> None:
    show_rows(("SYSTEM", "EVENT P50 MS", "EVENT P99 MS", "GET P50 MS", "GET P99 MS", "EVENT/GET"), result.latencies)
    print()
    times = [f"{result.stopped.seconds * step / INTERVALS:g} S" for step in range(INTERVALS + 1)]
    show_rows(("MEMORY MIB", *times), ([each.process, *each.mib] for each in result.stopped.memory))
    print()
    show_summary(
        {
            "puts while the consumers were stopped": result.stopped.puts,
            "node CPU without watches, %": result.idle.without_percent,
            f"node CPU with {result.idle.watches:,} idle watches, %": result.idle.with_percent,
            f"event within {RATIO_MAX} gets": "yes" if result.is_latency_met else "no",
            f"idle watches add under {ADDED_PERCENT_MAX}%": "yes" if result.is_idle_cost_met else "no",
        }
    )
