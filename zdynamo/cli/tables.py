"""Formats tables, numbers and untrusted text for a terminal."""

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.text import Text

GAP = "  "
# C0 and C1 controls, line separators, and the characters that override the direction of text.
CONTROL_CHARACTERS = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
STATES = {
    "green": ("alive", "settled", "yes"),
    "yellow": ("suspect", "recovering", "tombstone", "expired", "unknown"),
    "red": ("down", "unreachable", "no"),
}
STATE_STYLES = {state: colour for colour, states in STATES.items() for state in states}


def escape_controls(text: str, keep: str = "") -> str:
    """Replace control characters, except those in `keep`, with backslash escapes."""
    return CONTROL_CHARACTERS.sub(lambda match: match[0] if match[0] in keep else ascii(match[0])[1:-1], text)


def format_table(
    columns: Sequence[str], rows: Iterable[Sequence[object]], right: Sequence[str] = (), width: int | None = None
) -> list["Text"]:
    """Return the lines of a table. Columns named in `right` are right-aligned.

    No cell is truncated. Columns that exceed `width` continue in another table, which repeats the first column.
    """
    from rich.text import Text

    cells = [[Text(title, "bold") for title in columns]]
    cells += [[Text(escape_controls(str(cell)), STATE_STYLES.get(str(cell), "")) for cell in row] for row in rows]
    widths = [max(cell.cell_len for cell in column) for column in zip(*cells, strict=True)]
    for row in cells:
        for cell, title, size in zip(row, columns, widths, strict=True):
            cell.align("right" if title in right else "left", size)
    lines = []
    for part in _split_columns(widths, width):
        lines += [Text(), *(Text(GAP).join(row[index] for index in part) for row in cells)]
    for line in lines:
        line.rstrip()
    return lines[1:]


def _split_columns(widths: list[int], width: int | None) -> list[list[int]]:
    parts = [[0]]
    for index in range(1, len(widths)):
        needed = sum(widths[each] + len(GAP) for each in parts[-1]) + widths[index]
        if width and needed > width and index > 1:
            parts.append([0])
        parts[-1].append(index)
    return parts


def short_count(count: float) -> str:
    """A number such as `0`, `0.3`, `17`, `9,999`, `12.3k`, `4.5M`: six characters at most."""
    if count < 10 and count != int(count):
        return f"{count:.1f}"
    if count < 10_000:
        return f"{count:,.0f}"
    return f"{count / 1e3:.1f}k" if count < 1e6 else f"{count / 1e6:.1f}M"


def short_bytes(count: int) -> str:
    """A size such as `17 B`, `4.0 KiB`, `1.5 GiB`."""
    size, units = float(count), ["B", "KiB", "MiB", "GiB"]
    while size >= 1024 and len(units) > 1:
        size /= 1024
        units.pop(0)
    return f"{size:,.0f} B" if units[0] == "B" else f"{size:,.1f} {units[0]}"


def short_latency(p50_ms: float | None, p99_ms: float | None) -> str:
    """Latencies such as `1.2/15`: the median and the 99th percentile, in milliseconds."""
    return "-" if p50_ms is None or p99_ms is None else f"{_short_ms(p50_ms)}/{_short_ms(p99_ms)}"


def short_span(span_ms: int) -> str:
    """A span such as `17 s`, `3 min 5 s`, `2 h 40 min`, `12 d 3 h`."""
    seconds = span_ms // 1000
    if seconds < 60:
        return f"{seconds} s"
    if seconds < 3_600:
        return f"{seconds // 60} min {seconds % 60} s"
    if seconds < 86_400:
        return f"{seconds // 3_600} h {seconds % 3_600 // 60} min"
    return f"{seconds // 86_400} d {seconds % 86_400 // 3_600} h"


def _short_ms(ms: float) -> str:
    return f"{ms:.1f}" if ms < 10 else f"{ms:.0f}"
