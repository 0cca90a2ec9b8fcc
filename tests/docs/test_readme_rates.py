"""The README's measured figures follow from the saved results of the benchmarks."""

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
    "Redis, 1 s failure timeout": web_sessions.WAITING,
    "Redis, 200 ms failure timeout": web_sessions.SHORT_TIMEOUT,
}
WORKLOADS = {
    "Puts, sequential": "put-async:1",
    "Gets, sequential": "get-async:1",
    "Puts, 16 connections": "put-connections:16",
    "Gets, 16 connections": "get-connections:16",
    "Puts, 64 pipelined": "put:64",
    "Gets, 64 pipelined": "get:64",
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
    yield ["Store", "Healthy: median, ms", "Faults: median, ms", "Slowest page, ms"]
    for title, setup in WEB_SETUPS.items():
        medians_ms = [median(run.phases[name].p50_ms for run in runs[setup]) for name in ("healthy", "faults")]
        slowest_ms = max(run.total.max_ms for run in runs[setup])
        yield [title, *map(format_figure, [*medians_ms, slowest_ms])]


def prose():
    return " ".join(README.read_text().split())


def pauses_ms():
    rows = saved_result("availability").results
    return {row.system: format_figure(row.p999_ms) for row in rows if row.fault == "pause"}


def performance_table():
    comparison = saved_result("peers")
    etcd = f"etcd {comparison.versions[peers.ETCD]}, linearizable"
    yield ["Requests/s", "zdynamo, ordinary", "zdynamo, linearizable", etcd, "Redis"]
    for title, label in WORKLOADS.items():
        linearizable = label.replace(":", "+linearizable:")
        rows = [
            comparison.find(label, peers.FSYNC),
            comparison.find(linearizable, peers.FSYNC),
            comparison.find(linearizable, peers.ETCD),
            comparison.find(label, peers.REDIS_FSYNC),
        ]
        yield [title, *(format_figure(median(row.rates)) for row in rows)]


def test_the_web_figures_equal_the_saved_results():
    assert table_under("Keep users logged in") == list(web_table())


def test_the_cpu_use_and_the_missed_target_follow_from_the_saved_results():
    runs = saved_result("web").runs
    ours, *others = (median(run.phases["faults"].cores for run in runs[setup]) for setup in WEB_SETUPS.values())
    target_ms = web_sessions.DEFAULTS.p999_ms

    assert f"zdynamo used over twice the CPU time, and missed its p99.9 target of {target_ms:g} ms" in prose()
    assert all(2 < ours / cores < 2.5 for cores in others)
    assert any(run.phases["faults"].p999_ms >= target_ms for run in runs[web_sessions.OURS])


def test_the_saved_results_have_no_failed_page_and_no_lost_login_or_save():
    runs = saved_result("web").runs
    totals = [run.total for setup in WEB_SETUPS.values() for run in runs[setup]]

    assert "No page failed, and no login or save was lost" in prose()
    assert (
        sum(each.failed_pages + each.unwanted_logouts + each.undone_logouts + each.lost_saves for each in totals) == 0
    )


def test_the_rates_equal_the_saved_results():
    assert table_under("Performance") == list(performance_table())


def test_the_pauses_equal_the_saved_results():
    result = saved_result("availability")
    phrases = [
        "of {requests:,.0f} requests was {ordinary} ms on zdynamo, or {linearizable} ms if linearizable",
        "{etcd-follower} ms for a frozen follower and {etcd-leader} ms for the leader",
        "election timeout reduced that to {etcd-tuned} ms",
    ]

    for phrase in phrases:
        assert phrase.format(requests=result.rate * result.seconds, **pauses_ms()) in prose()
