#!/usr/bin/env python3
"""Run the same load on zdynamo and, if installed, on Redis or Valkey and etcd.

Install these systems from your distribution or from conda-forge. Each runs with three nodes, 10,000 keys and 100-byte
values. Compare configurations with the same durability:

    in memory at two nodes                             zdynamo, memory    Redis, WAIT 1
    on disk (fsync) at two nodes                       zdynamo, fsync     etcd, fsync

The systems run sequentially, and the median of the rounds is reported. The client shares the CPUs with them, so the
table includes its CPU time per operation. Data is stored under TMPDIR, which must be on a disk for fsync to have a
realistic cost.

    tools/peers.py
    tools/peers.py --etcd ~/etcd/bin/etcd --in-flight 64 --rounds 5 --json
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from itertools import product
from pathlib import Path
from shutil import which
from statistics import median

from harness.progress import ProgressBar
from harness.verdict import conclude
from msgspec import Struct
from rivals.etcd import etcd
from rivals.ours import zdynamo
from rivals.redis import redis
from rivals.system import NAMES, VALUE_BYTES, System, SystemFailed

from zdynamo.console import note, show_table

IN_FLIGHT_MAX = 256  # More would require several connections to etcd.

Start = Callable[[], AbstractContextManager[System]]


class Peer(Struct):
    """A baseline system that may be installed."""

    title: str
    programs: tuple[str, ...]  # Alternative executable names.
    start: Callable[[str], AbstractContextManager[System]]


PEERS = {
    "redis": Peer("Redis, WAIT 1", ("redis-server", "valkey-server"), redis),
    "etcd": Peer("etcd, fsync", ("etcd",), etcd),
}


class Row(Struct):
    """One system's results, as medians over its rounds."""

    op: str
    in_flight: int
    system: str
    ops_s: float
    client_us: float  # Client CPU time per operation.
    errors: int


class Comparison(Struct):
    """The results of a run."""

    results: list[Row]

    @property
    def holds(self) -> bool:
        return all(row.ops_s and not row.errors for row in self.results)


def present(paths: dict[str, str | None]) -> Iterator[tuple[str, Start]]:
    """Yield each available system's title and start function, and report missing systems. `paths` overrides PATH."""
    yield "zdynamo, memory", partial(zdynamo, fsync=False)
    yield "zdynamo, fsync", partial(zdynamo, fsync=True)
    for name, peer in PEERS.items():
        programs = [path] if (path := paths[name]) else peer.programs
        found = next(filter(None, map(which, programs)), None)
        if found:
            yield peer.title, partial(peer.start, str(Path(found).absolute()))
        else:
            note(f"{name}: not found; install it, or --{name} PATH")


def measure(starts: dict[str, Start], levels: list[int], seconds: float, rounds: int) -> Comparison:
    """Measure every system at each concurrency level. Raises: ClusterFailed, WarmUpFailed, SystemFailed."""
    turns: dict[tuple[str, int, str], list[tuple[float, float, int]]] = {
        each: [] for each in product(("put", "get"), levels, starts)
    }
    with ProgressBar(rounds * len(starts)) as bar:
        for title, start in list(starts.items()) * rounds:
            bar.say(title)
            with start() as system:
                if len(system.read_back(NAMES[-1])) != VALUE_BYTES:
                    raise SystemFailed(f"{title}: what was put is not there")
                for op, level in product(("put", "get"), levels):
                    turns[op, level, title].append(turn(system, op, level, seconds))
            bar.step()
    return Comparison([row_of(*each, found) for each, found in turns.items()])


def turn(system: System, op: str, in_flight: int, seconds: float) -> tuple[float, float, int]:
    """Measure operations per second, client CPU microseconds per operation, and the number of errors."""
    began = time.process_time()
    measured = system.measure(op, in_flight, seconds)
    return measured.ops_s, 1e6 * (time.process_time() - began) / measured.requests, measured.errors


def row_of(op: str, in_flight: int, system: str, turns: list[tuple[float, float, int]]) -> Row:
    ops_s, client_us, errors = zip(*turns, strict=True)
    return Row(op, in_flight, system, round(median(ops_s)), round(median(client_us), 1), sum(errors))


def show(comparison: Comparison) -> None:
    columns = ("OP", "IN FLIGHT", "SYSTEM", "OPS/S", "CLIENT US/OP", "ERRORS")
    cells = [
        (row.op, row.in_flight, row.system, f"{row.ops_s:,}", row.client_us, row.errors) for row in comparison.results
    ]
    show_table(columns, cells, right=("IN FLIGHT", *columns[3:]))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--in-flight", type=int, nargs="+", default=[1, 16, 64], metavar="N", help="concurrent requests"
    )
    parser.add_argument("--seconds", type=float, default=3.0, metavar="N", help="per measurement; default %(default)s")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="number of rounds; the median is reported")
    for name, peer in PEERS.items():
        parser.add_argument(f"--{name}", metavar="PATH", help=f"{' or '.join(peer.programs)}, if not on PATH")
    parser.add_argument("--json", action="store_true", help="print JSON")
    given = parser.parse_args()
    if not all(0 < level <= IN_FLIGHT_MAX for level in given.in_flight):
        parser.error(f"--in-flight takes 1 to {IN_FLIGHT_MAX}")
    starts = dict(present(vars(given)))
    return conclude(lambda: measure(starts, given.in_flight, given.seconds, given.rounds), show, as_json=given.json)


if __name__ == "__main__":
    sys.exit(main())
