#!/usr/bin/env python3
"""Run the same load on zdynamo and, if installed, on Redis or Valkey and etcd.

Install these systems from your distribution or from conda-forge. Each runs with three nodes, 10,000 keys and 100-byte
values. Compare configurations with the same durability:

    in memory at two nodes                             zdynamo, memory    Redis, WAIT 1
    on disk (fsync) at two nodes                       zdynamo, fsync     etcd, fsync

A row is OP[-DRIVER]:IN_FLIGHT. OP is put, get or mixed (half of each). By default, one minimal client pipelines the
requests. The driver "connections" uses one independent client per request in flight. The driver "async" uses zdynamo's
AsyncClient with one task per request, and is compared with the other systems' minimal client.

Each round starts every system in turn, in alternating order. All figures are medians over the rounds. A ratio divides
zdynamo's throughput by a baseline's in the same round. The client shares the CPUs with the nodes, so the table includes
its CPU time. Data is stored under TMPDIR, which must be on a disk for fsync to have a realistic cost.

    tools/peers.py
    tools/peers.py --etcd etcd ~/etcd/bin/etcd --systems fsync etcd --rows get:1 put-connections:64 --json
"""

import argparse
import platform
import re
import sys
import sysconfig
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import product
from pathlib import Path
from shutil import which
from statistics import median
from typing import Annotated

from benchmarks.systems.etcd import etcd
from benchmarks.systems.ours import zdynamo
from benchmarks.systems.redis import redis
from benchmarks.systems.system import NAMES, VALUE_BYTES, Sample, System, SystemFailed, Workload, version_of
from harness.measurement import Rounds, Seconds, alternate
from harness.runner import run_tool
from msgspec import Struct

from zdynamo import __version__
from zdynamo.console import WrongUsage, note, show_table

IN_FLIGHT_MAX = 256  # More would require several connections to etcd.
LEVELS = (1, 64, 256)
EXTRA_ROWS = ("mixed:64", "put-connections:64", "get-connections:64", "put-async:64", "get-async:64")
SYSTEMS = ("memory", "redis", "fsync", "etcd")

Executables = Annotated[Sequence[str], "one executable per version", {"action": "extend", "metavar": "PATH"}]


class Peer(Struct):
    """Another database to compare zdynamo with, and how to find and start it."""

    title: str
    programs: tuple[str, ...]  # Alternative executable names.
    start: Callable[[str], AbstractContextManager[System]]
    counterpart: str  # The title of the zdynamo configuration with the same durability.


PEERS = {
    "redis": Peer("Redis, WAIT 1", ("redis-server", "valkey-server"), redis, "zdynamo, memory"),
    "etcd": Peer("etcd, fsync", ("etcd",), etcd, "zdynamo, fsync"),
}


class Installation(Struct):
    """A system that is available for measurement."""

    version: str
    start: Callable[[], AbstractContextManager[System]]
    counterpart: str = ""  # Empty for zdynamo.


class Row(Struct):
    """One system's results for one workload. Errors are summed over the rounds, and other figures are medians."""

    op: str
    in_flight: int
    system: str
    ops_s: float
    client_us: float  # Client CPU time per operation.
    errors: int
    p99_ms: float
    ratios: dict[str, float]  # Throughput relative to each baseline with the same durability.


class Comparison(Struct):
    """The results of a run."""

    results: list[Row]
    versions: dict[str, str]
    rounds: int
    seconds: float

    @property
    def holds(self) -> bool:
        return bool(self.results) and all(row.ops_s and not row.errors for row in self.results)


def present(
    paths: Mapping[str, Sequence[str] | None], systems: Sequence[str] = SYSTEMS
) -> Iterator[tuple[str, Installation]]:
    """Yield each available system with its title, and report missing systems. `paths` overrides PATH."""
    for name in systems:
        if name not in PEERS:
            yield f"zdynamo, {name}", Installation(__version__, partial(zdynamo, fsync=name == "fsync"))
            continue
        peer = PEERS[name]
        programs = paths.get(name) or [next(filter(which, peer.programs), name)]
        for program in programs:
            if found := which(program):
                version = version_of(found)
                title = peer.title.replace(",", f" {version},") if len(programs) > 1 else peer.title
                yield title, Installation(version, partial(peer.start, str(Path(found).absolute())), peer.counterpart)
            else:
                note(f"{program} was not found: install it, or pass --{name} PATH")


def parse_row(text: str) -> Workload:
    """Parse a row such as `put:64` or `get-async:1`. Raises: ArgumentTypeError."""
    match = re.fullmatch(r"(put|get|mixed)(?:-(connections|async))?:(\d+)", text)
    if not match or not 0 < int(match[3]) <= IN_FLIGHT_MAX:
        raise argparse.ArgumentTypeError(f"invalid row {text!r}: use OP[-DRIVER]:N with N from 1 to {IN_FLIGHT_MAX}")
    return Workload(match[1], int(match[3]), match[2] or "")


def workloads_at(levels: Sequence[int] | None = None) -> list[Workload]:
    """Return puts and gets at the given concurrency levels, or by default the complete set of rows."""
    plain = [Workload(op, level) for op, level in product(("put", "get"), levels or LEVELS)]
    return plain if levels else [*plain, *map(parse_row, EXTRA_ROWS)]


def measure(systems: dict[str, Installation], workloads: list[Workload], seconds: float, rounds: int) -> Comparison:
    """Measure every workload on every system. Raises: ClusterFailed, SystemFailed."""
    samples: defaultdict[tuple[Workload, str], list[Sample]] = defaultdict(list)
    for_baselines = [_for_baseline(workload) for workload in workloads]

    def measure_system(title: str) -> None:
        with systems[title].start() as system:
            if len(system.read_back(NAMES[-1])) != VALUE_BYTES:
                raise SystemFailed(f"{title} did not return a value that it had stored")
            for workload in dict.fromkeys(for_baselines if systems[title].counterpart else workloads):
                samples[workload, title].append(system.measure(workload, seconds))

    alternate(rounds, {title: partial(measure_system, title) for title in systems})
    rows = []
    for workload, title in product(dict.fromkeys(workloads + for_baselines), systems):
        baselines = [name for name, other in systems.items() if other.counterpart == title]
        if own := samples[workload, title]:
            others = {name: samples[_for_baseline(workload), name] for name in baselines}
            rows.append(summarize(workload, title, own, others))
    versions = {title: installation.version for title, installation in systems.items()}
    return Comparison(rows, versions | {"Python": _python_version()}, rounds, seconds)


def _for_baseline(workload: Workload) -> Workload:
    return Workload(workload.op, workload.in_flight) if workload.driver == "async" else workload


def _python_version() -> str:
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return platform.python_version() + (" (--enable-optimizations)" if is_optimized else "")


def summarize(workload: Workload, title: str, samples: list[Sample], baselines: dict[str, list[Sample]]) -> Row:
    """Reduce one sample per round to medians. A baseline that failed a whole round has no ratio."""
    return Row(
        workload.name,
        workload.in_flight,
        title,
        ops_s=round(median(sample.ops_s for sample in samples)),
        client_us=round(median(sample.client_us for sample in samples), 1),
        errors=sum(sample.errors for sample in samples),
        p99_ms=round(median(sample.p99_ms for sample in samples), 2),
        ratios={
            name: round(median(own.ops_s / other.ops_s for own, other in zip(samples, others, strict=True)), 3)
            for name, others in baselines.items()
            if all(other.ops_s for other in others)
        },
    )


def show(comparison: Comparison) -> None:
    columns = ("OP", "IN FLIGHT", "SYSTEM", "OPS/S", "P99 MS", "CLIENT US/OP", "ERRORS", "RATIO")
    cells = []
    for row in comparison.results:
        ratios = " ".join(f"{ratio:.2f}" for ratio in row.ratios.values())
        cells.append(
            (row.op, row.in_flight, row.system, f"{row.ops_s:,}", row.p99_ms, row.client_us, row.errors, ratios)
        )
    show_table(columns, cells, right=("IN FLIGHT", *columns[3:]))
    note("; ".join(f"{title}: {version}" for title, version in comparison.versions.items()))


class Options(Struct):
    in_flight: Annotated[Sequence[int], "measure only put:N and get:N"] = ()
    rows: Annotated[Sequence[Workload], "measure only these rows", {"type": parse_row}] = ()
    systems: Annotated[Sequence[str], "memory and fsync are zdynamo", {"choices": SYSTEMS}] = SYSTEMS
    seconds: Seconds = 0.8
    rounds: Rounds = 5
    redis: Executables = ()
    etcd: Executables = ()


def run(options: Options) -> Comparison:
    if options.rows and options.in_flight:
        raise WrongUsage("pass either --rows or --in-flight, not both")
    if any(level > IN_FLIGHT_MAX for level in options.in_flight):
        raise WrongUsage(f"--in-flight must be from 1 to {IN_FLIGHT_MAX}")
    systems = dict(present({"redis": options.redis, "etcd": options.etcd}, options.systems))
    return measure(systems, list(options.rows) or workloads_at(options.in_flight), options.seconds, options.rounds)


if __name__ == "__main__":
    sys.exit(run_tool(__doc__, Options, run, show))
