"""The type of a handle's values. A value is decoded again before it is sent, to check that it can be read."""

import copyreg
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zdynamo.client.api.resolvers import FixedResolver
from zdynamo.client.engine.calls import T
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.typed.fields import (
    ROOT,
    Difference,
    Stored,
    copy_value,
    find_differences,
    find_failing_path,
    is_equivalent,
    locate,
    run_validators,
)
from zdynamo.client.typed.models import UNFIT, from_plain, is_model, to_plain
from zdynamo.client.typed.parts import omit_excluded
from zdynamo.client.typed.pydantic_dataclasses import has_excluded_field, has_pydantic_dataclass, validate_dataclasses
from zdynamo.client.typed.unknown_fields import UnknownFields
from zdynamo.client.values import Resolver, Value, decode_value, encode_value, value_of_key
from zdynamo.errors import FieldChangedWarning, Malformed

Encoded = tuple[str, bytes]  # The content type and the bytes.
NOISE = 1e-9  # The rounding error of a result near zero, such as `1 - sum(shares)`.

# Results and events contain their handle's annotation, and msgspec cannot pickle the constraints in it.
copyreg.pickle(msgspec.Meta, lambda meta: (partial(msgspec.Meta, **dict(meta.__rich_repr__())), ()))


class ValueType(Struct, frozen=True, dict=True):
    """Typed versions of `encode_value` and `value_of`. They take the key only to name it in errors."""

    annotation: Any

    def __post_init__(self) -> None:
        try:
            _inspect_type(self.annotation)
        except (TypeError, NameError) as error:
            raise TypeError(
                f"type is {self.annotation!r:.80} ({error}): pass a dataclass, a msgspec struct, a pydantic model, "
                "or an annotation such as list[str]"
            ) from None

    def encode_value(self, key: str | bytes, value: object) -> Encoded:
        """Encode a value, and warn of each field that its class changes. Raises: TypeError if it does not fit."""
        try:
            encoded, differences = self._encode(value)
        except UNFIT as error:
            subject = "the value" if type(value) is self.annotation else f"this {type(value).__name__}"
            raise TypeError(self._describe(key, subject, error)) from None
        for field in dict.fromkeys(each.field or type(value).__name__ for each in differences):
            warnings.warn(
                f"{field} will not be read back as it was written, because its class changes or excludes it: "
                "if that is intended, filter zdynamo.errors.FieldChangedWarning",
                FieldChangedWarning,
                stacklevel=1,  # Python shows a text once per location, so all callers share this one.
            )
        return encoded

    def value_of(self, key: str | bytes, outcome: Outcome, resolver: Resolver | None) -> Value:
        """Convert the outcome of a get to a Value with typed siblings. Raises: RequestError, Malformed."""
        plain = value_of_key(key, outcome, resolver)
        siblings = [self._load(key, sibling) for sibling in plain.siblings]
        if isinstance(plain.resolver, FixedResolver):  # Untyped clients share a merge function, so it gets plain data.
            plain = value_of_key(key, outcome, resolver)  # Loading may have added defaults to the siblings.
            return Value(siblings, plain.context, TypedResolver(self, key, plain), plain.expires_ms)
        return Value(siblings, plain.context, plain.resolver, plain.expires_ms)

    def start_update(self, key: str | bytes) -> "TypedUpdate":
        return TypedUpdate(self, key)

    def _encode(self, value: object) -> tuple[Encoded, list[Difference]]:
        """Return the data to store, and the differences that the class may intend. Raise for any other difference.

        A class may intend a difference if it excludes the field, or if the value reads back equivalent once the
        class's validators have run on it. Otherwise, the encoding loses information or every read changes the field.
        """
        try:
            encoded, read = self._round_trip(value)
            differences = list(find_differences(value, read))
        except UNFIT:  # A validator may still convert a field that was assigned after construction.
            return self._encode_normalized(value)
        if not differences or not (forms := {each.stored for each in differences} - {Stored.NEVER}):
            return encoded, differences
        # Order or rounding is no reason to validate again, which would convert a field such as `Base64Bytes` twice.
        # Only this comparison allows noise: repeating a validator such as `nanoseconds / 1e9` reduces any number to it.
        if is_equivalent(value, read, noise=NOISE):
            if Stored.NORMALIZED in forms:
                encoded, read = self._round_trip(read)
            return encoded, list(find_differences(value, read, Stored.AS_GIVEN))
        if Stored.NORMALIZED in forms:
            return self._encode_normalized(value)
        # Validators run on both separately, so a part that they generate, such as an ID, differs.
        self._verify_round_trip(read, expected=_normalize(value))
        return encoded, differences

    def _encode_normalized(self, value: object) -> tuple[Encoded, list[Difference]]:
        normalized = _normalize(value)
        encoded, read = self._verify_round_trip(normalized, expected=normalized)
        return encoded, list(find_differences(value, read, Stored.AS_GIVEN))

    def _round_trip(self, value: object) -> tuple[Encoded, Any]:
        """Return the encoded value, and the result of reading it."""
        plain = _apply(to_plain, value)
        if _has_excluded_field(self.annotation):
            omit_excluded(value, plain)
        encoded = _apply(encode_value, plain)
        return encoded, self._from_plain(decode_value(*encoded))

    def _verify_round_trip(self, value: object, *, expected: object) -> tuple[Encoded, Any]:
        """Return the same as `_round_trip`. Raises: TypeError unless the result is equivalent to `expected`."""
        encoded, read = self._round_trip(value)
        if any(find_differences(expected, read)):  # The exact comparison is faster.
            for difference in find_differences(expected, read, is_exact=False):
                raise TypeError(locate(difference.reason, ROOT + difference.path))
        return encoded, read

    def _load(self, key: str | bytes, plain: Any) -> Any:
        try:
            return self._from_plain(plain)
        except UNFIT as error:
            reason = self._describe(key, "the stored value", error)
            raise Malformed(f"{reason}; a handle without a type can read it") from None

    def _from_plain(self, plain: Any) -> Any:
        if self._pydantic_description is not None:
            validate_dataclasses(self._pydantic_description, plain)
        return from_plain(plain, self.annotation)

    @cached_property
    def _pydantic_description(self) -> msgspec.inspect.Type | None:
        return _inspect_type(self.annotation)

    def _describe(self, key: str | bytes, subject: str, error: Exception) -> str:
        name = self.annotation.__name__ if isinstance(self.annotation, type) else self.annotation
        reason = str(error) if str(error).isprintable() else repr(str(error))  # It can quote stored text.
        return f"key {key!r}: {subject} does not fit {name}: {reason}"


class TypedResolver(Struct, frozen=True):
    """A resolver that merges the siblings as plain data, and converts the result to the type of a handle."""

    value_type: ValueType
    key: str | bytes
    plain: Value

    def __call__(self, _: list[Any]) -> Any:
        return self.value_type._load(self.key, self.plain.value)


class TypedUpdate:
    """The conversions of one `update`. Each write keeps the unknown fields of the latest read."""

    def __init__(self, value_type: ValueType, key: str | bytes) -> None:
        self._type = value_type
        self._key = key
        self._unknown: list[UnknownFields] = []  # For each sibling that has any.

    def read(self, outcome: Outcome, resolver: Resolver) -> Value:
        """Convert the outcome of a get. Raises: RequestError, Malformed."""
        found = self._type.value_of(self._key, outcome, resolver)
        if isinstance(merge := found.resolver, TypedResolver):
            return replace(found, resolver=lambda _: self._load_merged(merge.plain.value))
        self._remember(found.siblings, value_of_key(self._key, outcome, None).siblings)
        return found

    def encode(self, value: object) -> Encoded:
        """Encode the new value. Raises: TypeError if it does not fit, or if an unknown field cannot be kept."""
        encoded = self._type.encode_value(self._key, value)
        if not self._unknown:
            return encoded
        plain = decode_value(*encoded)
        try:
            for fields in self._unknown:
                fields.add_to(value, plain)
        except ValueError as error:
            raise TypeError(self._type._describe(self._key, "the stored value", error)) from None
        return encode_value(plain)

    def _load_merged(self, plain: Any) -> Any:
        """Convert the result of a bucket's merge function, which has merged the unknown fields too."""
        value = self._type._load(self._key, plain)
        self._remember([value], [plain])
        return value

    def _remember(self, values: list[Any], stored: list[Any]) -> None:
        pairs = zip(values, stored, strict=True)
        self._unknown = list(filter(None, (UnknownFields(*pair, self._type._from_plain) for pair in pairs)))


@lru_cache
def _has_excluded_field(annotation: Any) -> bool:
    return has_excluded_field(msgspec.inspect.type_info(annotation))


@lru_cache
def _inspect_type(annotation: Any) -> msgspec.inspect.Type | None:
    """Return the description of a type if it contains a pydantic dataclass.

    Raises: TypeError if no value could have this type, or NameError if it refers to an undefined name.
    """
    described = msgspec.inspect.type_info(annotation)
    if isinstance(described, msgspec.inspect.CustomType) and not is_model(annotation):
        raise TypeError("not a supported type")
    return described if has_pydantic_dataclass(described) else None


def _normalize(value: object) -> object:
    """Return a copy on which the validators have run. If that fails, the rest is judged as it was given."""
    with suppress(*UNFIT):
        value = copy_value(value)
        run_validators(value)
    return value


def _apply(convert: Callable[[Any], T], value: Any) -> T:
    """Return `convert(value)`. Raises: TypeError with the path of the part that cannot be converted."""

    def fails(part: Any) -> bool:
        try:
            convert(part)
        except UNFIT:
            return True
        return False

    try:
        return convert(value)
    except UNFIT as error:
        raise TypeError(locate(str(error), find_failing_path(value, fails))) from None
