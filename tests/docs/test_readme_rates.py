"""Every cell of the README's two tables of figures follows from the saved results of the benchmarks."""

from pathlib import Path
from statistics import median

import msgspec
import peers
import pytest
from benchmarks import page, report
from benchmarks.failures import web_sessions
from harness.output import format_figure

pytestmark = pytest.mark.slow  # The tools need packages that `make test` does not install.

README = Path(__file__).parents[2] / "README.md"
WEB_SETUPS = {
    "zdynamo": web_sessions.OURS,
    "Redis with `WAIT` (1 s)": web_sessions.WAITING,
    "Redis with `WAIT` (200 ms)": web_sessions.SHORT_TIMEOUT,
}
WORKLOADS = {
    "Puts/s, sequential": "put-async:1",
    "Gets/s, sequential": "get-async:1",
    "Puts/s, 16 connections": "put-connections:16",
    "Gets/s, 16 connections": "get-connections:16",
    "Puts/s, 64 pipelined": "put:64",
    "Gets/s, 64 pipelined": "get:64",
}


def saved_result(name):
    saved = msgspec.json.decode((page.PUBLISHED.parent / report.SAVED).read_bytes(), type=report.Report)
    return page.decode_result(name, saved.sections[name])


def table_under(heading):
    """Return the cells of the first table under a heading of the README, including its header."""
    section = README.read_text().split(f"\n## {heading}\n")[1]
    table = next(block for block in section.split("\n\n") if block.startswith("|"))
    header, _rule, *rows = table.splitlines()
    return [row.strip("| ").split(" | ") for row in (header, *rows)]


def web_table():
    runs = saved_result("web").runs
    yield ["Store (Sentinel's timeout)", "Failed pages", "Wrong logouts and lost saves", "Median, ms", "Slowest, ms"]
    for title, setup in WEB_SETUPS.items():
        totals = [run.total for run in runs[setup]]
        failed = sum(total.failed_pages for total in totals)
        harmed = sum(total.unwanted_logouts + total.undone_logouts + total.lost_saves for total in totals)
        median_ms = median(total.p50_ms for total in totals)
        slowest_ms = max(total.max_ms for total in totals)
        yield [title, f"{failed:,}", f"{harmed:,}", format_figure(median_ms), format_figure(slowest_ms)]


def pauses_ms():
    rows = saved_result("availability").results
    return {row.system: format_figure(row.p999_ms) for row in rows if row.fault == "pause"}


def performance_table():
    comparison = saved_result("peers")
    etcd = f"etcd {comparison.versions[peers.ETCD]}, linearizable"
    yield ["Measurement", "zdynamo", "zdynamo, linearizable", etcd, "Redis with `WAIT`"]
    for title, label in WORKLOADS.items():
        linearizable = label.replace(":", "+linearizable:")
        rows = [
            comparison.find(label, peers.FSYNC),
            comparison.find(linearizable, peers.FSYNC),
            comparison.find(linearizable, peers.ETCD),
            comparison.find(label, peers.REDIS_FSYNC),
        ]
        yield [title, *(format_figure(median(row.rates)) for row in rows)]
    paused = pauses_ms()
    leader = f"{paused['etcd-leader']} or {paused['etcd-tuned']}"
    yield ["p99.9 during a freeze, ms", paused["ordinary"], paused["linearizable"], leader, "unmeasured"]


def test_the_web_figures_equal_the_saved_results():
    assert table_under("Keep users logged in") == list(web_table())


def test_the_rates_and_pauses_equal_the_saved_results():
    assert table_under("Performance") == list(performance_table())
    assert f"A frozen follower cost {pauses_ms()['etcd-follower']} ms." in README.read_text()
