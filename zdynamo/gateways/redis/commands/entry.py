"""The state of a key, on which every data command operates."""

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias, TypeVar

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import astuple, replace

from zdynamo.gateways.redis.commands.drafts import COLLECTION_BYTES_MAX as COLLECTION_BYTES_MAX
from zdynamo.gateways.redis.commands.drafts import (
    Collection,
    Draft,
    HashDraft,
    ListDraft,
    SetDraft,
    SortedSet,
    SortedSetDraft,
    too_large,
)
from zdynamo.gateways.redis.replies import CommandError, Reply
from zdynamo.protocol.linearizable import EXPIRED_MS, VALUE_BYTES_MAX

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"

Value: TypeAlias = bytes | int | Collection | Draft[Any]
SomeDraft = TypeVar("SomeDraft", HashDraft, ListDraft, SetDraft, SortedSetDraft)


class Entry(Struct, frozen=True):
    """The value of a key. A collection is never empty. Only a draft is modified, and it never leaves a `Workspace`."""

    value: Value  # An int is a string that is stored as a MessagePack integer.
    expires_ms: int = 0  # Unix time. If zero, the key never expires.
    content_type: str = ""  # Set only for bytes that another kind of client wrote.
    packed: bytes | None = None  # The stored bytes, if `value` is only their rendering as text.
    ttl_ms: int = 0  # If a command has just given a duration, this replaces `expires_ms`, which is only an estimate.


# The state after a command has deleted the key. Like any expired entry, it counts as absent. Unlike None, it shows that
# commands which create and then delete a key have written.
DELETED = Entry(b"", expires_ms=EXPIRED_MS)

State: TypeAlias = Entry | None
States: TypeAlias = dict[bytes, State]  # By key.
Arguments: TypeAlias = Sequence[bytes]  # A whole request, starting with the name of the command.
Result: TypeAlias = tuple[State, Reply]

_DRAFTS: dict[type, type[Draft[Any]]] = {
    dict: HashDraft,
    tuple: ListDraft,
    frozenset: SetDraft,
    SortedSet: SortedSetDraft,
}
_TYPE_NAMES = {bytes: b"string", int: b"string"} | {
    kind: draft.TYPE_NAME for frozen, draft in _DRAFTS.items() for kind in (frozen, draft)
}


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


def thaw(state: State) -> State:
    """Return the state with a draft in place of its collection. Any other state is returned unchanged."""
    if state is None or type(state.value) not in _DRAFTS:
        return state
    return replace(state, value=_DRAFTS[type(state.value)](state.value))


def freeze(entry: Entry) -> Entry:
    """Return the entry with a collection in place of its draft. Any other entry is returned unchanged."""
    return replace(entry, value=entry.value.freeze()) if isinstance(entry.value, Draft) else entry


def collection_in(state: State, kind: type[SomeDraft]) -> SomeDraft:
    """Return the key's collection, which is empty if the key is absent. Raises: CommandError for another type."""
    if state is None:
        return kind()
    if type(state.value) is not kind:
        raise CommandError(WRONG_TYPE)
    return state.value


def with_collection(state: State, collection: Draft[Any]) -> State:
    """Return a new entry, which marks a write, with the same expiry. An empty collection deletes the key."""
    return with_value(state, collection) if collection else None


def with_value(state: State, value: Value, content_type: str = "") -> Entry:
    """Return a new entry with the same expiry."""
    return Entry(value, state.expires_ms, content_type, ttl_ms=state.ttl_ms) if state else Entry(value)


def check_size(value: Value) -> None:
    """Raise Refusal if a value exceeds the limit of its type. The value is not a draft, which checks its own size."""
    size = len(value if isinstance(value, bytes) else _encode(value))
    limit = VALUE_BYTES_MAX if isinstance(value, bytes) else COLLECTION_BYTES_MAX
    if size > limit:
        raise too_large(_TYPE_NAMES[type(value)], size, limit)


class _EncodedEntry(Struct, array_like=True):
    value: Raw
    type_name: bytes  # MessagePack does not distinguish lists, sets and sorted sets.
    expires_ms: int
    content_type: str
    packed: bytes | None
    ttl_ms: int


_ARRAY_TYPES: dict[bytes, Callable[[list[Any]], Value]] = {
    b"list": tuple,
    b"set": frozenset,
    b"zset": lambda pairs: SortedSet(map(tuple, pairs)),
}
_encode = msgspec.msgpack.Encoder().encode
_decode_entry = msgspec.msgpack.Decoder(_EncodedEntry | None).decode


def encode_state(state: State) -> bytes:
    """Encode a state to pass it to the Lua process. This is not the stored form."""
    if state is None:
        return _encode(None)
    value = Raw(_encode(state.value))
    return _encode(_EncodedEntry(value, type_name(state), *astuple(state)[1:]))


def decode_state(data: bytes) -> State:
    entry: _EncodedEntry | None = _decode_entry(data)
    if entry is None:
        return None
    value = msgspec.msgpack.decode(entry.value)
    if isinstance(value, list):
        value = _ARRAY_TYPES[entry.type_name](value)
    return Entry(value, entry.expires_ms, entry.content_type, entry.packed, entry.ttl_ms)
