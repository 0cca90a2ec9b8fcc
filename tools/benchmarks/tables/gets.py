"""The table of get rates and direct reads, compared with etcd and with an earlier release."""

import sys
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack, closing
from functools import partial
from typing import NamedTuple

from harness.measurement import alternate
from harness.output import format_figure
from peers import find_python

from benchmarks.systems.etcd import etcd as start_etcd
from benchmarks.systems.gets import Gets
from benchmarks.systems.ours import zdynamo
from benchmarks.systems.remote import RemoteSystem, release_version
from benchmarks.systems.system import Workload, version_of
from benchmarks.tables.everyday import find_etcd, rate_of, ratios_of
from benchmarks.tables.table import Cell, Figures, Table
from zdynamo.console import note

SITUATIONS = {  # A restart is last, because its new terms would affect the later rows.
    "": "Linearizable",
    "absent": "Absent keys",
    "hot": "Hot key",
    "expired": "Expired keys",
    "restart": "After a restart",
}
CLIENTS = {"one at a time": (1, "blocking"), "64 in flight": (64, "async")}
ROWS = {
    **{f"Ordinary, {count} connections": Workload("get", count, "connections") for count in (4, 8, 16, 64)},
    **{f"Redis gateway, {count} connections": Workload("get", count, "redis") for count in (4, 16, 64)},
    **{
        f"{title}, {name}": Workload("get", in_flight, driver, situation)
        for situation, title in SITUATIONS.items()
        for name, (in_flight, driver) in CLIENTS.items()
    },
}
OURS = "zdynamo"
BASELINE = "baseline"


class Round(NamedTuple):
    rate: float
    counters: Counter[str] | None = None  # None for etcd.


def compare(
    rounds: int, seconds: float, etcd: str = "etcd", baseline: str = "", rows: Mapping[str, Workload] = ROWS
) -> Figures:
    """Measure each row in alternating rounds on clusters that keep running. Raises: SystemFailed, WrongUsage."""
    program = find_etcd(etcd)
    pythons = {OURS: sys.executable}
    if baseline:
        python = find_python(baseline)
        pythons[f"{BASELINE} {release_version(python)}"] = python
    start = partial(zdynamo, list(rows.values()), fsync=True, system=Gets)
    figures = {}
    with ExitStack() as stack:
        releases = {name: _ready(stack, RemoteSystem(python, start)) for name, python in pythons.items()}
        peer = _ready(stack, RemoteSystem(sys.executable, partial(start_etcd, program)))
        for row, workload in rows.items():
            measurements = {name: partial(_measure, each, workload, seconds) for name, each in releases.items()}
            if not workload.feature:
                measurements[f"etcd {version_of(program)}"] = partial(_measure_etcd, peer, workload, seconds)
            figures[row] = _cells(alternate(rounds, measurements, row))
            note("; ".join([row, *(f"{name}: {format_figure(cell)}" for name, cell in figures[row].items())]))
    return figures


def _ready(stack: ExitStack, system: RemoteSystem) -> RemoteSystem:
    """Wait for one system at a time. Competing for the cores could change terms while the keys are written."""
    stack.enter_context(closing(system)).wait_ready()
    return system


def _measure(system: RemoteSystem, workload: Workload, seconds: float) -> Round:
    system.call(partial(Gets.prepare, workload=workload))
    return Round(rate_of(system.measure(workload, seconds)), system.call(Gets.take_counters))


def _measure_etcd(system: RemoteSystem, workload: Workload, seconds: float) -> Round:
    return Round(rate_of(system.measure(workload, seconds)))


def _cells(results: dict[str, list[Round]]) -> dict[str, Cell]:
    rates = {name: [each.rate for each in rounds] for name, rounds in results.items()}
    counters = {name: [each.counters for each in rounds if each.counters] for name, rounds in results.items()}
    cells: dict[str, Cell] = {"Gets per second": rates[OURS]}
    cells |= {f"Ratio to {name}": ratios_of(rates[OURS], theirs) for name, theirs in rates.items() if name != OURS}
    cells["Direct, %"] = format_figure(list(map(_direct_percent, counters[OURS])))
    for name in filter(counters.get, counters):
        claims = sum(each["linearizable.claims"] for each in counters[name])
        cells["Terms" if name == OURS else f"Terms, {name}"] = f"{claims:,}"
    return cells


def _direct_percent(counters: Counter[str]) -> float:
    direct = counters["reads.direct"] - counters["reads.direct_fallbacks"]
    return 100 * direct / (counters["gets"] + counters["linearizable.reads"])


def _without_baseline(figures: Figures) -> dict[str, Figures]:
    """The manual describes one release. The comparison with an earlier one is printed, and saved with the figures."""
    rows = {row: {name: cell for name, cell in figures[row].items() if BASELINE not in name} for row in figures}
    return {"Workload": rows}


TABLES = {
    "gets": Table(
        title="Gets",
        description="""The clusters of the [comparison](#comparison-with-etcd-and-redis) serve only gets, in alternating
        rounds. *Direct* is the share of gets that needed no message between nodes. *Terms* counts the attempts to claim
        a partition's term, over all rounds and the bursts of puts that prepare them.

        Only the *ordinary* rows are eventually consistent. They use the load generator, and the gateway rows a minimal
        client, as does etcd in both. *One at a time* uses `Client`, and *64 in flight* `AsyncClient`, which are
        compared with aetcd. With a *hot key*, a second client writes one key continuously, and every tenth get reads
        it. The 2,000 *expired keys* are written again before each round. *After a restart*, one node has been killed
        and restarted before each round. After each change of term, the first get of a key must rewrite it.""",
        arrange=_without_baseline,
        measure=compare,
        rounds=7,
        seconds=1.0,
    ),
}
