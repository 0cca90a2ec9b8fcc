"""Benchmark this machine and write docs/reference/benchmarks.md with its plots (`make bench`, about ten minutes).

The report covers bare pyzmq, both storage engines, Redis and etcd if installed, five nodes, larger values, and YCSB
workloads A, B and C. Compared systems alternate so that changes in machine speed affect them equally. Use an otherwise
idle machine.

    tools/bench.py report
    tools/bench.py report --only engines --folder /tmp/benchmarks
"""

import argparse
import os
import platform
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import accumulate, cycle
from pathlib import Path
from statistics import median
from textwrap import fill
from typing import TypeVar

import peers
from harness.cluster import running_cluster
from harness.plots import draw_lines
from harness.progress import ProgressBar
from harness.verdict import conclude
from msgspec import Struct

from benchmarks import throughput
from zdynamo import __version__
from zdynamo.admin.rpc import topology_of
from zdynamo.devtools.load import LoadGenerator, Measurement

L = TypeVar("L", bound=LoadGenerator)

FOLDER = Path(__file__).parents[2] / "docs" / "reference"
IN_FLIGHT = (1, 16, 64, 256)
ROUNDS = 3
KEYS = 10_000
VALUE_BYTES = (100, 1_000, 10_000, 100_000, 1_000_000)
LARGE = 10_000  # Values of at least this many bytes use fewer keys.
YCSB = {"A": 0.5, "B": 0.95, "C": 1.0}  # Share of gets, by workload.
ZIPFIAN = 0.99  # YCSB's exponent.
DRAWN = 200_000  # Length of a workload's repeating sequence of operations.
WIDTH = 120  # Line width of the report.


class Ycsb(LoadGenerator):
    """Generates a mix of gets and puts over a Zipfian key distribution."""

    def begin(self, gets: float) -> None:
        """Generate the sequence of operations. `gets` is the share of reads."""
        chance = random.Random(1)
        weights = list(accumulate(1 / rank**ZIPFIAN for rank in range(1, len(self.names) + 1)))
        places = chance.choices(range(len(self.names)), cum_weights=weights, k=DRAWN)
        self._asked = cycle([("get" if chance.random() < gets else "put", place) for place in places])

    def next_operation(self, op: str) -> tuple[str, int]:
        return next(self._asked) if op == "mix" else super().next_operation(op)


class Table(Struct):
    """A result table with named rows and one column per value of the varied parameter."""

    title: str
    about: str
    over: str  # Name of the varied parameter.
    columns: Sequence[object]
    rows: dict[str, list[float]]
    decimals: int = 0  # Applies to figures below 100.
    unit: str = ""
    plot: str = ""  # File name. If empty, no plot is drawn.

    def shown(self, figure: float) -> str:
        return f"{figure:,.{self.decimals if figure < 100 else 0}f}{self.unit}"

    def lines(self) -> list[str]:
        heads = "".join(f" {column} |" for column in self.columns)
        rows = [f"| {name} | {' | '.join(map(self.shown, figures))} |" for name, figures in self.rows.items()]
        image = [f"![{self.title}]({self.plot})", ""] if self.plot else []
        return [
            f"## {self.title}", "", fill(self.about, WIDTH), "", *image,
            f"| {self.over} |{heads}", "|---|" + "---|" * len(self.columns), *rows, "",
        ]  # fmt: skip


class Report(Struct):
    """The results of a run."""

    tables: list[Table]

    @property
    def holds(self) -> bool:
        return all(all(figures) for table in self.tables for figures in table.rows.values())


def measure(seconds: float, only: str = "") -> Report:
    """Measure all tables, or the table named by `only`. Raises: ClusterFailed."""
    makers = [PARTS[only]] if only else list(PARTS.values())
    tables = []
    with ProgressBar(len(makers)) as bar:
        for make in makers:
            bar.say(make.__name__.replace("_", " "))
            tables.append(make(seconds))
            bar.step()
    return Report(tables)


def beside_bare(seconds: float) -> Table:
    given = argparse.Namespace(in_flight=IN_FLIGHT, seconds=seconds, keys=KEYS, value_bytes=100, storage="memory")
    rows: dict[str, list[float]] = {"puts": [], "gets": []}
    for row in throughput.measure(given).results:
        rows[f"{row.op}s"].append(100 * row.ratio)
    about = (
        "Percent of a bare pyzmq program with the same threads and messages, and nothing of a store in it "
        "(`tools/bench.py ceiling`)."
    )
    return Table("Beside bare ZeroMQ", about, "in flight", IN_FLIGHT, rows, unit="%", plot="ceiling.svg")


def engines(seconds: float) -> Table:
    about = "Operations a second of three nodes, by what they store in. RocksDB fsyncs each second."
    with ExitStack() as stack:
        clusters = {
            name: _load(stack, LoadGenerator, memory=name == "memory") for name in ("memory", "RocksDB")
        }  # fmt: skip
        rows = in_turn(clusters, IN_FLIGHT, lambda load, op, level: load.measure(op, level, seconds=seconds).ops_s)
    return Table("Engines", about, "in flight", IN_FLIGHT, rows, plot="engines.svg")


def nodes(seconds: float) -> Table:
    about = "Operations a second, all nodes on this one machine: more of them share the same processors."
    with ExitStack() as stack:
        clusters = {f"{count} nodes": _load(stack, LoadGenerator, count=count) for count in (3, 5)}
        rows = in_turn(clusters, (64,), lambda load, op, level: load.measure(op, level, seconds=seconds).ops_s)
    return Table("Nodes", about, "in flight", (64,), rows)


def sizes(seconds: float) -> Table:
    about = (
        "Megabytes a second of values, 16 requests in flight, three nodes in memory; and what the bare program moves "
        "when it puts (its gets bring no values)."
    )
    rows: dict[str, list[float]] = {"puts": [], "gets": [], "bare ZeroMQ": []}
    for size in VALUE_BYTES:
        keys = KEYS if size < LARGE else 100
        given = argparse.Namespace(seconds=seconds, keys=keys, value_bytes=size)
        with ExitStack() as stack:
            load = _load(stack, LoadGenerator, value_bytes=size, keys=keys)
            rounds = [
                (
                    load.measure("put", 16, seconds=seconds).ops_s,
                    load.measure("get", 16, seconds=seconds).ops_s,
                    throughput.ceiling_ops_s("put", 16, given.seconds, given.keys, given.value_bytes),
                )
                for _ in range(ROUNDS)
            ]
        for figures, found in zip(rows.values(), zip(*rounds, strict=True), strict=True):
            figures.append(median(found) * size / 1e6)
    columns = [f"{size:,} B" for size in VALUE_BYTES]
    return Table("Larger values", about, "size", columns, rows, decimals=1, plot="sizes.svg")


def workloads(seconds: float) -> Table:
    about = (
        "Half gets (A), 95% (B), all (C), over keys of which few are asked for often (zipfian, 0.99); 64 in flight, "
        "three nodes with RocksDB."
    )
    rows: dict[str, list[float]] = {"operations a second": [], "p50 ms": [], "p99 ms": []}
    with ExitStack() as stack:
        load = _load(stack, Ycsb, memory=False)
        for gets in YCSB.values():
            load.begin(gets)
            rounds: list[Measurement] = [load.measure("mix", 64, seconds=seconds) for _ in range(ROUNDS)]
            for figures, name in zip(rows.values(), ("ops_s", "p50_ms", "p99_ms"), strict=True):
                figures.append(median(getattr(each, name) for each in rounds))
    return Table("YCSB", about, "workload", list(YCSB), rows, decimals=1)


def beside_peers(seconds: float) -> Table:
    about = (
        "Operations a second of three nodes. With fsync, a put is done when two nodes have it on disk; else when two "
        "have it in memory. Redis gets ask one node, all others two. `tools/peers.py` says more of what is compared, "
        "and which of them this machine has. Compare only figures of one table: the machine changes its speed."
    )
    levels = [1, 16, 64]
    compared = peers.measure(dict(peers.present({})), peers.workloads_at(levels), seconds, ROUNDS)
    rows: dict[str, list[float]] = {}
    for row in compared.results:
        rows.setdefault(f"{row.op}s, {row.system}", []).append(row.ops_s)
    return Table("Beside Redis and etcd", about, "in flight", levels, rows)


PARTS = {
    "bare": beside_bare,
    "engines": engines,
    "peers": beside_peers,
    "nodes": nodes,
    "sizes": sizes,
    "workloads": workloads,
}


def in_turn(
    clusters: dict[str, LoadGenerator], levels: Iterable[int], ops_s: Callable[[LoadGenerator, str, int], float]
) -> dict[str, list[float]]:
    """Measure the clusters alternately and return the median throughput at each level, by operation and cluster."""
    rows: dict[str, list[float]] = {f"{op}s, {name}": [] for op in ("put", "get") for name in clusters}
    for level in levels:
        for op in ("put", "get"):
            rounds = [{name: ops_s(load, op, level) for name, load in clusters.items()} for _ in range(ROUNDS)]
            for name in clusters:
                rows[f"{op}s, {name}"].append(median(each[name] for each in rounds))
    return rows


def _load(
    stack: ExitStack,
    kind: type[L],
    *,
    count: int = 3,
    memory: bool = True,
    value_bytes: int = 100,
    keys: int = KEYS,
) -> L:
    """Start and fill a new cluster, and return its load generator. `stack` closes both."""
    cluster = stack.enter_context(running_cluster("report", nodes=count, memory=memory))
    topology = topology_of(cluster.addresses[0], deadline_ms=5_000)
    load = kind(topology, keys=keys, value_bytes=value_bytes)
    stack.enter_context(load)
    load.fill()
    return load


def write(report: Report, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    processor = platform.processor() or platform.machine()
    machine = f"{os.cpu_count()} cores ({processor}), Python {platform.python_version()}"
    about = (
        f"zdynamo {__version__} on one machine with {machine}, {datetime.now(UTC):%B %Y}: N=3, R=W=2, 100-byte values "
        "and 10,000 keys unless it says otherwise. Nodes and load generator share the cores. Take the ratios: the same "
        "machine gives twice as much on other days."
    )
    lines = ["# Benchmarks", "", fill(about, WIDTH), "", "`make bench` measures yours, and writes this page anew.", ""]
    for table in report.tables:
        lines += table.lines()
        if table.plot:
            over = [str(column) for column in table.columns]
            draw_lines(folder / table.plot, over, table.rows, "o", xlabel=table.over, ylim=(0, None))
    (folder / "benchmarks.md").write_text("\n".join(lines).rstrip() + "\n")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each measurement")
    parser.add_argument("--only", choices=PARTS, default="", help="write a report with only this table")
    parser.add_argument("--folder", type=Path, default=FOLDER, help="output directory")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()

    def show(report: Report) -> None:
        write(report, given.folder)
        print(f"written: {given.folder / 'benchmarks.md'}")

    return conclude(lambda: measure(given.seconds, given.only), show, as_json=given.json)
