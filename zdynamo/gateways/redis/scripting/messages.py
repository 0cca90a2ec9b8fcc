"""The messages between a gateway and its Lua process. Each is MessagePack, preceded by its length."""

import struct
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.msgpack import Ext

from zdynamo.gateways.redis.commands import Arguments
from zdynamo.gateways.redis.replies import Error, Reply, SetReply, Status, Verbatim
from zdynamo.gateways.redis.scripting.source import Script

HEADER = struct.Struct("!I")

_TEXT_TYPES = (Status, Error, Verbatim)  # The index of a type is its MessagePack extension code.
_SET_CODE = len(_TEXT_TYPES)

_encode = msgspec.msgpack.Encoder().encode


class Call(Struct, frozen=True, array_like=True):
    """One execution of a script."""

    script: Script
    keys: Arguments = ()
    values: Arguments = ()  # ARGV.
    only_compiles: bool = False  # If true, the script does not run, and the reply is None or its syntax error.
    time_us: int = 0  # The Unix time that TIME returns.
    further_keys: Arguments = ()  # The request has their states too, because an earlier run has used them.
    seed: int = 0  # Of SPOP and `math.random`. Each run makes the same choices, which may determine its keys.

    @property
    def known_keys(self) -> set[bytes]:
        """The keys whose states the script receives. KEYS may contain an empty string, which no command accepts."""
        return {*self.keys, *self.further_keys} - {b""}


class Request(Struct, frozen=True, array_like=True):
    """Calls to apply in order to the states of their keys. The Lua process sends a `Response` after each call."""

    states: dict[bytes, bytes]  # The result of `encode_state` for each key.
    calls: list[Call]
    now_ms: int  # The Unix time from which TTLs count.
    due_ms: int  # Monotonic time. The gateway no longer waits after this, so no call starts later.


class Restriction(Struct, frozen=True, array_like=True):
    """A difference from Redis that a script met, whether or not the script caught the error."""

    command: bytes  # In lower case.
    error: bytes = b""  # Contains no key or value. Empty if the gateway lacks the command.


class Response(Struct, frozen=True, array_like=True):
    """The result of one call."""

    reply: bytes
    written: dict[bytes, bytes] = {}  # The new states of the keys that the call has written.
    restrictions: list[Restriction] = []
    missing_keys: list[bytes] = []  # If there are any, the result is only a guess. See `run_script`.


decode_request = msgspec.msgpack.Decoder(Request).decode
decode_response = msgspec.msgpack.Decoder(Response).decode


def frame(message: Request | Response) -> bytes:
    body = _encode(message)
    return HEADER.pack(len(body)) + body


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
