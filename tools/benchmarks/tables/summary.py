"""The summary that opens the benchmarks page. It quotes the rendered tables, so it cannot differ from them."""

import re
from collections.abc import Iterator, Mapping, Sequence

HEADER = ["Measurement", "zdynamo's client", "zdynamo", "etcd"]
DESCRIPTION = """These medians are from three nodes of zdynamo {versions}, which call fsync before they acknowledge a
write. etcd is always linearizable, and zdynamo only where stated. A rate depends on the client, so compare two rows
only if they have the same one. etcd uses its Python client aetcd in the first three rows, and minimal clients in the
others. Each link leads to the method and to further results."""

Position = tuple[str, str]  # The first characters of a row, and of a column's heading.


def _side_by_side(row: str) -> tuple[Position, Position]:
    return (row, "zdynamo"), (row, "etcd")


WATCH_LATENCY = (("zdynamo, linearizable", "Event p50"), ("etcd", "Event p50"))
# The title, zdynamo's client, the section, and the cells of both systems. Measure these sections together.
ROWS: list[tuple[str, str, str, tuple[Position, Position]]] = [
    ("Puts per second, one at a time", "`Client`", "peers", _side_by_side("Puts, `Client`")),
    ("Puts per second, 64 in flight", "`AsyncClient`", "peers", _side_by_side("Puts, `AsyncClient`, 64 ")),
    ("Gets per second, 64 in flight", "`AsyncClient`", "peers", _side_by_side("Gets, `AsyncClient`, 64 ")),
    ("Puts per second, 64 connections", "Load generator", "peers", _side_by_side("Puts, 64 connections")),
    ("Puts per second, 64 in flight", "Load generator", "peers", _side_by_side("Puts, 64 in flight")),
    ("Gets per second, 64 in flight", "Load generator", "peers", _side_by_side("Gets, 64 in flight")),
    ("Linearizable puts per second, 64 in flight", "Minimal client", "linearizable", _side_by_side("Puts of existing")),
    ("Linearizable gets per second, 64 in flight", "Minimal client", "linearizable", _side_by_side("Gets")),
    ("Linearizable write gap after `kill -9`, ms", "`Client`", "linearizable", _side_by_side("Write gap after kill")),
    ("Linearizable watch latency, ms", "`Client`", "watch", WATCH_LATENCY),
]


def describe(versions: Mapping[str, str]) -> str:
    """Return the text above the summary, given the version that each section measured."""
    quoted = {versions[name] for _, _, name, _ in ROWS if name in versions}
    return DESCRIPTION.format(versions=" or ".join(sorted(quoted, key=_version_numbers)))


def _version_numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".") if part.isdigit()]


def summarize(rendered: Mapping[str, Sequence[str]]) -> Iterator[list[str]]:
    """Yield the rows whose cells exist. `rendered` has the Markdown blocks of each section, heading first."""
    for title, client, name, positions in ROWS:
        cells = [_find_median(rendered.get(name, ()), *position) for position in positions]
        if all(cells):
            anchor = rendered[name][0].removeprefix("### ").lower().replace(" ", "-")
            yield [f"[{title}](#{anchor})", client, *cells]


def _find_median(blocks: Sequence[str], row: str, column: str) -> str:
    """Return a cell of the table that compares zdynamo with etcd, without its range, or "" if there is none."""
    for table in (block for block in blocks if block.startswith("|") and "| etcd" in block):
        header, _, *lines = (line.strip("| ") for line in table.splitlines())
        for line in (line for line in lines if line.startswith(row)):
            for heading, cell in zip(header.split(" | "), line.split(" | "), strict=True):
                if heading.startswith(column):
                    return re.sub(r" \(.*\)", "", cell)
    return ""
