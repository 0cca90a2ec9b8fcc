"""Abbreviates lists of numbers, such as partitions or siblings."""

from itertools import groupby


def format_ranges(numbers: list[int], *, listed_max: int = 1) -> str:
    """Format ascending numbers, such as `0-3, 7`. More than `listed_max` consecutive numbers become a range."""
    parts = []
    for _, pairs in groupby(enumerate(numbers), key=lambda pair: pair[1] - pair[0]):
        run = [str(number) for _, number in pairs]
        parts += [f"{run[0]}-{run[-1]}"] if len(run) > listed_max else run
    return ", ".join(parts)
