"""The replies to Redis commands, independent of the protocol version."""

from collections.abc import Sequence
from typing import Any, Literal, TypeAlias, final

from msgspec import Struct


@final
class Status(Struct, frozen=True):
    """A simple string. The encoder replaces any CR or LF in the text."""

    text: bytes


@final
class Error(Struct, frozen=True):
    """An error whose text starts with a code, such as `ERR`. The encoder replaces any CR or LF in the text."""

    text: bytes
    is_refusal: bool = False  # See `Refusal`.
    is_denial: bool = False  # See `Denial`.
    # Set if the cluster or the gateway has failed, rather than the command. The code is then TRYAGAIN or UNKNOWN.
    failure: Literal["", "unavailable", "overloaded", "unknown"] = ""
    counted_as: Literal["error", "denied", "unavailable"] = "error"  # Applies unless it is a denial or a failure.

    @property
    def outcome(self) -> Literal["error", "denied", "unavailable", "unknown"]:
        """The label in the metrics. It does not depend on the text, which a script can choose."""
        if self.failure:
            return "unknown" if self.failure == "unknown" else "unavailable"
        return "denied" if self.is_denial else self.counted_as


@final
class Scored(Struct, frozen=True):
    """Members with their scores: an array of pairs in RESP3, and a flat array in RESP2."""

    pairs: Sequence[tuple[bytes, float]]


@final
class SetReply(Struct, frozen=True):
    """A set in RESP3, and an array in RESP2."""

    members: list[bytes]


@final
class Verbatim(Struct, frozen=True):
    """Text for display: a verbatim string in RESP3, and a bulk string in RESP2."""

    text: bytes


@final
class Pushes(Struct, frozen=True):
    """Any number of messages to a subscriber. Each is a push in RESP3, and an array in RESP2."""

    messages: "list[list[Reply]]"


@final
class NullArray(Struct, frozen=True):
    """A missing array, which RESP2 distinguishes from a missing string."""


# Bytes are a bulk string and None is a missing string. A dict is a map in RESP3, and a flat array in RESP2. A float is
# a double in RESP3, and a bulk string in RESP2.
Reply: TypeAlias = (
    "bytes | int | float | list[Reply] | dict[bytes, Reply] | Status | Error | Scored | SetReply | Verbatim"
    " | Pushes | NullArray | None"
)

OK = Status(b"OK")
PONG = Status(b"PONG")
QUEUED = Status(b"QUEUED")
NULL_ARRAY = NullArray()

SYNTAX_ERROR = "ERR syntax error"


class CommandError(Exception):
    """A command failed. `reply` is the error for the client, and its text starts with a code.

    Unless `may_be_applied` is true, the command certainly wrote nothing.
    """

    def __init__(self, text: str | bytes, **cause: Any) -> None:
        """Create the exception. `cause` has the further fields of `Error`."""
        super().__init__(text)
        self.reply = Error(text if isinstance(text, bytes) else text.encode(errors="backslashreplace"), **cause)

    @property
    def may_be_applied(self) -> bool:
        return self.reply.failure == "unknown"

    @property
    def may_blame_one_command(self) -> bool:
        """True if commands that have failed together like this wrote nothing, and may succeed separately."""
        return not self.may_be_applied and (self.reply.is_refusal or not self.reply.failure)


class Refusal(CommandError):
    """A command met a restriction that Redis lacks. The text is logged, so it must contain no key or value."""

    def __init__(self, text: str | bytes) -> None:
        super().__init__(text, is_refusal=True)


class Denial(CommandError):
    """The gateway denied a command without asking a node. The text is logged, so it must contain no secret."""

    def __init__(self, text: str) -> None:
        super().__init__(text, is_denial=True)


class Unavailable(CommandError):
    """A command wrote nothing, and may succeed later. The text starts with TRYAGAIN."""

    def __init__(self, text: str, *, is_refusal: bool = False) -> None:
        super().__init__(text, is_refusal=is_refusal, failure="unavailable")


def as_unknown(error: Error) -> Error:
    """Return the error for a command that failed like this, but may have written."""
    if error.failure == "unknown":
        return error
    reason = error.text.partition(b" ")[2]
    return Error(b"UNKNOWN the command may be partly or fully applied; " + reason, error.is_refusal, failure="unknown")


def double_text(number: float) -> bytes:
    """Format a number as Redis 7.0 does, with enough digits to identify it."""
    return b"%.17g" % number


class Unanswerable(Exception):
    """A command has no reply that clients would handle well, so its connection closes without one."""


def arity_error(name: str) -> CommandError:
    """Return the error for a wrong number of arguments. A subcommand is named like `client|id`."""
    return CommandError(f"ERR wrong number of arguments for '{name}' command")


def time_reply(time_us: int) -> Reply:
    """Return the reply of TIME for a Unix time in microseconds."""
    return [b"%d" % part for part in divmod(time_us, 1_000_000)]


def check_arity(name: str, arity: int, count: int) -> None:
    """Raise CommandError unless `count`, which includes the name, fits the arity. A negative arity is a minimum."""
    if count != arity and not 0 < -arity <= count:
        raise arity_error(name)
