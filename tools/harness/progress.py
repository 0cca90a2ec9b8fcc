"""A progress bar that appears only if stderr is a terminal."""

import sys
from typing import Self

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn


class ProgressBar:
    """A progress bar, visible only while used as a context manager."""

    def __init__(self, steps: int = 0) -> None:
        self._bars = Progress(
            BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TextColumn("{task.description}"),
            console=Console(stderr=True), transient=True, disable=not sys.stderr.isatty(),
        )  # fmt: skip
        self._task = self._bars.add_task("", total=steps)

    def say(self, what: str) -> None:
        """Set the description of the current activity."""
        self._bars.update(self._task, description=what)

    def step(self) -> None:
        """Advance the bar by one step."""
        self._bars.advance(self._task)

    def __enter__(self) -> Self:
        self._bars.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._bars.stop()
