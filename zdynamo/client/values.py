"""Value encoding: bytes are stored unchanged, str as UTF-8 text, and everything else as MessagePack.

Values round-trip unchanged, except that tuples become lists, bytearray and memoryview become bytes, aware datetimes are
converted to UTC, and subclasses become their base type. Values are never pickled.
"""

import json
import math
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from itertools import chain, pairwise, starmap
from operator import lt
from typing import Any, Generic, NoReturn

import msgpack
import msgspec
from msgspec import Struct
from typing_extensions import TypeVar

from zdynamo.client.api.resolvers import BucketResolver, siblings_found
from zdynamo.client.engine.outcomes import Outcome, fail
from zdynamo.errors import Malformed
from zdynamo.protocol.client import MSGPACK as MSGPACK
from zdynamo.protocol.client import REDIS_SET as REDIS_SET
from zdynamo.protocol.client import REDIS_SORTED_SET as REDIS_SORTED_SET
from zdynamo.protocol.client import TEXT as TEXT
from zdynamo.protocol.client import Absent, Found, SiblingValue
from zdynamo.protocol.linearizable import version_in

OCTETS = ""

BIGGER = "an int exceeds 64 bits"
NESTED_MAX = 100  # Maximum nesting depth of lists and dicts, so that every reader can decode and display a value.
BYTES_LIKE = (bytes, bytearray, memoryview)
NESTING = {list, dict}
_combine = datetime.combine  # Bound early, because freezegun replaces the name `datetime` with its subclass.

# The errors that unpackb raises for invalid data. Catching Exception would hide errors from signal handlers.
UNREADABLE = (ValueError, TypeError, ArithmeticError, RecursionError, msgpack.UnpackException)

V = TypeVar("V", default=Any)  # The type of a client's values.
# The type of a missing value: None in a typed handle. With a fixed None, untyped results would be `Any | None`.
N = TypeVar("N", covariant=True, default=Any)

Resolver = Callable[[list[V]], V]  # Merges two or more siblings into one value.


class Value(Struct, Generic[V, N], frozen=True):
    """The result of a get, merged from R replicas. It is falsy if the key has no value."""

    siblings: list[V]  # One value per concurrent write. Empty if the key has no value.
    context: bytes  # Opaque. Pass it to a put or delete to supersede these siblings.
    resolver: Resolver[V] | None = None
    expires_ms: int = 0  # Unix time. If zero, the value never expires.

    def __bool__(self) -> bool:
        return bool(self.siblings)

    @property
    def exists(self) -> bool:
        """True if the key has a value, even a falsy value such as 0."""
        return bool(self)

    @property
    def version(self) -> int | None:
        """The version for `compare_and_set`: 0 if the key has no value, and None unless its bucket is linearizable."""
        return version_in(self.context)

    @property
    def expires_at(self) -> datetime | None:
        """The UTC time when the last sibling expires, or None if it never does."""
        return datetime.fromtimestamp(self.expires_ms / 1000, UTC) if self.expires_ms else None

    @property
    def value(self) -> V | N:
        """The stored value, or None if the key has no value. Siblings are merged by the resolver.

        Raises:
            SiblingsFound: There are several siblings and no resolver.
            MergeFunctionError: The bucket's merge function failed or cannot be loaded.
        """
        if len(self.siblings) > 1:
            return (self.resolver or no_resolver)(list(self.siblings))
        return self.siblings[0] if self.siblings else None  # type: ignore[return-value]  # N is None or Any.

    def json(self) -> Any:
        """Return `value`, parsed as JSON if it is bytes, such as the body of an HTTP PUT.

        Text and data that are already decoded are returned unchanged, and an absent value is None.

        Raises:
            Malformed: The bytes are not JSON.
            SiblingsFound: There are several siblings and no resolver. A resolver receives the parsed siblings.
        """
        try:
            parsed = [json.loads(each) if isinstance(each, bytes) else each for each in self.siblings]
        except (ValueError, RecursionError) as error:
            raise Malformed(f"the stored value is not JSON ({error}): read its bytes from .value") from None
        return Value(parsed, self.context, self.resolver).value


def no_resolver(siblings: list[Any]) -> NoReturn:
    """Raise SiblingsFound. This is the default resolver."""
    raise siblings_found(len(siblings))


def value_of(outcome: Outcome, resolver: Resolver | None = None) -> Value:
    """Convert the outcome of a get to a Value. Raises: RequestError, Malformed."""
    if type(outcome) is Found and len(outcome.siblings) == 1:
        (only,) = outcome.siblings
        value = decode_value(only.content_type, only.value) if only.content_type else only.value
        return Value([value], outcome.context, None, only.expires_ms)
    if isinstance(outcome, Absent):
        return Value([], outcome.context)
    if not isinstance(outcome, Found):
        fail(outcome)
    siblings = [decode_value(sibling.content_type, sibling.value) for sibling in outcome.siblings]
    if isinstance(resolver, BucketResolver):
        resolver = resolver.fixed()
    return Value(siblings, outcome.context, resolver, ends_ms(outcome.siblings))


def value_of_key(key: str | bytes, outcome: Outcome, resolver: Resolver | None) -> Value:
    """Convert an outcome like `value_of`, and name the key if its value is malformed."""
    try:
        return value_of(outcome, resolver)
    except Malformed as error:
        raise Malformed(f"key {key!r}: {error}") from None


def ends_ms(siblings: Sequence[SiblingValue]) -> int:
    """Return the Unix time when the last sibling expires, or 0 if any sibling never expires."""
    ends = [sibling.expires_ms for sibling in siblings]
    return 0 if 0 in ends else max(ends)


def encode_value(value: object) -> tuple[str, bytes]:
    """Return the content type and encoded bytes. Raises: TypeError if the value could not be read back."""
    if isinstance(value, BYTES_LIKE):
        return OCTETS, bytes(value)
    try:
        if isinstance(value, str):
            return TEXT, bytes(value.encode())
        packed = msgpack.packb(value, use_bin_type=True, datetime=True, default=_convert_or_refuse)
        unpacked = _unpack(packed)  # packb accepts some values that unpackb rejects, such as tuple keys.
        if len(packed) > NESTED_MAX:  # Each nesting level uses at least one byte.
            check_nesting(unpacked)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise TypeError(f"cannot store this {type(value).__name__}: {_reason(error)}") from None
    return MSGPACK, packed


def check_nesting(data: Any) -> None:
    """Raise ValueError if decoded JSON or MessagePack data is nested too deeply to store."""
    parts = [data]
    for _ in range(NESTED_MAX + 1):  # Breadth-first, which is fast for large values.
        if NESTING.isdisjoint(map(type, parts)):
            return
        nested = [part.values() if type(part) is dict else part for part in parts if type(part) in NESTING]
        parts = list(chain.from_iterable(nested))
    raise ValueError(f"lists and dicts are nested more than {NESTED_MAX} levels deep")


def decode_value(content_type: str, stored: bytes) -> Any:
    """Decode a stored value. Return the raw bytes if the content type is unknown. Raises: Malformed."""
    try:
        if content_type == TEXT:
            return stored.decode()
        if content_type == MSGPACK:
            return _unpack(stored)
        if content_type == REDIS_SET:
            return _unpack_set(stored)
        if content_type == REDIS_SORTED_SET:
            return _unpack_sorted_set(stored)
    except UNREADABLE as error:
        raise Malformed(f"the stored value is not {content_type}: {_reason(error)}") from None
    return stored


def redis_type_of(content_type: str, value: Any) -> str:
    """Return the Redis collection that a decoded value is, or "" if Redis clients read it as a string."""
    if content_type in (REDIS_SET, REDIS_SORTED_SET) and value:
        return "set" if content_type == REDIS_SET else "sorted set"
    if type(value) is list and set(map(type, value)) == {bytes}:
        return "list"
    return "hash" if type(value) is dict and {*map(type, value), *map(type, value.values())} == {bytes} else ""


def _unpack(packed: bytes) -> Any:
    return msgpack.unpackb(packed, raw=False, strict_map_key=False, timestamp=3)


def _unpack_set(packed: bytes) -> set[bytes]:
    members = _unpack(packed)
    if type(members) is not list or not set(map(type, members)) <= {bytes}:
        raise ValueError("expected an array of bytes")
    return set(members)


def _unpack_sorted_set(packed: bytes) -> dict[bytes, float]:
    pairs = msgspec.msgpack.decode(packed, type=list[tuple[bytes, float]])
    scores = dict(pairs)
    is_ordered = all(starmap(lt, pairwise(zip(scores.values(), scores, strict=True))))
    if len(scores) < len(pairs) or not is_ordered or any(map(math.isnan, scores.values())):
        raise ValueError("expected distinct members, ordered by score and then member")
    return scores


def plain_datetime(moment: datetime) -> datetime:
    """Convert a subclass, such as those of pendulum and pandas, which neither msgpack nor msgspec encodes."""
    return _combine(moment.date(), moment.timetz())


def _convert_or_refuse(part: object) -> object:
    if isinstance(part, datetime):
        if part.utcoffset() is None:
            raise TypeError("a datetime needs a timezone")
        return plain_datetime(part)
    if isinstance(part, int):
        raise TypeError(BIGGER)
    raise TypeError(
        f"{type(part).__name__} is not bytes, str or plain data (numbers, lists, dicts, aware datetimes): "
        "convert it, or use a typed handle, client.bucket(name, type=...)"
    )


def _reason(error: Exception) -> str:
    if isinstance(error, OverflowError):
        return BIGGER
    if isinstance(error, UnicodeError):
        return "a string contains lone surrogates"
    return str(error).splitlines()[0] if str(error) else type(error).__name__
