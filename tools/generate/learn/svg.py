"""A minimal SVG writer. Coordinates are whole pixels, so the output is identical on every platform.

An image has its own background, so it is legible even where a page's theme differs from the reader's system theme.
"""

import math
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, field
from html import escape

Point = tuple[float, float]

WIDTH = 720
MARGIN = 16
COLUMN = (WIDTH - 4 * MARGIN) // 2  # The width of one of two runs that are shown side by side.
LINE = 18  # The height of a line of text.
CAPTION_CHARS_MAX = 46  # Per column.
COLOURS = {  # For light and dark themes.
    "paper": ("#ffffff", "#1e2129"),
    "box": ("#f3f5f8", "#2b303b"),
    "rule": ("#d0d7de", "#444b58"),
    "ink": ("#1f2328", "#e6e9ef"),
    "grey": ("#656d76", "#a0a8b4"),
    "blue": ("#0b62c4", "#6cb2ff"),
    "orange": ("#b35200", "#ffab5c"),
    "green": ("#14753a", "#62d088"),
    "purple": ("#8042c8", "#c9a2ff"),
    "red": ("#c9202c", "#ff8a85"),
}
STYLE = (
    "text{font:13px Helvetica,Arial,sans-serif}.bold{font-weight:bold}.title{font-size:15px;font-weight:bold}"
    ".dashed{stroke-dasharray:5 4}line,rect{stroke-width:1.5}"
)


@dataclass
class Drawing:
    """Shapes in a rectangle whose top left corner is the origin. Colours are keys of `COLOURS`."""

    height: int
    width: int = COLUMN
    shapes: list[str] = field(default_factory=list)

    def text(self, at: Point, text: str, colour: str = "ink", *, anchor: str = "middle", style: str = "") -> None:
        """Add one line of text, centred vertically on `at`."""
        position = f'x="{at[0]:.0f}" y="{at[1] + 5:.0f}" text-anchor="{anchor}"'
        self.shapes.append(f'<text {position} class="{_classes(colour, "", style)}">{escape(text, False)}</text>')

    def box(self, centre: Point, size: Point, fill: str = "box", stroke: str = "grey", style: str = "") -> None:
        corner = f'x="{centre[0] - size[0] / 2:.0f}" y="{centre[1] - size[1] / 2:.0f}"'
        extent = f'width="{size[0]:.0f}" height="{size[1]:.0f}" rx="{min(6, size[0] // 5):.0f}"'
        self.shapes.append(f'<rect {corner} {extent} class="{_classes(fill, stroke, style)}"/>')

    def line(self, start: Point, end: Point, colour: str = "grey", style: str = "") -> None:
        ends = f'x1="{start[0]:.0f}" y1="{start[1]:.0f}" x2="{end[0]:.0f}" y2="{end[1]:.0f}"'
        self.shapes.append(f'<line {ends} class="{_classes("", colour, style)}"/>')

    def polygon(self, points: Sequence[Point], fill: str) -> None:
        corners = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
        self.shapes.append(f'<polygon points="{corners}" class="{_classes(fill, "", "")}"/>')

    def arrow(self, start: Point, end: Point, colour: str = "grey") -> None:
        back = math.atan2(start[1] - end[1], start[0] - end[0])
        self.line(start, polar(end, 5, back), colour)
        self.polygon([end, polar(end, 10, back - 0.4), polar(end, 10, back + 0.4)], colour)

    def place(self, other: "Drawing", x: int, y: int) -> None:
        self.shapes += [f'<g transform="translate({x} {y})">', *other.shapes, "</g>"]

    def with_caption(self, caption: str) -> "Drawing":
        """Return this drawing below a caption."""
        lines = textwrap.wrap(caption, CAPTION_CHARS_MAX * (self.width // COLUMN))
        result = Drawing(self.height + LINE * len(lines) + 6, self.width)
        for number, line in enumerate(lines):
            result.text((0, LINE * number + 8), line, anchor="start")
        result.place(self, 0, result.height - self.height)
        return result


def polar(centre: Point, radius: float, angle: float) -> Point:
    """Return the point at an angle in radians. Rounding hides the differences between math libraries."""
    return round(centre[0] + radius * math.cos(angle), 6), round(centre[1] + radius * math.sin(angle), 6)


def document(runs: Sequence[tuple[str, Sequence[Drawing]]], legend: str, description: str) -> str:
    """Return an image of titled runs: side by side if they are narrow, and otherwise stacked."""
    page, bottom = Drawing(0, WIDTH), 0
    for number, (title, steps) in enumerate(runs):
        is_beside = number > 0 and steps[0].width == COLUMN
        x, y = (3 * MARGIN + COLUMN, MARGIN) if is_beside else (MARGIN, bottom + MARGIN)
        page.text((x, y + 8), title, anchor="start", style="title")
        y += 12
        for step in steps:
            page.place(step, x, y + MARGIN)
            y += MARGIN + step.height
        bottom = max(bottom, y)
        if is_beside:
            page.line((WIDTH / 2, MARGIN), (WIDTH / 2, bottom), "rule")
    page.text((MARGIN, bottom + 24), legend, "grey", anchor="start")
    height = bottom + 44
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" height="{height}">',
        f"<title>{escape(description, False)}</title>",
        f"<style>{STYLE}\n{_palette(0)}\n@media (prefers-color-scheme:dark){{{_palette(1)}}}</style>",
        f'<rect width="{WIDTH}" height="{height}" rx="6" class="fill-paper"/>',
        *page.shapes,
        "</svg>\n",
    ]
    return "\n".join(lines)


def _palette(theme: int) -> str:
    return "".join(f".fill-{name}{{fill:{c[theme]}}}.stroke-{name}{{stroke:{c[theme]}}}" for name, c in COLOURS.items())


def _classes(fill: str, stroke: str, style: str) -> str:
    return " ".join(filter(None, (fill and f"fill-{fill}", stroke and f"stroke-{stroke}", style)))
