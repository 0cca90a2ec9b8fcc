"""Consistently styled plots for the documentation."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

COLOURS = ("#2f6fd0", "#d17a0a", "#1f8f6c", "#a8479d")


def draw_lines(
    path: Path, over: Sequence[Any], lines: Mapping[str, Sequence[float]], marker: str = "", **axis: Any
) -> None:
    """Write a line plot as a reproducible SVG file. `axis` is passed to matplotlib's `Axes.set`."""
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    with rc_context({"svg.hashsalt": path.stem, "svg.fonttype": "none", "font.family": "sans-serif"}):
        figure = Figure(figsize=(7, 3.6), layout="constrained")
        axes = figure.subplots()
        for (name, figures), colour in zip(lines.items(), COLOURS, strict=False):
            axes.plot(over, figures, marker=marker, label=name, color=colour)
        axes.set(**axis)
        axes.grid(alpha=0.3)
        axes.spines[["top", "right"]].set_visible(False)
        axes.legend(frameon=False)
        figure.savefig(path, metadata={"Date": None})
