"""The sections of the benchmarks page for `service-level` and `overload`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import TypeVar

from harness.output import draw_panels, format_figure, format_table

from benchmarks.open_loop import overload, service_level
from benchmarks.open_loop.clients import IN_FLIGHT, Interval
from benchmarks.open_loop.targets import is_baseline

K = TypeVar("K")
T = TypeVar("T")

SERVICE_LEVEL = """The Dynamo paper's example of a service level is a p99.9 of 300 ms at 500 requests per second.
`tools/bench.py service-level` stores {keys:,} keys on each of three RocksDB nodes. One `AsyncClient` sends {rate:,.0f}
requests per second, half gets and half puts, regardless of the responses. Latencies are in milliseconds and count from
the intended send time. A failed request counts as taking at least its deadline of 5 s."""
SERVICE_LEVEL_METHOD = """Each row uses a new copy of the data. In a
compaction, all nodes rewrite their whole stores at the same time. A wave lasts from the expiry time until every node
has removed its keys. A join lasts from the start of a fourth node until the former owners have removed the partitions
that moved. The slowest few requests of a row decide its p99.9."""
SERVICE_LEVEL_ETCD = """Both systems have their default settings, so only etcd calls fsync for each put. Its leader is
the member that fails, and its client is that of [Node failures](#node-failures)."""
SITUATIONS = {
    "healthy": "Healthy",
    "compaction": "Compaction",
    "expiry": "Wave of {keys:,} expiries",
    "join": "Join",
    "refill": "Refill of a lost disk",
    "pause": "One node paused",
    "kill": "One node killed",
}
OVERLOAD = """`tools/bench.py overload` limits each node to {result.cores:g} cores with SIGSTOP and SIGCONT, so that the
nodes are the bottleneck. The capacity is the goodput, or rate of successful calls, with {in_flight} gets and puts in
flight. Then {result.clients} client processes offer a share of it, regardless of the responses. zdynamo uses
`AsyncClient`, and its 100% is the highest capacity that the run measured on any zdynamo cluster of that size. Longer
queues form larger batches, so the goodput can exceed 100%. In a stall, all nodes stop for {result.stall_seconds:g} s at
half of the capacity."""
OVERLOAD_METHOD = """Latencies count from the intended send time, and a failed call counts as taking at least its
deadline of 5 s. Attempts are the gets and puts at the clients' sockets per sent call, including hedges and
confirmations. After a stall and after the highest load, the clients offer 50% for {result.recovery_seconds:g} s. The
recovery lasts until the last call that failed or took over a second was due, so a time near
{result.recovery_seconds:g} s means that the system did not recover. "No majority" counts the writes that succeeded
without a majority of their owners. Like failures and hints, they are summed over the rounds."""
OVERLOAD_ETCD = """etcd receives shares of its own capacity, and only etcd calls fsync for each put. Its minimal client
repeats a request only after an error, and neither limits its calls in flight nor cancels them at their deadline."""
MACHINE = """The cores are those of the clients plus those of the nodes. In the worst row, other processes and the tool
used {other:.2f} cores. The hypervisor withheld at most {stolen:.2f} cores (steal time)."""


def render_service_level(runs: Sequence[service_level.Result]) -> Iterator[str]:
    rows = [row for run in runs for row in run.results if not is_baseline(row.system)]
    rows.sort(key=lambda row: list(SITUATIONS).index(row.work))
    yield "### Service level"
    yield SERVICE_LEVEL.format(keys=runs[-1].keys, rate=median(row.ops_s for row in rows))
    lines = []
    for (work, system), rounds in _group(rows, lambda row: (row.work, row.system)).items():
        situation = SITUATIONS[work].format(keys=rounds[0].keys)
        if any(row.state != "done" for row in rounds):
            situation += ", unfinished"
        figures = (_figure(rounds, name) for name in ("seconds", "p50_ms", "p99_ms", "p999_ms"))
        lines.append([situation, system, *figures, _total(rounds, "failed"), _cores(rounds)])
    yield format_table(["Situation", "System", "Seconds", "p50", "p99", "p99.9", "Failed", "Cores"], lines, labels=2)
    yield SERVICE_LEVEL_METHOD
    if any(row.system.startswith("etcd") for row in rows):
        yield SERVICE_LEVEL_ETCD
    yield _describe_machine(rows)
    yield from (f"Error in {problem}." for row in rows for problem in service_level.find_problems(row))


def render_overload(runs: Sequence[overload.Result], folder: Path, plot: str) -> Iterator[str]:
    """Yield the blocks of the section, and write its plot to the path `plot` within `folder`."""
    rows = [row for run in runs for row in run.rows if not is_baseline(row.system)]
    rows.sort(key=lambda row: (row.work == "stall", row.load))
    yield "### Slow nodes"
    yield OVERLOAD.format(result=runs[-1], in_flight=IN_FLIGHT)
    if steady := [row for row in rows if row.work == "steady"]:
        _draw_overload(steady, folder / plot)
        yield f"![Goodput and p99 against the load]({plot})"
    for nodes, same_size in _group(rows, lambda row: row.nodes).items():
        systems = _group(same_size, lambda row: row.system)
        rates = (f"{format_figure(median(_values(each, 'capacity_s')))} for {name}" for name, each in systems.items())
        yield f"**{nodes} nodes.** In requests per second, 100% is {' and '.join(rates)}."
        yield _tabulate_overload(same_size)
    yield OVERLOAD_METHOD.format(result=runs[-1])
    if any(row.system.startswith("etcd") for row in rows):
        yield OVERLOAD_ETCD
    yield _describe_machine(rows)
    yield from (f"Error: {problem}." for run in runs for problem in run.problems)


def _tabulate_overload(rows: Sequence[overload.Row]) -> str:
    lines = []
    for (work, load, system), rounds in _group(rows, lambda row: (row.work, row.load, row.system)).items():
        attempts = _values(rounds, "attempts")
        lines.append({
            "Load": "Stall" if work == "stall" else f"{load:.0%}",
            "System": system,
            "Goodput, %": _figure(rounds, "goodput_percent"),
            "p99, ms": _figure(rounds, "p99_ms"),
            "Failed": _total(rounds, "failed"),
            "Attempts": f"{median(attempts):.2f}" if attempts else "-",
            "Recovery, s": _figure(rounds, "recovery_s"),
            "Hints": _total(rounds, "hints"),
            "No majority": _total(rounds, "without_majority"),
            "Cores": _cores(rounds),
        })  # fmt: skip
    return format_table(list(lines[0]), (list(line.values()) for line in lines), labels=2)


def _draw_overload(rows: Sequence[overload.Row], path: Path) -> None:
    panels: dict[tuple[str, str], dict[str, dict[float, float]]] = {}
    for (nodes, system, load), rounds in _group(rows, lambda row: (row.nodes, row.system, row.load)).items():
        for label, name in {"Goodput, % of the capacity": "goodput_percent", "p99, ms": "p99_ms"}.items():
            lines = panels.setdefault((label, f"{nodes} nodes"), {})
            lines.setdefault(system, {})[100 * load] = median(_values(rounds, name))
    draw_panels(path, panels, xlabel="Load, % of the capacity")


def _describe_machine(rows: Sequence[Interval]) -> str:
    return MACHINE.format(other=max(_values(rows, "other_cores")), stolen=max(_values(rows, "stolen_cores")))


def _group(rows: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    groups: dict[K, list[T]] = {}
    for row in rows:
        groups.setdefault(key(row), []).append(row)
    return groups


def _values(rounds: Sequence[Interval], name: str) -> list[float]:
    return [value for row in rounds if (value := getattr(row, name)) is not None]


def _figure(rounds: Sequence[Interval], name: str) -> str:
    return format_figure(_values(rounds, name))


def _total(rounds: Sequence[Interval], name: str) -> str:
    values = _values(rounds, name)
    return f"{sum(values):,}" if values else "-"


def _cores(rounds: Sequence[Interval]) -> str:
    return " + ".join(format_figure(median(_values(rounds, name))) for name in ("client_cores", "node_cores"))
