"""The messages between a gateway and its Lua process. Each is MessagePack, preceded by its length."""

import struct
from typing import Any

import msgspec
from msgspec import Raw, Struct
from msgspec.msgpack import Ext

from zdynamo.redis.commands import Arguments, Entry, State
from zdynamo.redis.replies import Error, Reply, SetReply, Status, Verbatim
from zdynamo.redis.scripting.source import Script

HEADER = struct.Struct("!I")

_TEXT_TYPES = (Status, Error, Verbatim)  # The index of a type is its MessagePack extension code.
_SET_CODE = len(_TEXT_TYPES)

_encode = msgspec.msgpack.Encoder().encode


class Call(Struct, frozen=True, array_like=True):
    """One execution of a script."""

    script: Script
    keys: Arguments = ()  # All the same key.
    values: Arguments = ()  # ARGV.
    only_compiles: bool = False  # If true, the script does not run, and the reply is None or its syntax error.
    time_us: int = 0  # The Unix time that TIME returns.


class Request(Struct, frozen=True, array_like=True):
    """Calls to apply in order to the state of one key. The Lua process sends a `Response` after each call."""

    state: bytes
    calls: list[Call]
    now_ms: int  # The Unix time from which TTLs count.
    due_ms: int  # Monotonic time. The gateway no longer waits after this, so no call starts later.


class Response(Struct, frozen=True, array_like=True):
    """The result of one call."""

    reply: bytes
    state: bytes | None = None  # None if the call wrote nothing.


class _Entry(Struct, array_like=True):
    value: Raw
    is_set: bool  # MessagePack does not distinguish a set from a list.
    expires_ms: int
    content_type: str
    packed: bytes | None


decode_request = msgspec.msgpack.Decoder(Request).decode
decode_response = msgspec.msgpack.Decoder(Response).decode
_decode_entry = msgspec.msgpack.Decoder(_Entry | None).decode


def frame(message: Request | Response) -> bytes:
    body = _encode(message)
    return HEADER.pack(len(body)) + body


def encode_state(state: State) -> bytes:
    if state is None:
        return _encode(None)
    is_set = isinstance(state.value, frozenset)
    return _encode(_Entry(Raw(_encode(state.value)), is_set, state.expires_ms, state.content_type, state.packed))


def decode_state(data: bytes) -> State:
    entry: _Entry | None = _decode_entry(data)
    if entry is None:
        return None
    value = msgspec.msgpack.decode(entry.value)
    if isinstance(value, list):
        value = frozenset(value) if entry.is_set else tuple(value)
    return Entry(value, entry.expires_ms, entry.content_type, entry.packed)


def encode_reply(reply: Reply) -> bytes:
    return _encode(_with_extensions(reply))


def _with_extensions(reply: Reply) -> object:
    if isinstance(reply, list):
        return [_with_extensions(each) for each in reply]
    if isinstance(reply, dict):
        return {name: _with_extensions(value) for name, value in reply.items()}
    if isinstance(reply, SetReply):
        return Ext(_SET_CODE, _encode(reply.members))
    if isinstance(reply, _TEXT_TYPES):
        return Ext(_TEXT_TYPES.index(type(reply)), reply.text)
    return reply


def _decode_extension(code: int, data: memoryview) -> Any:
    return SetReply(msgspec.msgpack.decode(data)) if code == _SET_CODE else _TEXT_TYPES[code](bytes(data))


decode_reply = msgspec.msgpack.Decoder(ext_hook=_decode_extension).decode
