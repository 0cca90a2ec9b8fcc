"""Measure the effect of a large hinted handoff on clients.

Starts RocksDB nodes, measures puts and gets, kills one node (-9) and writes many keys. Then restarts the node and
repeats the measurement until all hints are delivered. Prints the throughput before, during and after the handoff, its
duration and the nodes' memory use. Exits with 1 if throughput fell below --share, a node's memory grew by more than 64
MiB, a request failed, or the restarted node lacks a sampled key.

    tools/bench.py drain                                100,000 keys, three nodes; requires 70% of the throughput
    tools/bench.py drain --nodes 5 --keys 20000 --json
"""

import statistics
import time
from typing import Annotated

import psutil
from harness.cluster import READY_SECONDS, KillableCluster, kill, node_status, running_cluster, wait_until
from harness.measurement import load_generator
from harness.output import show_summary
from harness.resources import MIB
from harness.runner import non_negative
from msgspec import Struct, field

from zdynamo.client import Client
from zdynamo.console import note
from zdynamo.devtools.load import LoadGenerator, Measurement
from zdynamo.devtools.local_cluster import Child

DRAIN_SECONDS = 600.0
MEMORY_MIB = 64  # Allowed memory growth per node. Hints are stored on disk.
IN_FLIGHT = 32
SAMPLED_KEYS = 500  # Hinted keys verified after the handoff.


class Options(Struct):
    nodes: Annotated[int, "number of nodes"] = 3
    keys: Annotated[int, "number of keys to write while a node is down"] = 100_000
    share: Annotated[float, "required fraction of the baseline throughput", {"type": non_negative(float)}] = 0.7
    seconds: Annotated[float, "duration of each baseline measurement"] = 5.0


class Result(Struct):
    """The cost of the handoff. Throughput is in operations per second."""

    nodes: int
    hinted: int
    before: float = 0.0
    after: float = 0.0
    during: list[float] = field(default_factory=list)  # One sample per second.
    seconds: float = 0.0
    held_most: int = 0
    memory_before_mib: float = 0.0  # Largest RSS of any node before hints were stored.
    memory_most_mib: float = 0.0  # Largest RSS while hints were stored or delivered.
    errors: dict[str, int] = field(default_factory=dict)
    missing: int = 0  # Sampled keys that are absent or differ between replicas.
    share_wanted: float = 0.0

    @property
    def share(self) -> float:
        """Client throughput during the handoff as a fraction of normal throughput."""
        baseline = (self.before + self.after) / 2
        return statistics.mean(self.during) / baseline if self.during and baseline else 0.0

    @property
    def holds(self) -> bool:
        within = self.memory_most_mib - self.memory_before_mib <= MEMORY_MIB
        return self.share >= self.share_wanted and within and not self.errors and not self.missing


def run(options: Options) -> Result:
    result = Result(options.nodes, options.keys, share_wanted=options.share)
    with running_cluster("drain", nodes=options.nodes, memory=False) as cluster:
        victim = cluster.children[-1]
        with load_generator(cluster) as load:
            load.fill()
            result.before = throughput(load, options.seconds, result)
        result.memory_before_mib = memory_mib(cluster)
        kill(victim)
        cluster.wait_down(victim)
        note(f"writing {options.keys:,} keys while {victim.name} is down")
        with LoadGenerator(cluster.topology(), keys=options.keys, value_bytes=100, named="held") as writer:
            record_errors(writer.measure("put", IN_FLIGHT, requests=options.keys), result)
        result.held_most = count_hints(cluster, victim)
        result.memory_most_mib = memory_mib(cluster)
        cluster.restart(victim)  # Handoff starts as soon as the peers see the node.
        cluster.wait_ready(READY_SECONDS)  # A load generator connects only to live nodes.
        with load_generator(cluster) as load:
            drain(cluster, victim, load, result)
            result.after = throughput(load, options.seconds, result)
        result.missing = count_missing(victim, options.keys)
    return result


def throughput(load: LoadGenerator, seconds: float, result: Result) -> float:
    """Measure operations per second, spending half of the time on puts and half on gets."""
    return statistics.mean(
        record_errors(load.measure(op, IN_FLIGHT, seconds=seconds / 2), result).ops_s for op in ("put", "get")
    )


def record_errors(measured: Measurement, result: Result) -> Measurement:
    """Add the measurement's error counts to `result`, and return the measurement."""
    for kind, errors in measured.errors.items():
        result.errors[kind] = result.errors.get(kind, 0) + errors
    return measured


def drain(cluster: KillableCluster, victim: Child, load: LoadGenerator, result: Result) -> None:
    started = time.monotonic()
    while not result.during or count_hints(cluster, victim):
        if time.monotonic() - started > DRAIN_SECONDS:
            result.errors["not drained in time"] = 1
            break
        result.during.append(throughput(load, 1.0, result))
        result.memory_most_mib = max(result.memory_most_mib, memory_mib(cluster))
    result.seconds = time.monotonic() - started


def count_hints(cluster: KillableCluster, victim: Child) -> int:
    """Count the hints that other nodes store for `victim`."""
    target = next(member.record.id for member in cluster.topology().members if member.record.name == victim.name)
    statuses = [node_status(child) for child in cluster.children if child is not victim]
    return sum(hints.count for status in statuses for hints in status.hints if hints.target == target)


def memory_mib(cluster: KillableCluster) -> float:
    running = [child.process.pid for child in cluster.children if child.process and child.ended is None]
    return float(max(psutil.Process(pid).memory_info().rss for pid in running)) / MIB


def count_missing(victim: Child, keys: int) -> int:
    """Count the sampled keys that are absent from a replica or differ between replicas."""
    missing = 0
    with Client(victim.address) as client:
        wait_until(lambda: all(member.state == "alive" for member in client.topology().members), READY_SECONDS)
        step = max(1, keys // SAMPLED_KEYS)
        for number in range(0, keys, step):
            explained = client.explain(f"held-{number:07}", bucket="bench")
            digests = {replica.digest for replica in explained.replicas}
            missing += len(digests) != 1 or 0 in digests
    return missing


def show(result: Result) -> None:
    figures = {
        "keys written during the outage": result.hinted,
        "hints stored": result.held_most,
        "handoff duration, s": result.seconds,
        "ops/s before": result.before,
        "ops/s during": statistics.mean(result.during or [0.0]),
        "ops/s after": result.after,
        "share of the baseline throughput": f"{result.share:.0%}",
        "node memory before / peak, MiB": f"{result.memory_before_mib:.0f} / {result.memory_most_mib:.0f}",
        "keys missing afterwards": result.missing,
    }
    show_summary(figures | {f"failed: {kind}": count for kind, count in result.errors.items()})
