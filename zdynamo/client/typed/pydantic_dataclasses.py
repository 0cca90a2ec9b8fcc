"""Applies the defaults and constraints of pydantic dataclasses, which msgspec reads like ordinary dataclasses.

A validator can reject a stored field, but its result does not replace the field. Stored values have already passed
through the validator, and a second pass could change them.
"""

from collections.abc import Iterable
from itertools import repeat
from typing import Any

from msgspec import inspect
from msgspec.structs import astuple

from zdynamo.client.typed.models import describe_violation, to_plain
from zdynamo.client.values import NESTING

# Suffixes of pydantic's errors about the form of an input. A stored field can have another form, which msgspec checks.
FORM_ERRORS = ("_type", "_parsing", "_decode", "is_instance_of")


def has_pydantic_dataclass(described: Any, seen: set[int]) -> bool:
    """Return True if msgspec's description of a type contains a pydantic dataclass. A type can contain itself."""
    if isinstance(described, tuple):
        return any(has_pydantic_dataclass(each, seen) for each in described)
    if not isinstance(described, inspect.Type | inspect.Field) or id(described) in seen:
        return False
    seen.add(id(described))
    return _pydantic_class(described) is not None or has_pydantic_dataclass(astuple(described), seen)


def validate_dataclasses(described: Any, data: Any) -> None:
    """Validate the pydantic dataclasses in plain data, and add their missing fields in place. Raises: ValueError."""
    for part_type, part in _typed_parts(described, data):
        if type(part) in NESTING:
            validate_dataclasses(part_type, part)
    if isinstance(data, dict) and (kind := _pydantic_class(described)):
        instance = _construct(kind, data)
        for field in described.fields:
            if field.name not in data and (default := _default_of(kind, field.name, instance)) is not field.default:
                data[field.name] = to_plain(default)


def _construct(kind: Any, data: dict[str, Any]) -> Any:
    """Return an instance, or None if the class does not accept its stored form as input. Raises: ValueError."""
    try:
        return kind.__pydantic_validator__.validate_python(dict(data), strict=False, by_name=True)
    except (TypeError, AttributeError):  # A validator expects text, for example, and has stored a list.
        return None
    except ValueError as error:
        for violation in error.errors():  # type: ignore[attr-defined]  # pydantic wraps every ValueError.
            code = violation["type"]
            is_derived = code == "unexpected_keyword_argument" and violation["loc"][0] in kind.__dataclass_fields__
            if not is_derived and not code.endswith(FORM_ERRORS):
                raise ValueError(describe_violation(violation)) from error
        return None


def _default_of(kind: Any, name: str, instance: Any) -> Any:
    if instance is None:
        return kind.__pydantic_fields__[name].get_default(call_default_factory=True)
    return getattr(instance, name)


def _pydantic_class(described: Any) -> Any:
    if not isinstance(described, inspect.DataclassType):
        return None
    kind = getattr(described.cls, "__origin__", described.cls)  # The class can be generic.
    return kind if "__pydantic_validator__" in vars(kind) else None


def _typed_parts(described: Any, data: Any) -> Iterable[tuple[inspect.Type, Any]]:
    """Pair the parts of plain data with their types. Data of another shape has none: msgspec reports it later."""
    tag = getattr(described, "tag", None)  # It selects one struct of a union.
    match described, data:
        case _, dict() if hasattr(described, "fields") and (tag is None or data.get(described.tag_field, tag) == tag):
            return [(field.type, data.get(field.encode_name)) for field in described.fields]
        case inspect.NamedTupleType() | inspect.StructType(array_like=True), list() if tag is None or tag in data[:1]:
            return zip((field.type for field in described.fields), data if tag is None else data[1:], strict=False)
        case inspect.CollectionType(), list():
            return zip(repeat(described.item_type), data)
        case inspect.TupleType(), list():
            return zip(described.item_types, data, strict=False)
        case inspect.DictType(), dict():
            return zip(repeat(described.value_type), data.values())
        case inspect.UnionType(), _:
            return zip(described.types, repeat(data))
        case inspect.Metadata(), _:
            return [(described.type, data)]
    return ()
