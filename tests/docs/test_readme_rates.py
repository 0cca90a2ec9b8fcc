"""The README repeats three rates, the latencies during a pause and the results of Django from the benchmarks."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PYTHON_CLIENTS = ("`Client`", "`AsyncClient`")


def first_table(text: str) -> list[list[str]]:
    """Return the cells of the first table in Markdown text, without its header and with links reduced to their text."""
    table = next(block for block in text.split("\n\n") if block.startswith("|"))
    rows = re.sub(r"\[(.+?)\]\(.+?\)", r"\1", table).splitlines()[2:]
    return [row.strip("| ").split(" | ") for row in rows]


def test_the_rates_in_the_readme_equal_those_in_the_summary_of_the_benchmarks() -> None:
    performance = (ROOT / "README.md").read_text().split("\n## Performance\n")[1]
    summary = first_table((ROOT / "docs" / "reference" / "benchmarks.md").read_text())

    *quoted, _latencies = first_table(performance)
    measured = [[label, zdynamo, etcd] for label, client, zdynamo, etcd in summary if client in PYTHON_CLIENTS]

    assert len(quoted) == 3
    assert [row for row in quoted if row not in measured] == []


def test_the_latencies_in_the_readme_equal_those_of_the_benchmark_of_node_failures() -> None:
    performance = (ROOT / "README.md").read_text().split("\n## Performance\n")[1]
    failures = (ROOT / "docs" / "reference" / "benchmarks.md").read_text().split("\n### Node failures\n")[1]

    paused = [p99_9 for _system, fault, *_, p99_9, _late_p99 in first_table(failures) if fault == "Paused"]
    zdynamo, leader, follower = (cell.split()[0] for cell in paused)

    assert first_table(performance)[-1][1:] == [f"{zdynamo} ms", f"{leader} ms (leader), {follower} ms (follower)"]


def test_the_web_figures_in_the_readme_equal_those_of_the_benchmark_of_web_applications() -> None:
    section = (ROOT / "README.md").read_text().split("\n## Keep users logged in\n")[1]
    web = (ROOT / "docs" / "reference" / "benchmarks.md").read_text().split("\n### Web applications\n")[1]

    latencies = {
        site: [f"{p50.split()[0]} ms", f"{p99_9.split()[0]} ms"]
        for site, p50, _p99, p99_9, _max in first_table(web[web.index("| Latency |") :])
    }
    measured = [[*counts, *latencies[site]] for site, _runs, *counts in first_table(web) if site.startswith("Django")]

    assert [figures for _store, *figures in first_table(section)] == measured
