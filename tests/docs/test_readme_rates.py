"""The README repeats three rates from the summary of the benchmarks."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def first_table(text: str) -> list[list[str]]:
    """Return the cells of the first table in Markdown text, without its header and with links reduced to their text."""
    table = next(block for block in text.split("\n\n") if block.startswith("|"))
    rows = re.sub(r"\[(.+?)\]\(.+?\)", r"\1", table).splitlines()[2:]
    return [row.strip("| ").split(" | ") for row in rows]


def test_the_rates_in_the_readme_equal_those_in_the_summary_of_the_benchmarks() -> None:
    performance = (ROOT / "README.md").read_text().split("\n## Performance\n")[1]
    summary = first_table((ROOT / "docs" / "reference" / "benchmarks.md").read_text())

    quoted = first_table(performance)
    measured = [[label.replace(" per second", ""), zdynamo, etcd] for label, zdynamo, etcd in summary]

    assert len(quoted) == 3
    assert [row for row in quoted if row not in measured] == []
