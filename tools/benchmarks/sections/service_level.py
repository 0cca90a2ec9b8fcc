"""Renders the result of `tools/bench.py service-level`."""

from collections.abc import Iterator
from operator import attrgetter
from statistics import median

from harness.output import format_figure, format_table

from benchmarks.open_loop.service_level import P999_MS_MAX, Result, Row, Work
from benchmarks.open_loop.targets import CURRENT

INTRODUCTION = """The Dynamo paper's example of a service level is a p99.9 of 300 ms at 500 requests per second.
`tools/bench.py service-level` stores {keys:,} keys on each of three RocksDB nodes. One `AsyncClient` sends {rate:,.0f}
requests per second, half gets and half puts, regardless of the responses. Reads are eventually consistent, and puts
wait for fsync. Latencies are in milliseconds."""
METHOD = """Each situation is measured {times}, on a new copy of the data. A failed request also misses the service
level. In a compaction, all nodes rewrite their whole stores at the same time. A wave lasts from the expiry time until
every node has removed its keys. A join lasts from the start of a fourth node until the former owners have removed the
partitions that moved. The last column has the longest entry of the nodes' slow logs, and its main cause."""
UNFINISHED = "Unfinished work was still running when the measurement ended."
MACHINE = """The cores are those of the client plus those of the nodes. Other processes used at most {other:.2f} cores,
and the hypervisor withheld at most {stolen:.2f}."""
FIGURES = {
    "Seconds": "seconds", "p50": "p50_ms", "p99": "p99_ms", "p99.9": "p999_ms", "Gets: p99.9": "gets.p999_ms",
    "Puts: p99.9": "puts.p999_ms",
}  # fmt: skip
HEADER = ["Situation", "Service level", *FIGURES, "Failed", "Cores", "Slow log"]
SITUATIONS: dict[Work, str] = {
    "healthy": "Healthy",
    "compaction": "Compaction",
    "expiry": "Wave of {keys:,} expiries",
    "join": "Join",
    "refill": "Refill of a lost disk",
    "pause": "One node frozen",
    "kill": "One node killed",
}


def render(result: Result) -> Iterator[str]:
    """Yield the Markdown blocks of the section, which omits the rows of a baseline."""
    yield "### Service level"
    if rows := [row for row in result.results if row.system == CURRENT]:
        situations = ([row for row in rows if row.work == work] for work in SITUATIONS)
        yield INTRODUCTION.format(keys=result.keys, rate=median(row.ops_s for row in rows))
        yield format_table(HEADER, (_format_row(rounds) for rounds in situations if rounds), labels=2)
        count = sum(row.work == rows[0].work for row in rows)
        yield METHOD.format(times="once" if count == 1 else f"{count} times")
        if any(row.state == "running" for row in rows):
            yield UNFINISHED
        yield MACHINE.format(other=max(row.other_cores for row in rows), stolen=max(row.stolen_cores for row in rows))
    for work in result.aborted:
        yield f'The situation "{work}" ended with an error, and is missing.'


def _format_row(rounds: list[Row]) -> list[str]:
    def values(field: str) -> list[float]:
        return [attrgetter(field)(row) for row in rounds]

    situation = SITUATIONS[rounds[0].work].format(keys=rounds[0].keys)
    failed = sum(values("failed"))
    verdict = "Missed" if failed or max(values("p999_ms")) >= P999_MS_MAX else "Met"
    states = {row.state for row in rounds}
    if "waiting" in states:
        situation += ", not begun"
        verdict = "Unknown"
    elif "running" in states:
        situation += ", unfinished"
    figures = (format_figure(values(field)) for field in FIGURES.values())
    cores = " + ".join(format_figure(median(values(field))) for field in ("client_cores", "node_cores"))
    return [situation, verdict, *figures, f"{failed:,}", cores, _format_longest_entry(rounds)]


def _format_longest_entry(rounds: list[Row]) -> str:
    longest = max((entry for row in rounds for entry in row.slow_log), key=attrgetter("duration_ms"), default=None)
    return f"{format_figure(longest.duration_ms)}, {longest.waited_for[0]}" if longest else "-"
