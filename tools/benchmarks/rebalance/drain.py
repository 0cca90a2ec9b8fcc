"""Measure the effect of a large hinted handoff on clients.

Starts RocksDB nodes, measures puts and gets, kills one node (-9) and writes many keys. Then restarts the node and
repeats the measurement until all hints are delivered. Prints the throughput before, during and after the handoff, its
duration and the nodes' memory use. Exits with 1 if throughput fell below --share, a node's memory grew by more than 64
MiB, a request failed, or the restarted node lacks a sampled key.

    tools/bench.py drain                                100,000 keys, three nodes; requires 70% of the throughput
    tools/bench.py drain --nodes 5 --keys 20000 --json
"""

import argparse
import statistics
import time
from pathlib import Path

import psutil
from harness.cluster import READY_SECONDS, KillableCluster, kill, wait_until
from harness.resources import MIB
from harness.verdict import conclude, run_folder
from msgspec import Struct, field, to_builtins

from zdynamo.admin.rpc import topology_of
from zdynamo.client import Client
from zdynamo.console import note, show_table
from zdynamo.devtools.load import LoadGenerator, Measurement
from zdynamo.devtools.local_cluster import Child

DOWN_SECONDS = 15.0
DRAIN_SECONDS = 600.0
MEMORY_MIB = 64  # Allowed memory growth per node. Hints are stored on disk.
KEYS = 10_000  # Keys used by the foreground load.
IN_FLIGHT = 32
CHECKED = 500  # Hinted keys verified after the handoff.


class Verdict(Struct):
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
        usual = (self.before + self.after) / 2
        return statistics.mean(self.during) / usual if self.during and usual else 0.0

    @property
    def holds(self) -> bool:
        within = self.memory_most_mib - self.memory_before_mib <= MEMORY_MIB
        return self.share >= self.share_wanted and within and not self.errors and not self.missing


def run(nodes: int, keys: int, folder: Path, seconds: float = 5.0) -> Verdict:
    """Kill a node, write keys, restart the node and measure the handoff. Raises: ClusterFailed, RequestError."""
    with KillableCluster(nodes=nodes, folder=folder, memory=False) as cluster:
        cluster.start_and_open()
        away = cluster.children[-1]
        with foreground(cluster) as load:
            load.fill()
            verdict = Verdict(nodes, keys)
            verdict.before = throughput(load, seconds, verdict)
        verdict.memory_before_mib = memory_mib(cluster)
        kill(away)
        cluster.wait_down(away, DOWN_SECONDS)
        note(f"writing {keys:,} keys while {away.name} is away")
        with LoadGenerator(
            topology_of(cluster.addresses[0], deadline_ms=5_000), keys=keys, value_bytes=100, named="held"
        ) as writer:
            counted(writer.measure("put", IN_FLIGHT, requests=keys), verdict)
        verdict.held_most = held_for(cluster, away)
        verdict.memory_most_mib = memory_mib(cluster)
        with foreground(cluster) as load:
            cluster.restart(away)  # Handoff starts as soon as the peers see the node.
            drain(cluster, away, load, verdict)
            cluster.wait_ready(READY_SECONDS)
            verdict.after = throughput(load, seconds, verdict)
        verdict.missing = missing(away, keys)
    return verdict


def foreground(cluster: KillableCluster) -> LoadGenerator:
    return LoadGenerator(topology_of(cluster.addresses[0], deadline_ms=5_000), keys=KEYS, value_bytes=100)


def throughput(load: LoadGenerator, seconds: float, verdict: Verdict) -> float:
    """Measure operations per second, spending half of the time on puts and half on gets."""
    return statistics.mean(
        counted(load.measure(op, IN_FLIGHT, seconds=seconds / 2), verdict).ops_s for op in ("put", "get")
    )


def counted(measured: Measurement, verdict: Verdict) -> Measurement:
    """Add the errors of a measurement to the verdict."""
    for kind, errors in measured.errors.items():
        verdict.errors[kind] = verdict.errors.get(kind, 0) + errors
    return measured


def drain(cluster: KillableCluster, away: Child, load: LoadGenerator, verdict: Verdict) -> None:
    began = time.monotonic()
    while held_for(cluster, away):
        if time.monotonic() - began > DRAIN_SECONDS:
            verdict.errors["not drained in time"] = 1
            break
        verdict.during.append(throughput(load, 1.0, verdict))
        verdict.memory_most_mib = max(verdict.memory_most_mib, memory_mib(cluster))
    verdict.seconds = time.monotonic() - began


def held_for(cluster: KillableCluster, away: Child) -> int:
    """Count the hints that other nodes store for `away`."""
    with Client(*cluster.addresses) as client:
        members = client.topology().members
        target = next(member.record.id for member in members if member.record.addresses.client == away.address)
        held = 0
        for member in members:
            if member.record.id != target:
                status = client.node_status(member.record.addresses.client)
                held += sum(hints.count for hints in status.hints if hints.target == target)
    return held


def memory_mib(cluster: KillableCluster) -> float:
    running = [child.process.pid for child in cluster.children if child.process and child.ended is None]
    return float(max(psutil.Process(pid).memory_info().rss for pid in running)) / MIB


def missing(away: Child, keys: int) -> int:
    """Count the sampled keys that are absent from a replica or differ between replicas."""
    lacking = 0
    with Client(away.address) as client:
        wait_until(lambda: all(member.state == "alive" for member in client.topology().members), READY_SECONDS)
        step = max(1, keys // CHECKED)
        for number in range(0, keys, step):
            explained = client.explain(f"held-{number:07}", bucket="bench")
            digests = {replica.digest for replica in explained.replicas}
            lacking += len(digests) != 1 or 0 in digests
    return lacking


def show(verdict: Verdict) -> None:
    rows = [
        ("keys written while it was away", f"{verdict.hinted:,}"),
        ("records held for it", f"{verdict.held_most:,}"),
        ("handed over in", f"{verdict.seconds:.1f} s"),
        ("operations/s before / meanwhile / after", throughputs(verdict)),
        ("left to clients", f"{verdict.share:.0%}"),
        ("memory of a node before / at most", f"{verdict.memory_before_mib:.0f} / {verdict.memory_most_mib:.0f} MiB"),
        ("keys not there in the end", f"{verdict.missing:,}"),
        *((f"failed: {kind}", f"{errors:,}") for kind, errors in verdict.errors.items()),
    ]
    show_table(["DRAIN", f"{verdict.nodes} NODES"], rows, right=[f"{verdict.nodes} NODES"])


def throughputs(verdict: Verdict) -> str:
    during = statistics.mean(verdict.during) if verdict.during else 0.0
    return f"{verdict.before:,.0f} / {during:,.0f} / {verdict.after:,.0f}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3, metavar="N", help="default %(default)s")
    parser.add_argument("--keys", type=int, default=100_000, metavar="K", help="default %(default)s")
    parser.add_argument(
        "--share",
        type=float,
        default=0.7,
        metavar="S",
        help="required fraction of normal throughput (default %(default)s)",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args()

    def attempt() -> Verdict:
        with run_folder("drain") as folder:
            verdict = run(given.nodes, given.keys, folder)
        verdict.share_wanted = given.share
        return verdict

    return conclude(
        attempt, show, as_json=given.json, told=lambda verdict: to_builtins(verdict) | {"share": verdict.share}
    )
