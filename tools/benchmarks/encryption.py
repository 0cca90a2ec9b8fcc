"""Measure the total CPU time of all nodes per operation, with and without a cluster key.

Two in-memory clusters of three nodes are measured alternately, because machine speed varies. Exits with 1 if encryption
multiplies the CPU time by more than 1.15 for small values or 2.2 for large values.

    tools/bench.py encryption
    tools/bench.py encryption --rounds 10 --seconds 2 --json
"""

import argparse
import os
import statistics
from pathlib import Path

import msgspec
from harness.cluster import KillableCluster
from harness.resources import processes_of
from harness.verdict import conclude, run_folder
from msgspec import Struct
from rich.console import Console
from rich.progress import track

from zdynamo.admin.rpc import topology_of
from zdynamo.console import show_table
from zdynamo.devtools.load import LoadGenerator
from zdynamo.security.keys import PLAIN, read_keys, write_key
from zdynamo.security.tokens import ALL, VARIABLE, Grant, token_for

OPERATIONS = ("put", "get")


class Case(Struct, frozen=True):
    """A workload and the largest accepted ratio of encrypted to plain CPU time."""

    value_bytes: int
    in_flight: int
    keys: int
    times_max: float


CASES = (Case(100, 64, 10_000, 1.15), Case(100 * 2**10, 8, 200, 2.2))


class Row(Struct):
    """One operation with values of one size."""

    op: str
    value_bytes: int
    plain_us: float  # Median CPU time per operation.
    secured_us: float
    times: float  # Median ratio of encrypted to plain CPU time.
    low: float  # `low` and `high` are the quartiles of that ratio.
    high: float


class Verdict(Struct):
    rows: list[Row]
    problems: list[str]

    @property
    def holds(self) -> bool:
        return not self.problems


class Measured:
    """A cluster and the load on it."""

    def __init__(self, cluster: KillableCluster, case: Case, token: str) -> None:
        os.environ[VARIABLE] = token
        topology = topology_of(cluster.addresses[0], 5_000)
        self._nodes = processes_of(cluster)
        self._case = case
        self.load = LoadGenerator(topology, keys=case.keys, value_bytes=case.value_bytes)
        self.load.fill()

    def cpu_us(self, op: str, seconds: float) -> float:
        """Measure the CPU microseconds per operation, summed over all nodes."""
        before = sum(node.sample().cpu_s for node in self._nodes)
        measured = self.load.measure(op, self._case.in_flight, seconds=seconds)
        after = sum(node.sample().cpu_s for node in self._nodes)
        if measured.errors:
            raise SystemExit(f"encryption_cost: {op} failed: {measured.errors}")
        return (after - before) * 1e6 / measured.requests


def measure(folder: Path, rounds: int, seconds: float) -> Verdict:
    path = folder / "cluster.key"
    write_key(path)
    [key] = read_keys([str(path)], "--key")
    assert key is not None
    token = token_for(key, Grant("measured", (), (ALL,)))
    os.environ[VARIABLE] = f"{token} {PLAIN}"
    verdict = Verdict([], [])
    with (
        KillableCluster(nodes=3, folder=folder / "plain", memory=True) as plain,
        KillableCluster(nodes=3, folder=folder / "secured", memory=True, flags=("--key", str(path))) as secured,
    ):
        plain.start_and_open()
        secured.start_and_open()
        for case in CASES:
            _measure(case, Measured(plain, case, PLAIN), Measured(secured, case, token), rounds, seconds, verdict)
    return verdict


def _measure(case: Case, plain: Measured, secured: Measured, rounds: int, seconds: float, verdict: Verdict) -> None:
    taken: dict[str, list[tuple[float, float]]] = {op: [] for op in OPERATIONS}
    with plain.load, secured.load:
        about = f"{case.value_bytes:,} bytes"
        for _ in track(range(rounds), about, console=Console(stderr=True), transient=True):
            for op in OPERATIONS:
                taken[op].append((plain.cpu_us(op, seconds), secured.cpu_us(op, seconds)))
    for op, pairs in taken.items():
        low, middle, high = statistics.quantiles([with_key / without for without, with_key in pairs], n=4)
        without_us, with_us = (round(statistics.median(of), 1) for of in zip(*pairs, strict=True))
        times = (round(each, 2) for each in (middle, low, high))
        verdict.rows.append(Row(op, case.value_bytes, without_us, with_us, *times))
        if middle > case.times_max:
            verdict.problems.append(f"a {op} of {about} costs {middle:.2f} times as much with a key")


def show(verdict: Verdict) -> None:
    columns = ["OP", "BYTES", "PLAIN US", "WITH KEY US", "TIMES", "LOW", "HIGH"]
    show_table(columns, [list(msgspec.to_builtins(row).values()) for row in verdict.rows], right=columns[1:])
    print("; ".join(verdict.problems) or "encryption costs no more than it may")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10, help="rounds per operation (default %(default)s)")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each round (default %(default)s)")
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()

    def attempt() -> Verdict:
        with run_folder("encryption") as folder:
            return measure(folder, given.rounds, given.seconds)

    return conclude(attempt, show, as_json=given.json)
