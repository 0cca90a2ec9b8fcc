"""Conversion to and from plain data, with hooks for models: classes with `model_dump` and `model_validate`.

pydantic itself is never imported.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any

import msgspec

from zdynamo.client.values import plain_datetime

BINARY = (bytes, bytearray)  # MessagePack stores these without Base64.
TO_BASE_TYPE: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    bytes: bytes.__bytes__,
    bytearray: bytearray,
    int: int.__int__,
    float: float.__float__,
    Decimal: Decimal,
    datetime: plain_datetime,  # Before `date`, which is its base class.
    date: lambda day: date.fromordinal(day.toordinal()),
    time: lambda moment: datetime.combine(date.min, moment).timetz(),
    timedelta: timedelta.__pos__,
}
VALIDATOR_ERRORS = (TypeError, ValueError, ArithmeticError, AssertionError, AttributeError, LookupError)
UNFIT = (msgspec.ValidationError, RecursionError, *VALIDATOR_ERRORS)

# Field names are stored, because a field can have different aliases for reading and writing. `round_trip` omits
# computed fields. A field that would cause a warning is refused when the value is read back.
DUMP_OPTIONS = {"mode": "json", "by_alias": False, "round_trip": True, "warnings": False}


def to_plain(value: Any) -> Any:
    return msgspec.to_builtins(value, builtin_types=BINARY, enc_hook=_dump_other)


def _dump_other(value: Any) -> Any:
    """Convert a model, or a subclass of a scalar type. msgspec itself accepts subclasses of collections."""
    for base, convert in TO_BASE_TYPE.items():
        if isinstance(value, base) and not is_model(type(value)):
            return convert(value)
    return dump_model(value)


def from_plain(plain: Any, annotation: Any) -> Any:
    # With `str_keys`, a dict with int keys can also be read from data that was written as JSON.
    return msgspec.convert(plain, annotation, builtin_types=BINARY, str_keys=True, dec_hook=load_model)


def is_model(kind: object) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_dump") and hasattr(kind, "model_validate")


# Cached, because it runs for every field, and `hasattr` is slow if a class lacks the attribute.
is_pydantic: Callable[[type], bool] = lru_cache(lambda kind: hasattr(kind, "__pydantic_fields_set__"))


def read_field(value: Any, name: str) -> Any:
    """Return a field of an object, or None. Reading a deprecated field of pydantic as an attribute would warn."""
    return vars(value).get(name) if is_pydantic(type(value)) else getattr(value, name, None)


def dump_model(model: Any) -> Any:
    """Convert a model to plain data. Raises: TypeError, ValueError."""
    kind = type(model)
    _check_model(kind)
    if not is_pydantic(kind):
        return model.model_dump(mode="json")
    try:
        return model.model_dump(**DUMP_OPTIONS)
    except ValueError:
        for name, _ in model:  # pydantic's error does not name the field.
            try:
                model.model_dump(include={name}, **DUMP_OPTIONS)
            except ValueError as error:
                raise ValueError(f"field `{name}`: {error}") from None
        raise


def load_model(kind: Any, data: Any) -> Any:
    """Convert plain data to a model. Raises: TypeError, ValueError."""
    if kind is object:
        return data
    _check_model(kind)
    if not is_pydantic(kind):
        return kind.model_validate(data)
    try:
        return _validate(kind, data)
    except ValueError as error:
        if not hasattr(error, "errors"):
            raise
        raise ValueError(describe_violation(error.errors()[0])) from error


def describe_violation(violation: dict[str, Any]) -> str:
    """Return one line for an item of pydantic's `ValidationError.errors()`."""
    field = ".".join(map(str, violation["loc"]))
    return f"field `{field}`: {violation['msg']}" if field else str(violation["msg"])


@lru_cache
def optional_fields(kind: Any) -> list[tuple[str, Any]]:
    """Return the name and description of each pydantic field that is excluded or has a default."""
    fields = getattr(kind, "__pydantic_fields__", {})
    return [(name, field) for name, field in fields.items() if field.exclude or not field.is_required()]


def is_excluded(field: Any, value: Any) -> bool:
    """Return True if pydantic omits a field that has this value."""
    condition = getattr(field, "exclude_if", None)  # pydantic 2.11 lacks it.
    return bool(field.exclude or (condition and condition(value)))


def revalidate_model(model: Any) -> None:
    """Validate the fields of a pydantic model in place, as its setting `validate_assignment` would."""
    for name, field in type(model).model_fields.items():
        strict = False if read_field(model, name) is field.default else None  # A default need not have the exact type.
        with suppress(*UNFIT):  # An invalid field stays unchanged, and is judged by reading it back.
            if field.frozen:  # Unlike the field of a frozen model, it refuses `validate_assignment`.
                vars(model)[name] = read_field(model.model_validate(dict(model), strict=strict, by_name=True), name)
            else:
                model.__pydantic_validator__.validate_assignment(model, name, read_field(model, name), strict=strict)
    model.model_post_init(None)


def _validate(kind: Any, data: Any) -> Any:
    """Validate data as JSON if possible, because only then does a strict model accept a UUID or date as a string."""
    try:
        text = json.dumps(data)
    except TypeError:  # An untyped client has stored bytes or a datetime.
        return _validate_binary(kind, data)
    return kind.model_validate_json(text, by_name=True)


def _validate_binary(kind: Any, data: Any) -> Any:
    """Validate data with parts that JSON lacks. If a strict model ignores them all, validate the rest as JSON."""
    try:
        return kind.model_validate(data, by_name=True)
    except ValueError:
        with suppress(*UNFIT):
            texts = (json.dumps(data, default=lambda _: 0), json.dumps(data, default=lambda _: "?"))
            one, other = (kind.model_validate_json(text, by_name=True) for text in texts)
            if one.model_dump(exclude_unset=True) == other.model_dump(exclude_unset=True):
                return one
        raise


def _check_model(kind: Any) -> None:
    if not is_model(kind):
        raise TypeError(f"`{kind.__name__}` cannot be converted to or from plain data")
