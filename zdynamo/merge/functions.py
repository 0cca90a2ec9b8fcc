"""Built-in merge functions, for settings such as `conflict = "merge:zdynamo.merge:union"`.

They use a total order on plain data, so that results do not depend on the order of the siblings.
"""

from datetime import datetime
from typing import Any

from zdynamo.merge.marking import merge_function


@merge_function
def union(one: list[Any], other: list[Any]) -> list[Any]:
    """Return the sorted set union of two lists.

    An element that was removed from only one list reappears. A bucket with `conflict = "set"` supports removal.
    """
    for value in (one, other):
        if not isinstance(value, list):
            raise TypeError(f"union merges lists, not {type(value).__name__}")
    distinct = {_order(element): element for element in (*one, *other)}
    return [distinct[place] for place in sorted(distinct)]


@merge_function
def maximum(one: Any, other: Any) -> Any:
    """Return the greater of two values, such as numbers, strings, datetimes or lists of them."""
    return max(one, other, key=_order)


@merge_function
def longest(one: str | bytes | list[Any], other: str | bytes | list[Any]) -> str | bytes | list[Any]:
    """Return the longer string, bytes or list. If the lengths are equal, return the greater value."""
    return max(one, other, key=lambda value: (len(value), _order(value)))


@merge_function
def counts(one: dict[str, int], other: dict[str, int]) -> dict[str, int]:
    """Merge two grow-only counters by keeping the greater count for each name.

    Each writer increments only the entry under its own name. The counter's value is the sum of the entries. A bucket
    with `conflict = "counter"` needs no names.
    """
    for value in (one, other):
        if not isinstance(value, dict):
            raise TypeError(f"counts merges dicts, not {type(value).__name__}")
    names = sorted({**one, **other}, key=_order)
    return {name: maximum(one.get(name, other.get(name)), other.get(name, one.get(name))) for name in names}


def _order(value: Any) -> tuple[Any, ...]:
    """Return a sort key that totally orders plain data. Values with equal keys are interchangeable."""
    if value is None:
        return (0,)
    if isinstance(value, bool):
        return (1, value)
    if isinstance(value, int | float):
        return (2, 0.0 if value != value else value, repr(value))  # Orders NaN, and distinguishes 1 from 1.0.
    if isinstance(value, str):
        return (3, value)
    if isinstance(value, bytes):
        return (4, value)
    if isinstance(value, list | tuple):
        return (5, tuple(_order(element) for element in value))
    if isinstance(value, dict):
        return (6, tuple(sorted((_order(key), _order(item)) for key, item in value.items())))
    if isinstance(value, datetime):
        return (7, value.timestamp(), str(value))
    raise TypeError(f"{type(value).__name__} is not a type that clients can store")
