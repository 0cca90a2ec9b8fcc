"""Python values to what is stored and back: bytes as they are, str as text, everything else as MessagePack.

What comes back is equal to what went in, except: tuples come back as lists, bytearray and memoryview as bytes, an aware
datetime as the same moment in UTC, subclasses as their base type. Nothing is ever pickled.
"""

import json
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from itertools import chain
from typing import Any, NoReturn

import msgpack
from msgspec import Struct

from zdynamo.client.engine.outcomes import Outcome, fail
from zdynamo.errors import Malformed, SiblingsFound
from zdynamo.protocol.client import Absent, Found, SiblingValue

OCTETS = ""
TEXT = "text/plain"
MSGPACK = "application/msgpack"

BIGGER = "an int beyond 64 bits"
NESTED_MAX = 100  # lists and dicts in each other; the deepest that any reader has to show, as JSON or in a program
NESTING = {list, dict}

# What unpackb raises for the bytes of others. Not every exception: a signal handler may raise one here.
UNREADABLE = (ValueError, TypeError, ArithmeticError, RecursionError, msgpack.UnpackException)

Resolver = Callable[[list[Any]], Any]  # siblings, at least two, to the one value that they amount to


class Value(Struct, frozen=True):
    """What R replicas hold under a key. False in a condition if that is nothing."""

    siblings: list[Any]  # none, one, or as many as there were concurrent writes
    context: bytes  # opaque: a put or delete that passes it on replaces exactly what was seen here
    resolver: Resolver | None = None
    expires_ms: int = 0  # wall clock, milliseconds since 1970; 0: never

    def __bool__(self) -> bool:
        return self.exists

    @property
    def exists(self) -> bool:
        """Whether there is a value; it may be one that is false itself, such as 0."""
        return bool(self.siblings)

    @property
    def expires_at(self) -> datetime | None:
        """When there will be nothing any more, in UTC, if nobody writes or touches it; None: never."""
        return datetime.fromtimestamp(self.expires_ms / 1000, UTC) if self.expires_ms else None

    @property
    def value(self) -> Any:
        """The one value, or what the resolver makes of several; None if there is none.

        Raises: SiblingsFound when there are several and no resolver; MergeFunctionError when the one that the bucket
        names cannot be used.
        """
        if len(self.siblings) > 1:
            return (self.resolver or no_resolver)(list(self.siblings))
        return self.siblings[0] if self.siblings else None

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
    """What becomes of siblings if nobody has said how to resolve them. Raises: SiblingsFound."""
    raise SiblingsFound(
        f"{len(siblings)} siblings from concurrent writes: look at .siblings and put the value that settles it with "
        "context=found.context, or give a resolver"
    )


def value_of(outcome: Outcome, resolver: Resolver | None = None) -> Value:
    """What a get has found. Raises: RequestError, Malformed."""
    if isinstance(outcome, Absent):
        return Value([], outcome.context)
    if not isinstance(outcome, Found):
        fail(outcome)
    siblings = [decode_value(sibling.content_type, sibling.value) for sibling in outcome.siblings]
    return Value(siblings, outcome.context, resolver if len(siblings) > 1 else None, ends_ms(outcome.siblings))


def ends_ms(siblings: Sequence[SiblingValue]) -> int:
    """When the last of them expires, wall clock; 0: never."""
    ends = [sibling.expires_ms for sibling in siblings]
    return 0 if 0 in ends else max(ends)


def encode_value(value: object) -> tuple[str, bytes]:
    """Content type and bytes. Raises: TypeError for what could not be read back."""
    if isinstance(value, bytes | bytearray | memoryview):
        return OCTETS, bytes(value)
    try:
        if isinstance(value, str):
            return TEXT, value.encode()
        packed = msgpack.packb(value, use_bin_type=True, datetime=True, default=_refuse)
        unpacked = _unpack(packed)  # packb takes what unpackb cannot give back, such as a tuple as a key
        if len(packed) > NESTED_MAX:  # each level is a byte at least
            check_nesting(unpacked)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise TypeError(f"cannot store this {type(value).__name__}: {_reason(error)}") from None
    return MSGPACK, packed


def check_nesting(data: Any) -> None:
    """Of what JSON or MessagePack stood for. Raises: ValueError if it is too deep to be stored."""
    parts = [data]
    for _ in range(NESTED_MAX + 1):  # a level at a time, as fast as Python can: values may be large
        if NESTING.isdisjoint(map(type, parts)):
            return
        nested = [part.values() if type(part) is dict else part for part in parts if type(part) in NESTING]
        parts = list(chain.from_iterable(nested))
    raise ValueError(f"it has more than {NESTED_MAX} lists or dicts in each other")


def decode_value(content_type: str, stored: bytes) -> Any:
    """What was stored; bytes for a content type that this client does not know. Raises: Malformed."""
    try:
        if content_type == TEXT:
            return stored.decode()
        if content_type == MSGPACK:
            return _unpack(stored)
    except UNREADABLE as error:
        raise Malformed(f"the stored value is not {content_type}: {_reason(error)}") from None
    return stored


def _unpack(packed: bytes) -> Any:
    return msgpack.unpackb(packed, raw=False, strict_map_key=False, timestamp=3)


def _refuse(part: object) -> object:
    if isinstance(part, datetime):
        raise TypeError("a datetime needs a timezone")
    if isinstance(part, int):
        raise TypeError(BIGGER)
    raise TypeError(f"{type(part).__name__} is not bytes, str or plain data (numbers, lists, dicts, aware datetimes)")


def _reason(error: Exception) -> str:
    if isinstance(error, OverflowError):
        return BIGGER
    if isinstance(error, UnicodeError):
        return "text with lone surrogates"
    return str(error).splitlines()[0] if str(error) else type(error).__name__
