"""The type of a handle's values. A value is decoded again before it is sent, to check that it can be read."""

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from functools import lru_cache, partial
from typing import Any

import msgspec
from msgspec import Struct

from zdynamo.client.api.update import BucketResolver
from zdynamo.client.engine.calls import T
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.typed.fields import check_read_back, find_failing_path, locate, run_validators
from zdynamo.client.typed.models import dump_model, is_model, load_model
from zdynamo.client.values import Resolver, Value, decode_value, encode_value, value_of_key
from zdynamo.errors import Malformed

BINARY = (bytes, bytearray)  # MessagePack stores these without Base64.
VALIDATOR_ERRORS = (TypeError, ValueError, ArithmeticError, AssertionError, AttributeError, LookupError)
UNFIT = (msgspec.ValidationError, RecursionError, *VALIDATOR_ERRORS)

_to_plain = partial(msgspec.to_builtins, builtin_types=BINARY, enc_hook=dump_model)


class ValueType(Struct, frozen=True):
    """Typed versions of `encode_value` and `value_of`. They take the key only to name it in errors."""

    annotation: Any

    def __post_init__(self) -> None:
        try:
            _check_supported(self.annotation)
        except (TypeError, NameError) as error:
            raise TypeError(
                f"type is {self.annotation!r:.80} ({error}): pass a dataclass, a msgspec struct, a pydantic model, "
                "or an annotation such as list[str]"
            ) from None

    def encode_value(self, key: str | bytes, value: object) -> tuple[str, bytes]:
        """Return the content type and encoded bytes. Raises: TypeError if the value does not fit."""
        try:
            return self._encode_exactly(value)
        except UNFIT as error:
            with suppress(*UNFIT):  # A field that was assigned after construction has not been normalized yet.
                normalized = deepcopy(value)
                run_validators(normalized)
                return self._encode_exactly(normalized)
            subject = "the value" if type(value) is self.annotation else f"this {type(value).__name__}"
            raise TypeError(self._describe(key, subject, error)) from None

    def value_of(self, key: str | bytes, outcome: Outcome, resolver: Resolver | None) -> Value:
        """Convert the outcome of a get to a Value with typed siblings. Raises: RequestError, Malformed."""
        plain = value_of_key(key, outcome, resolver)
        siblings = [self._load(key, sibling) for sibling in plain.siblings]
        if isinstance(plain.resolver, BucketResolver):  # Untyped clients share a merge function, so it gets plain data.
            return Value(siblings, plain.context, lambda _: self._load(key, plain.value), plain.expires_ms)
        return Value(siblings, plain.context, plain.resolver, plain.expires_ms)

    def _encode_exactly(self, value: object) -> tuple[str, bytes]:
        plain = _apply(_to_plain, value)
        stored = _apply(encode_value, plain)
        check_read_back(value, self._from_plain(decode_value(*stored)))
        return stored

    def _load(self, key: str | bytes, plain: Any) -> Any:
        try:
            return self._from_plain(plain)
        except UNFIT as error:
            reason = self._describe(key, "the stored value", error)
            raise Malformed(f"{reason}; a handle without a type can read it") from None

    def _from_plain(self, plain: Any) -> Any:
        # With `str_keys`, a dict with int keys can also be read from data that was written as JSON.
        return msgspec.convert(plain, self.annotation, builtin_types=BINARY, str_keys=True, dec_hook=load_model)

    def _describe(self, key: str | bytes, subject: str, error: Exception) -> str:
        name = self.annotation.__name__ if isinstance(self.annotation, type) else self.annotation
        reason = str(error) if str(error).isprintable() else repr(str(error))  # It can quote stored text.
        return f"key {key!r}: {subject} does not fit {name}: {reason}"


@lru_cache
def _check_supported(annotation: Any) -> None:
    """Raise TypeError if no value could have this type, or NameError if it refers to an undefined name."""
    described = msgspec.inspect.type_info(annotation)
    if isinstance(described, msgspec.inspect.CustomType) and not is_model(annotation):
        raise TypeError("not a supported type")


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
