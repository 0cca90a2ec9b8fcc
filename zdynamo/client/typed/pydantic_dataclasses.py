"""Applies the defaults and constraints of pydantic dataclasses, which msgspec reads like ordinary dataclasses.

A validator neither replaces nor rejects a stored field. The field is the validator's output, which need not be valid
input: a password's hash, for example, can exceed the password's length limit. Constraints thus apply only to fields
that no hook or validator can have set. That depends on which of them a class declares, and never on their code.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from functools import lru_cache
from itertools import repeat, takewhile
from typing import Any, get_args, get_type_hints

from msgspec import inspect
from msgspec.structs import astuple

from zdynamo.client.typed.models import describe_violation, is_model, to_plain
from zdynamo.client.values import NESTING

# Suffixes of pydantic's errors about the form of an input. A stored field can have another form, which msgspec checks.
FORM_ERRORS = ("_type", "_parsing", "_decode", "is_instance_of")
# An annotation that has one of these attributes can convert its input.
CONVERSIONS = ("__get_pydantic_core_schema__", "to_lower", "to_upper")
ALIASED = ("__value__", "__supertype__")  # The type behind an alias or a `NewType`.
CONVERTING_SETTINGS = ("str_to_lower", "str_to_upper")
HOOKS = ("__post_init__", "__attrs_post_init__", "__attrs_init__")  # attrs adds the last next to a custom `__init__`.


def has_pydantic_dataclass(described: Any) -> bool:
    """Return True if msgspec's description of a type contains a pydantic dataclass."""
    return any(map(_pydantic_class, _descriptions_in(described, seen=set())))


def has_excluded_field(described: Any) -> bool:
    """Return True if the description contains a dataclass with a field that pydantic can exclude."""
    classes = (
        _class_of(each) for each in _descriptions_in(described, set()) if isinstance(each, inspect.DataclassType)
    )
    fields = (field for kind in classes for field in getattr(kind, "__pydantic_fields__", {}).values())
    return any(field.exclude or getattr(field, "exclude_if", None) for field in fields)


def _descriptions_in(described: Any, seen: set[int]) -> Iterator[Any]:
    """Yield a description and all nested ones. A type can contain itself."""
    if isinstance(described, tuple):
        for each in described:
            yield from _descriptions_in(each, seen)
    elif isinstance(described, inspect.Type | inspect.Field) and id(described) not in seen:
        seen.add(id(described))
        yield described
        yield from _descriptions_in(astuple(described), seen)


def validate_dataclasses(described: Any, data: Any, *, is_valid: bool = False, enclosing: tuple[Any, ...] = ()) -> None:
    """Validate the pydantic dataclasses in plain data, and add their missing fields in place. Raises: ValueError.

    If `is_valid`, pydantic has accepted the data as part of an enclosing class. `enclosing` describes the types
    around the data.
    """
    if isinstance(data, dict) and (kind := _pydantic_class(described)):
        if not is_valid or not data.keys() >= kind.__pydantic_fields__.keys():
            instance = _construct(described, data, enclosing)
            is_valid = instance is not None
            for field in described.fields:
                name = field.name
                if name not in data and (default := _default_of(kind, name, instance, data)) is not field.default:
                    data[name] = to_plain(default)
        if not _nests_pydantic_dataclass(described.cls):
            return
    enclosing += (described,)
    for part_type, part in _typed_parts(described, data):
        if type(part) in NESTING:
            validate_dataclasses(part_type, part, is_valid=is_valid, enclosing=enclosing)


@lru_cache
def _nests_pydantic_dataclass(kind: Any) -> bool:
    return has_pydantic_dataclass(astuple(inspect.type_info(kind)))


def _construct(described: Any, data: dict[str, Any], enclosing: tuple[Any, ...]) -> Any:
    """Return an instance, or None if the class does not accept its stored form as input. Raises: ValueError."""
    validator = _pydantic_class(described).__pydantic_validator__
    try:
        copied = to_plain(data)  # A validator may change its input in place, at any depth.
        return validator.validate_python(copied, strict=False, by_name=True)
    except ValueError as error:
        for violation in error.errors():  # type: ignore[attr-defined]  # pydantic wraps every ValueError.
            if _rejects_stored(violation, described, data, enclosing):
                raise ValueError(describe_violation(violation)) from error
        return None
    except Exception:  # A validator can raise anything for its own output, such as an error for a duplicate name.
        return None


def _rejects_stored(
    violation: dict[str, Any], described: Any, data: dict[str, Any], enclosing: tuple[Any, ...]
) -> bool:
    """Return True unless the class or one around it could have produced the data that violates a rule for input."""
    if not violation["loc"] or violation["type"].endswith(FORM_ERRORS):
        return False
    name, *inner_path = violation["loc"]
    declared = next((each for each in described.fields if each.name == name), None)
    if declared is None or name not in data:  # The field is forbidden or missing, unless a validator renamed it.
        return data.keys() != {each.name for each in described.fields}
    if inner_path and has_pydantic_dataclass(declared):  # The inner class is judged separately.
        return False
    kind = _pydantic_class(described)
    if violation["type"] == "unexpected_keyword_argument" or _has_validator(kind, name):  # The class sets the field.
        return False
    if _has_hook(kind) or any(_may_change_parts(_class_of(each)) for each in enclosing):
        return False
    if "before" in _model_validator_modes(kind) and violation["input"] != data[name]:  # It was converted again.
        return False
    if kind.__pydantic_fields__[name].is_required():
        return True
    default = _default_of(kind, name, instance=None, data=data)
    return bool(data[name] != to_plain(default))  # pydantic does not validate defaults.


@lru_cache
def _has_validator(kind: Any, name: str) -> bool:
    decorators = kind.__pydantic_decorators__
    validators = (decorators.field_validators | decorators.validators).values()
    is_decorated = any(field in (name, "*") for each in validators for field in each.info.fields)
    is_configured = any(map(kind.__pydantic_config__.get, CONVERTING_SETTINGS))
    return is_decorated or is_configured or _may_convert(kind.__pydantic_fields__[name].rebuild_annotation())


def _has_hook(kind: Any) -> bool:
    """Return True if a class runs code on a whole instance, which can change any of its parts."""
    return (
        any(hasattr(kind, name) for name in HOOKS)
        or (is_dataclass(kind) and (_has_custom(kind, "__init__") or _has_custom(kind, "__setattr__")))
        or bool(_model_validator_modes(kind) - {"before"})
    )


def _has_custom(kind: Any, method: str) -> bool:
    """Return True if a method of a dataclass is not generated. The decorator adds its parameters before any method."""
    owner = next(base for base in kind.__mro__ if method in vars(base))
    declared = takewhile(lambda name: name != "__dataclass_params__", vars(owner))
    return owner is not object and method in declared


def _may_change_parts(kind: Any) -> bool:
    """Return True if a class has any hook or validator. Each can change a nested instance after its validation."""
    return (
        _has_hook(kind)
        or bool(_model_validator_modes(kind))
        or any(_has_validator(kind, name) for name in getattr(kind, "__pydantic_fields__", ()))
        or any(each.converter or each.validator or each.on_setattr for each in getattr(kind, "__attrs_attrs__", ()))
    )


def _model_validator_modes(kind: Any) -> set[str]:
    decorators = getattr(kind, "__pydantic_decorators__", None)
    validators = decorators.model_validators | decorators.root_validators if decorators else {}
    return {each.info.mode for each in validators.values()}


def _may_convert(annotation: Any, enclosing: tuple[Any, ...] = ()) -> bool:
    """Return True if an annotation contains a validator or hook. Classes of pydantic are judged separately."""
    if annotation in enclosing or is_model(annotation) or hasattr(annotation, "__pydantic_validator__"):
        return False
    if any(getattr(annotation, name, None) for name in CONVERSIONS):
        return True
    parts = [*get_args(annotation), *(getattr(annotation, name, None) for name in ALIASED)]
    if isinstance(annotation, type):
        members = (member for base in annotation.__mro__ for member in vars(base).values())
        if _has_hook(annotation) or any(hasattr(member, "decorator_info") for member in members):  # A validator.
            return True
        with suppress(NameError):
            parts += get_type_hints(annotation, include_extras=True).values()
    return any(_may_convert(part, (*enclosing, annotation)) for part in parts)


def _default_of(kind: Any, name: str, instance: Any, data: dict[str, Any]) -> Any:
    if instance is None:
        return kind.__pydantic_fields__[name].get_default(call_default_factory=True, validated_data=data)
    return getattr(instance, name)


def _class_of(described: Any) -> Any:
    kind = getattr(described, "cls", None)
    return getattr(kind, "__origin__", kind)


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
