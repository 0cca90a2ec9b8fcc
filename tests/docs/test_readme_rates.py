"""The README's figures follow from the saved results that docs/reference/benchmarks.md is generated from."""

import re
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
FIGURE = re.compile(r"(?<![\w.,])\d+(?:[.,]\d+)*")  # Excludes the digits of a name such as p99.9.
CONNECTIONS = 16
WEB_SETUPS = {"zdynamo": web_sessions.OURS, "Redis": web_sessions.SHORT_TIMEOUT}


def saved_result(name):
    saved = msgspec.json.decode((page.PUBLISHED.parent / report.SAVED).read_bytes(), type=report.Report)
    return page.decode_result(name, saved.sections[name])


def median_rate(workload, system):
    return median(saved_result("peers").find(workload, system).rates)


def throughput_figures():
    yield "connections", CONNECTIONS
    for operation in ("put", "get"):
        eventual = f"{operation}-connections:{CONNECTIONS}"
        linearizable = f"{operation}-connections+linearizable:{CONNECTIONS}"
        yield f"zdynamo's eventual {operation}s", median_rate(eventual, peers.FSYNC)
        yield f"zdynamo's linearizable {operation}s", median_rate(linearizable, peers.FSYNC)
        yield f"etcd's {operation}s", median_rate(linearizable, peers.ETCD)
        yield f"Redis's {operation}s", median_rate(eventual, peers.REDIS_FSYNC)


def frozen_server_figures():
    rows = {row.system: row for row in saved_result("availability").results if row.fault == "pause"}
    for system in ("ordinary", "linearizable", "etcd-follower", "etcd-leader", "etcd-tuned"):
        yield f"p99.9 with a frozen server, {system}", rows[system].p999_ms


def slowest_page_ms(store, run):
    """Omit Redis's planned restart, which its FAILOVER command may shorten."""
    if store == "zdynamo":
        return run.total.max_ms
    return max(figures.max_ms for fault, figures in run.by_fault.items() if fault != web_sessions.PLANNED)


def web_figures():
    runs = {store: saved_result("web").runs[setup] for store, setup in WEB_SETUPS.items()}
    cores = {store: median(run.phases["faults"].cores for run in runs[store]) for store in runs}
    target_ms = web_sessions.DEFAULTS.p999_ms
    yield "pages per second", saved_result("web").rate
    for store in runs:
        for phase in ("healthy", "faults"):
            yield f"{store}'s median page, {phase}", median(run.phases[phase].p50_ms for run in runs[store])
        yield f"{store}'s slowest page", max(slowest_page_ms(store, run) for run in runs[store])
    yield "ratio of CPU times", cores["zdynamo"] / cores["Redis"]
    if missed := sum(run.phases["faults"].p999_ms >= target_ms for run in runs["zdynamo"]):
        yield "rounds that missed the target", missed
        yield "rounds", len(runs["zdynamo"])
        yield "target", target_ms


def test_the_figures_under_performance_equal_the_saved_results_in_their_order():
    section = README.read_text().split("\n## Performance\n")[1].split("\n## ")[0]
    measured = [*throughput_figures(), *frozen_server_figures(), *web_figures()]
    expected = {name: format_figure(value) for name, value in measured}

    stated = FIGURE.findall(section)

    assert len(stated) == len(expected), f"README.md must state these figures: {expected}"
    corrections = [
        f"{name}: replace {figure} with {expected[name]}"
        for name, figure in zip(expected, stated, strict=True)
        if figure != expected[name]
    ]
    assert not corrections, "correct README.md:\n" + "\n".join(corrections)


@pytest.mark.parametrize("setup", WEB_SETUPS.values(), ids=WEB_SETUPS)
@pytest.mark.parametrize("count", ["failed_pages", "unwanted_logouts", "undone_logouts", "lost_saves"])
def test_neither_store_failed_a_page_or_lost_a_login_or_save(setup, count):
    total = sum(getattr(run.total, count) for run in saved_result("web").runs[setup])

    assert total == 0, f"README.md must report these {count}: {total}"
