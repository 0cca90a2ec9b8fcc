"""msgspec hooks for models: classes with `model_dump` and `model_validate`. pydantic itself is never imported."""

import json
from typing import Any

# Field names are stored, because a field can have different aliases for reading and writing. `round_trip` omits
# computed fields. A field that would cause a warning is refused when the value is read back.
DUMP_OPTIONS = {"mode": "json", "by_alias": False, "round_trip": True, "warnings": False}


def is_model(kind: object) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_dump") and hasattr(kind, "model_validate")


def is_pydantic(kind: type) -> bool:
    return hasattr(kind, "__pydantic_fields_set__")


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
        first = error.errors()[0]
        field = ".".join(map(str, first["loc"]))
        raise ValueError(f"field `{field}`: {first['msg']}" if field else first["msg"]) from error


def checked_fields(model: Any) -> list[str]:
    """Return the stored fields of a pydantic model, except those with their default, which need not be valid."""
    fields = type(model).model_fields
    return [name for name, field in fields.items() if not field.exclude and getattr(model, name) is not field.default]


def revalidate_model(model: Any) -> None:
    """Validate the assignable fields of a pydantic model in place, as its setting `validate_assignment` would."""
    kind = type(model)
    for name in checked_fields(model):
        if not (kind.model_config.get("frozen") or kind.model_fields[name].frozen):
            kind.__pydantic_validator__.validate_assignment(model, name, getattr(model, name))


def _validate(kind: Any, data: Any) -> Any:
    """Validate data as JSON if possible, because only then does a strict model accept a UUID or date as a string."""
    try:
        text = json.dumps(data)
    except TypeError:  # An untyped client has stored bytes or a datetime.
        return kind.model_validate(data, by_name=True)
    return kind.model_validate_json(text, by_name=True)


def _check_model(kind: Any) -> None:
    if not is_model(kind):
        raise TypeError(f"`{kind.__name__}` cannot be converted to or from plain data")
