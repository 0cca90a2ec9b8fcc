"""Measure the native-protocol throughput that a node loses to an open dashboard and one /metrics scrape per second.

Starts three in-memory nodes and sends a closed-loop load to one of them, in alternating rounds with and without
monitoring. A separate process scrapes the metrics and reads the dashboard's event stream without rendering it.

    tools/bench.py dashboard
    tools/bench.py dashboard --rounds 5 --seconds 4 --in-flight 64 --json
"""

import argparse
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread

import msgspec
from harness.cluster import running_cluster
from msgspec import Struct
from msgspec.structs import replace
from rich.console import Console
from rich.progress import track

from zdynamo.admin.rpc import topology_of
from zdynamo.console import show_json, show_table
from zdynamo.devtools.load import LoadGenerator
from zdynamo.devtools.local_cluster import HOST, LocalCluster

KEYS = 10_000
SETTLE_SECONDS = 1.0
OPS = ("put", "get")


class Row(Struct):
    """One operation's results, as medians over its rounds."""

    op: str
    alone_ops_s: float
    watched_ops_s: float
    lost_percent: float


def watch(port: int) -> None:
    """Scrape metrics and read dashboard events until the process is killed or the event stream closes."""
    Thread(target=_scrape, args=[port], daemon=True).start()
    with urllib.request.urlopen(f"http://{HOST}:{port}/v1/events", timeout=60) as answer:
        for _ in answer:
            pass


def _scrape(port: int) -> None:
    while True:
        with urllib.request.urlopen(f"http://{HOST}:{port}/metrics", timeout=5) as answer:
            answer.read()
        time.sleep(1)


@contextmanager
def watching(port: int) -> Iterator[None]:
    watcher = subprocess.Popen([sys.executable, sys.orig_argv[1], *sys.argv[0].split()[1:], "--watch", str(port)])
    try:
        time.sleep(SETTLE_SECONDS)
        yield
        if watcher.poll() is not None:
            raise SystemExit("watching_cost: the node could not be watched: see above")
    finally:
        watcher.kill()
        watcher.wait()


def measure(cluster: LocalCluster, options: argparse.Namespace) -> list[Row]:
    first = cluster.children[0]
    topology = topology_of(cluster.addresses[0], 1000)
    here = next(member for member in topology.members if member.record.addresses.client == cluster.addresses[0])
    layout = topology.layout
    place = [member.id for member in layout.members].index(here.record.id)
    topology = replace(topology, layout=replace(layout, places=((place,),) * len(layout.places)))
    alone: dict[str, list[float]] = {op: [] for op in OPS}
    watched: dict[str, list[float]] = {op: [] for op in OPS}

    def rounds(load: LoadGenerator, found: dict[str, list[float]]) -> None:
        for op in OPS:
            measured = load.measure(op, options.in_flight, seconds=options.seconds)
            if measured.errors:
                raise SystemExit(f"watching_cost: {op} failed: {measured.errors}")
            found[op].append(measured.ops_s)

    with LoadGenerator(topology, keys=KEYS, value_bytes=options.value_bytes) as load:
        load.fill()
        for _ in track(range(options.rounds), "rounds", console=Console(stderr=True), transient=True):
            rounds(load, alone)
            with watching(first.port + 3):
                rounds(load, watched)
    return [_row(op, alone[op], watched[op]) for op in OPS]


def _row(op: str, alone: list[float], watched: list[float]) -> Row:
    """Summarize the rounds. The loss is the median over adjacent pairs of rounds, because machine speed drifts."""
    lost = statistics.median(1 - now / before for before, now in zip(alone, watched, strict=True))
    return Row(op, round(statistics.median(alone)), round(statistics.median(watched)), round(100 * lost, 1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0, help="duration per operation and round")
    parser.add_argument("--in-flight", type=int, default=64)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--watch", type=int, metavar="PORT", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.watch:
        return watch(options.watch)
    with running_cluster("watching", http=True) as cluster:
        rows = measure(cluster, options)
    if options.json:
        show_json(msgspec.to_builtins(rows))
    else:
        columns = ["op", "alone ops/s", "watched ops/s", "lost %"]
        show_table(columns, [list(msgspec.to_builtins(row).values()) for row in rows], right=columns[1:])
