"""The state of a key, on which every data command operates."""

from collections.abc import Callable, Mapping, Sequence
from operator import itemgetter
from typing import Any, TypeAlias, TypeVar

import msgspec
from msgspec import Raw, Struct

from zdynamo.protocol.linearizable import VALUE_BYTES_MAX
from zdynamo.redis.replies import CommandError, Refusal, Reply

COLLECTION_BYTES_MAX = 2**20  # Each change decodes and encodes the whole collection. Growth beyond this is refused.
WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"


class SortedSet(tuple[tuple[bytes, float], ...]):
    """Pairs of a member and its score, ordered by score and then member. No score is NaN."""

    __slots__ = ()

    @classmethod
    def from_scores(cls, scores: Mapping[bytes, float]) -> "SortedSet":
        return cls(sorted(scores.items(), key=itemgetter(1, 0)))


Hash: TypeAlias = dict[bytes, bytes]
List: TypeAlias = tuple[bytes, ...]
Set: TypeAlias = frozenset[bytes]
Value: TypeAlias = bytes | int | Hash | List | Set | SortedSet
Collection = TypeVar("Collection", Hash, List, Set, SortedSet)


class Entry(Struct, frozen=True):
    """The value of a key. Neither an entry nor its hash is ever modified, and a collection is never empty."""

    value: Value  # An int is a string that is stored as a MessagePack integer.
    expires_ms: int = 0  # Unix time. If zero, the key never expires.
    content_type: str = ""  # Set only for bytes that another kind of client wrote.
    packed: bytes | None = None  # The stored bytes, if `value` is only their rendering as text.


# The state after a command has deleted the key. Like any expired entry, it counts as absent. Unlike None, it shows that
# commands which create and then delete a key have written.
DELETED = Entry(b"", expires_ms=1)

State: TypeAlias = Entry | None
Arguments: TypeAlias = Sequence[bytes]  # A whole request, starting with the name of the command.
Result: TypeAlias = tuple[State, Reply]

_TYPE_NAMES = {bytes: b"string", int: b"string", dict: b"hash", tuple: b"list", frozenset: b"set", SortedSet: b"zset"}


def type_name(state: State) -> bytes:
    """Return the name that TYPE reports."""
    return b"none" if state is None else _TYPE_NAMES[type(state.value)]


def string_in(state: State) -> bytes | None:
    """Return the key's string, or None if the key is absent. Raises: CommandError for another type."""
    if state is None:
        return None
    value = state.value
    if isinstance(value, bytes):
        return value
    if isinstance(value, int):
        return b"%d" % value
    raise CommandError(WRONG_TYPE)


def collection_in(state: State, kind: type[Collection]) -> Collection:
    """Return the key's collection, which is empty if the key is absent. Raises: CommandError for another type."""
    if state is None:
        return kind()
    if type(state.value) is not kind:
        raise CommandError(WRONG_TYPE)
    return state.value


def with_collection(state: State, collection: Collection) -> State:
    """Replace the value and keep the expiry. An empty collection deletes the key."""
    return Entry(collection, state.expires_ms if state else 0) if collection else None


def check_size(value: Value, before: State = None) -> None:
    """Raise CommandError if a value grows beyond the limit of its type. Other clients can store larger collections."""
    size = _stored_size(value)
    limit = VALUE_BYTES_MAX if isinstance(value, bytes) else COLLECTION_BYTES_MAX
    if size > limit and (before is None or size > _stored_size(before.value)):
        raise Refusal(
            f"ERR the {_TYPE_NAMES[type(value)].decode()} would have {size} bytes, but the limit is {limit}: "
            "split it across several keys"
        )


def _stored_size(value: Value) -> int:
    return len(value if isinstance(value, bytes) else msgspec.msgpack.encode(value))


class _EncodedEntry(Struct, array_like=True):
    value: Raw
    type_name: bytes  # MessagePack does not distinguish lists, sets and sorted sets.
    expires_ms: int
    content_type: str
    packed: bytes | None


_ARRAY_TYPES: dict[bytes, Callable[[list[Any]], Value]] = {
    b"list": tuple,
    b"set": frozenset,
    b"zset": lambda pairs: SortedSet(map(tuple, pairs)),
}
_encode = msgspec.msgpack.Encoder().encode
_decode_entry = msgspec.msgpack.Decoder(_EncodedEntry | None).decode


def encode_state(state: State) -> bytes:
    """Encode a state to pass it to the Lua process or to another key. This is not the stored form."""
    if state is None:
        return _encode(None)
    value = Raw(_encode(state.value))
    return _encode(_EncodedEntry(value, type_name(state), state.expires_ms, state.content_type, state.packed))


def decode_state(data: bytes) -> State:
    entry: _EncodedEntry | None = _decode_entry(data)
    if entry is None:
        return None
    value = msgspec.msgpack.decode(entry.value)
    if isinstance(value, list):
        value = _ARRAY_TYPES[entry.type_name](value)
    return Entry(value, entry.expires_ms, entry.content_type, entry.packed)
