"""Compare the put and get throughput of three nodes with bare pyzmq (`tools/bench.py ceiling`) in alternating rounds.

`make bench` runs this tool. Use an otherwise idle machine.

    tools/bench.py throughput
    tools/bench.py throughput --in-flight 64 256 --seconds 5 --json
"""

import argparse
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from harness.cluster import running_cluster
from harness.verdict import conclude
from msgspec import Struct, to_builtins

from zdynamo import Client
from zdynamo.cli.commands.bench import cleaned_up
from zdynamo.console import show_table
from zdynamo.devtools.load import LoadGenerator, Measurement
from zdynamo.devtools.local_cluster import free_ports

ROUNDS = 5  # The two systems alternate so that machine noise affects both.
BENCH = Path(__file__).parents[1] / "bench.py"


class Row(Struct):
    """The median round of one operation with one number of requests in flight."""

    op: str
    in_flight: int
    ops_s: float
    p50_ms: float
    p99_ms: float
    errors: int
    ceiling_ops_s: float
    ratio: float
    requests: int  # Over all rounds, like the errors.
    errors_by_kind: dict[str, int]


class Comparison(Struct):
    """The parameters and results of a run."""

    nodes: list[str]
    value_bytes: int
    keys: int
    warm_up_errors: dict[str, int]
    results: list[Row]

    @property
    def holds(self) -> bool:
        return all(row.ops_s for row in self.results)


def compare(load: LoadGenerator, op: str, in_flight: int, given: argparse.Namespace, requests: int = 0) -> Row:
    ours: list[Measurement] = []
    ceilings: list[float] = []
    for _ in range(ROUNDS):
        ours.append(load.measure(op, in_flight, seconds=0 if requests else given.seconds, requests=requests))
        ceilings.append(ceiling_ops_s(op, in_flight, given.seconds, given.keys, given.value_bytes, requests))
    middle = sorted(ours, key=lambda measured: measured.ops_s)[ROUNDS // 2]
    errors = sum((Counter(measured.errors) for measured in ours), Counter[str]())
    total = sum(measured.requests for measured in ours)
    bare = median(ceilings)
    took = middle.p50_ms, middle.p99_ms
    return Row(
        op, in_flight, middle.ops_s, *took, errors.total(), bare, round(middle.ops_s / bare, 4), total, dict(errors)
    )


def ceiling_ops_s(op: str, in_flight: int, seconds: float, keys: int, value_bytes: int, requests: int = 0) -> float:
    """Measure the operations per second of bare pyzmq, over `requests` requests or else for `seconds`."""
    length = {"requests": requests} if requests else {"seconds": seconds}
    numbers = {"in-flight": in_flight, **length, "keys": keys, "value-bytes": value_bytes}
    flags = [f"--{name}={number}" for name, number in numbers.items()]
    command = [sys.executable, str(BENCH), "ceiling", f"--op={op}", f"--port={free_ports(1)}", *flags, "--json"]
    return float(json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)["ops_s"])


def measure(given: argparse.Namespace, nodes: Sequence[str] = (), requests: int = 0) -> Comparison:
    """Measure the cluster at `nodes`, or else a temporary one. Raises: ClusterFailed, RequestError."""
    with ExitStack() as stack:
        temporary = running_cluster("beside-ceiling", memory=given.storage == "memory")
        addresses = nodes or stack.enter_context(temporary).addresses
        with Client(*addresses) as client:
            topology = client.topology()
        with LoadGenerator(topology, keys=given.keys, value_bytes=given.value_bytes) as load, cleaned_up(nodes, load):
            warm_up_errors = load.fill()
            rows = [compare(load, op, level, given, requests) for op in ("put", "get") for level in given.in_flight]
    return Comparison(list(addresses), given.value_bytes, given.keys, warm_up_errors, rows)


def show(comparison: Comparison) -> None:
    columns = ("OP", "IN FLIGHT", "OPS/S", "P50 MS", "P99 MS", "ERRORS", "CEILING", "RATIO")
    show_table(
        columns, [(*to_builtins(row).values(),)[: len(columns)] for row in comparison.results], right=columns[1:]
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 16, 64, 256])
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each round")
    parser.add_argument("--requests", type=int, default=0, help="per round, instead of --seconds")
    parser.add_argument("--node", action="append", default=[], help="measure this running cluster")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--storage", choices=("memory", "rocksdb"), default="memory")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    return conclude(lambda: measure(given, given.node, given.requests), show, as_json=given.json)
