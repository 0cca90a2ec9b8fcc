"""Checks the fields of a value before it is stored. Paths have msgspec's notation: `$.lines[0].price`."""

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from datetime import date
from decimal import Decimal
from typing import Any
from uuid import UUID

from msgspec import Struct

from zdynamo.client.typed.models import checked_fields, is_model, is_pydantic, revalidate_model
from zdynamo.client.values import BYTES_LIKE, NESTED_MAX

ROOT = "$"
SCALARS = {str, int, float, bool, bytes, type(None), UUID, Decimal, date}
INTERCHANGEABLE = ((list, tuple), Set, Mapping, BYTES_LIKE)  # An annotation such as `Sequence` admits several classes.


def check_read_back(given: Any, read: Any, path: str = ROOT) -> None:
    """Raise TypeError if a part of `given` is missing from `read`, or has another class or value there.

    Validating the stored data is not enough, because a str in a UUID field, for example, is stored like a UUID.
    """
    if type(given) is type(read) and type(given) in SCALARS:
        if given != read and given == given:  # NaN differs from itself.
            raise TypeError(locate("a validator, serializer or alias would change the field when it is read", path))
        return
    if not _has_class_of(given, read):
        raise TypeError(locate(f"`{type(given).__name__}` would be read back as `{type(read).__name__}`", path))
    if hasattr(given, "get_secret_value") and given != read:
        raise TypeError(locate("pydantic would store a mask instead of the secret: add a field serializer", path))
    if isinstance(given, Mapping | Set):
        for key in given:
            if key not in read:
                raise TypeError(locate(f"{key!r:.80} would not be read back", path))
    for step, part, read_part in _pair_parts(given, read):
        check_read_back(part, read_part, path + step)


def run_validators(value: Any) -> None:
    """Run the validators and `__post_init__` methods of a value and its parts, which may change them in place."""
    for _, part, _ in _pair_parts(value, value):
        run_validators(part)
    if is_pydantic(type(value)):
        revalidate_model(value)
    elif hasattr(value, "__post_init__"):
        value.__post_init__()


def find_failing_path(value: Any, fails: Callable[[Any], bool]) -> str:
    """Return the path of the innermost part that fails. It ends at a model, which converts its own parts."""
    path = ROOT
    entered: set[int] = set()  # A value can contain itself.
    while id(value) not in entered and len(entered) < NESTED_MAX and not is_model(type(value)):
        entered.add(id(value))
        for step, part, _ in _pair_parts(value, value):
            if fails(part):
                path += step
                value = part
                break
    return path


def locate(reason: str, path: str) -> str:
    return reason if path == ROOT else f"{reason} - at `{path}`"


def _has_class_of(given: Any, read: Any) -> bool:
    if type(given) is type(read):
        return True
    if _field_names(given):  # A subclass would lose its additional fields.
        return False
    if isinstance(given, int) and isinstance(read, float):
        return True
    return any(isinstance(given, kind) and isinstance(read, kind) for kind in (type(read), *INTERCHANGEABLE))


def _pair_parts(one: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the path step of each field or item of `one`, with its value in both arguments."""
    if isinstance(one, Mapping):
        for key, item in one.items():
            yield f"[{key!r:.80}]", item, other[key]
    elif isinstance(one, list | tuple):
        for index, (item, other_item) in enumerate(zip(one, other, strict=False)):
            yield f"[{index}]", item, other_item
    else:
        for name in _field_names(one):
            yield f".{name}", getattr(one, name, None), getattr(other, name, None)


def _field_names(value: Any) -> Sequence[str]:
    if isinstance(value, Struct):
        return value.__struct_fields__
    if dataclasses.is_dataclass(value):
        return [field.name for field in dataclasses.fields(value) if field.init]  # The class computes the others.
    return checked_fields(value) if is_pydantic(type(value)) else ()
