"""The summary that opens the benchmarks page. It quotes the rendered tables, so it cannot differ from them."""

import re
from collections.abc import Iterator, Mapping, Sequence

HEADER = ["Measurement", "zdynamo", "etcd"]
DESCRIPTION = """These medians are from three nodes of zdynamo {versions}, which call fsync before they acknowledge a
write. etcd is always linearizable, and zdynamo only where stated. Each link leads to the method and to further
results."""

Position = tuple[str, str]  # The first characters of a row, and of a column's heading.


def _side_by_side(row: str) -> tuple[Position, Position]:
    return (row, "zdynamo"), (row, "etcd")


ROWS: list[tuple[str, str, tuple[Position, Position]]] = [  # The title, the section, and the cells of both systems.
    ("Puts per second, one at a time", "peers", _side_by_side("Puts, `Client`")),
    ("Puts per second, 64 in flight", "peers", _side_by_side("Puts, `AsyncClient`, 64 ")),
    ("Puts per second, 64 connections", "peers", _side_by_side("Puts, 64 connections")),
    ("Gets per second, 64 in flight", "peers", _side_by_side("Gets, `AsyncClient`, 64 ")),
    ("Linearizable puts per second", "linearizable", _side_by_side("Puts of existing keys")),
    ("Linearizable gets per second", "linearizable", _side_by_side("Gets")),
    ("Linearizable write gap after `kill -9`, ms", "linearizable", _side_by_side("Write gap after kill")),
    ("Linearizable watch latency, ms", "watch", (("zdynamo, linearizable", "Event p50"), ("etcd", "Event p50"))),
    ("Peak memory with a million keys, MiB", "volume", _side_by_side("Peak memory")),
    ("Restart with a million keys, s", "volume", _side_by_side("Clean restart: ready")),
]


def describe(versions: Mapping[str, str]) -> str:
    """Return the text above the summary, given the version that each section measured."""
    quoted = {versions[name] for _, name, _ in ROWS if name in versions}
    return DESCRIPTION.format(versions=" or ".join(sorted(quoted)))


def summarize(rendered: Mapping[str, Sequence[str]]) -> Iterator[list[str]]:
    """Yield the rows whose cells exist. `rendered` has the Markdown blocks of each section, heading first."""
    for title, name, positions in ROWS:
        cells = [_find_median(rendered.get(name, ()), *position) for position in positions]
        if all(cells):
            anchor = rendered[name][0].removeprefix("### ").lower().replace(" ", "-")
            yield [f"[{title}](#{anchor})", *cells]


def _find_median(blocks: Sequence[str], row: str, column: str) -> str:
    """Return a cell of the table that compares zdynamo with etcd, without its range, or "" if there is none."""
    for table in (block for block in blocks if block.startswith("|") and "| etcd" in block):
        header, _, *lines = (line.strip("| ") for line in table.splitlines())
        for line in (line for line in lines if line.startswith(row)):
            for heading, cell in zip(header.split(" | "), line.split(" | "), strict=True):
                if heading.startswith(column):
                    return re.sub(r" \(.*\)", "", cell)
    return ""
