"""The definition of a table of the benchmarks page."""

from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct

Cell = list[float] | float | str  # All rounds, a single figure, or formatted text.
Figures = Mapping[str, Mapping[str, Cell]]  # By row and column.
Samples = dict[str, dict[str, list[float]]]
Sample = dict[str, dict[str, float]]  # The figures of one round.
Measure = Callable[[int, float], Figures]  # Receives the number of rounds, and the seconds of each.


class Table(Struct, frozen=True, kw_only=True):
    """The text of a table, and the function that measures its figures."""

    title: str
    description: str
    corner: str = "Measurement"  # The heading of the first column.
    measure: Measure
    rounds: int = 3  # If zero, the measurement is deterministic, and runs once.
    seconds: float = 0.0  # If zero, a round has no fixed duration.
    has_plot: bool = False
    sentence: str = ""  # If set, the only figure replaces its `{}`, and the page has no table.
    # Turns the saved figures into one or more tables, by the heading of their first column.
    arrange: Callable[[Figures], Mapping[str, Figures]] | None = None


def repeated(measure_round: Callable[[float], Sample]) -> Measure:
    """Turn the measurement of one round, which receives its seconds, into that of all rounds."""
    return lambda rounds, seconds: combine(measure_round(seconds) for _ in range(rounds))


def combine(rounds: Iterable[Sample]) -> Samples:
    """Collect the figures of all rounds in each cell."""
    samples: Samples = {}
    for sample in rounds:
        for row, columns in sample.items():
            for column, figure in columns.items():
                samples.setdefault(row, {}).setdefault(column, []).append(figure)
    return samples
