"""The table of supported commands, with the rules that apply before each one runs."""

import asyncio
from collections.abc import Callable, Coroutine
from enum import Enum, auto
from functools import partial
from typing import Any

from msgspec import Struct

from zdynamo.gateways.redis.commands import COMMANDS, Arguments
from zdynamo.gateways.redis.database.failures import unknown
from zdynamo.gateways.redis.database.keyspace import ARITIES
from zdynamo.gateways.redis.replies import OK, CommandError, Reply
from zdynamo.gateways.redis.session import discovery, keyless
from zdynamo.gateways.redis.session.info import info
from zdynamo.gateways.redis.session.state import Gateway, Session

QUOTED_BYTES_MAX = 128  # An error quotes this much of an unknown command's name, and of its arguments.
CLIENT_LEFT = "a flush stops when its client closes the connection: repeat it, and wait for the reply before closing"

AsyncHandler = Callable[[Session, Arguments], Coroutine[Any, Any, Reply]]
Handler = Callable[[Session, Arguments], "Reply | Coroutine[Any, Any, Reply]"]


class Kind(Enum):
    DATA = auto()  # Runs as a plan of operations on keys.
    SCRIPT = auto()  # The same, if the script is cached and has a key.
    KEYLESS = auto()  # A barrier.
    CONTROL = auto()  # Runs immediately, even in a block.


class Row(Struct, frozen=True):
    """The description of a command or subcommand."""

    name: bytes  # In lower case. A subcommand is named like `client|id`.
    arity: int  # The number of arguments, including the name. A negative arity is a minimum.
    kind: Kind = Kind.KEYLESS
    handler: Handler | None = None  # Only for keyless commands.
    writes: bool = False  # The handler may change data.
    is_allowed_in_block: bool = True
    needs_authentication: bool = True


async def _keyspace(session: Session, arguments: Arguments) -> Reply:
    return await session.gateway.database.keyspace(session.token, session.number, arguments)


async def _script(session: Session, arguments: Arguments) -> Reply:
    return await session.gateway.scripts.command(session.token, arguments)


async def _flush(handler: AsyncHandler, session: Session, arguments: Arguments) -> Reply:
    """Run a flush for as long as its client is connected."""
    if session.has_left:
        raise CommandError(f"ERR {CLIENT_LEFT}")
    try:
        async with asyncio.timeout(None) as session.flush:
            return await handler(session, arguments)
    except TimeoutError:
        raise unknown(CLIENT_LEFT) from None
    finally:
        session.flush = None


def _unwatch(session: Session, arguments: Arguments) -> Reply:
    session.unwatch()
    return OK


ROWS = (
    *(Row(name, command.arity, Kind.DATA) for name, command in COMMANDS.items()),
    *(Row(name, ARITIES[name], handler=_keyspace, is_allowed_in_block=False) for name in (b"scan", b"keys", b"dbsize")),
    *(
        Row(name, ARITIES[name], handler=partial(_flush, _keyspace), writes=True, is_allowed_in_block=False)
        for name in (b"flushdb", b"flushall")
    ),
    Row(b"eval", -3, Kind.SCRIPT),
    Row(b"evalsha", -3, Kind.SCRIPT),
    Row(b"script|load", 3, handler=_script),
    Row(b"script|exists", -3, handler=_script),
    Row(b"script|flush", -2, handler=partial(_flush, _script), writes=True),
    Row(b"script|help", 2, handler=keyless.help_listing(b"LOAD script", b"EXISTS sha1 ...", b"FLUSH [ASYNC|SYNC]")),
    Row(b"multi", 1, Kind.CONTROL),
    Row(b"exec", 1, Kind.CONTROL),
    Row(b"discard", 1, Kind.CONTROL),
    Row(b"watch", -2, Kind.CONTROL),
    Row(b"unwatch", 1, handler=_unwatch),
    Row(b"quit", -1, Kind.CONTROL, needs_authentication=False),
    Row(b"auth", -2, handler=keyless.auth, is_allowed_in_block=False, needs_authentication=False),
    Row(b"hello", -1, handler=keyless.hello, is_allowed_in_block=False, needs_authentication=False),
    Row(b"select", 2, handler=keyless.select, is_allowed_in_block=False),
    Row(b"ping", -1, handler=keyless.ping, needs_authentication=False),
    Row(b"echo", 2, handler=keyless.echo),
    Row(b"time", 1, handler=keyless.current_time),
    Row(b"info", -1, handler=info),
    Row(b"client|id", 2, handler=keyless.client_id),
    Row(b"client|getname", 2, handler=keyless.client_getname),
    Row(b"client|setname", 3, handler=keyless.client_setname),
    Row(b"client|setinfo", 4, handler=keyless.client_setinfo),
    Row(b"client|help", 2, handler=keyless.help_listing(b"ID", b"GETNAME", b"SETNAME name", b"SETINFO option value")),
    Row(b"command|docs", -2, handler=keyless.command_docs),
    Row(b"command|help", 2, handler=keyless.help_listing(b"DOCS [name ...]")),
    Row(b"config|get", -3, handler=keyless.config_get),
    Row(b"config|help", 2, handler=keyless.help_listing(b"GET pattern ...")),
    Row(b"role", 1, handler=discovery.role),
    *(Row(name, arity, handler=handler, is_allowed_in_block=False) for name, arity, handler in discovery.COMMANDS),
    Row(b"sentinel|help", 2, handler=keyless.help_listing(*discovery.USAGES)),
)
_COMMANDS = {row.name: row for row in ROWS if b"|" not in row.name}
_SUBCOMMANDS = {row.name: row for row in ROWS if b"|" in row.name}
# These commands need a subcommand, so their rows only produce an arity error. A bare COMMAND is unsupported instead.
_CONTAINERS = {name: Row(name, -2) for name in (b"client", b"config", b"script", b"sentinel")}


def find_row(arguments: Arguments) -> Row | None:
    """Return the row of a request, or None if the command is unsupported."""
    name = arguments[0].lower()
    if row := _COMMANDS.get(name):
        return row
    return _SUBCOMMANDS.get(name + b"|" + arguments[1].lower()) if len(arguments) > 1 else _CONTAINERS.get(name)


def report_unsupported(gateway: Gateway, arguments: Arguments) -> CommandError:
    """Log the name of an unsupported command, and return the error for the client."""
    name = arguments[0][:QUOTED_BYTES_MAX]
    if len(arguments) > 1 and name.lower() + b"|help" in _SUBCOMMANDS:
        subcommand = arguments[1][:QUOTED_BYTES_MAX]
        gateway.refusals.report_unsupported((name + b"|" + subcommand).lower())
        return CommandError(b"ERR unknown subcommand '%b'. Try %b HELP." % (subcommand, name.upper()))
    gateway.refusals.report_unsupported(name.lower())
    quoted = b""
    for argument in arguments[1:]:
        if len(quoted) >= QUOTED_BYTES_MAX:
            break
        quoted += b"'%b' " % argument[: QUOTED_BYTES_MAX - len(quoted)]
    return CommandError(b"ERR unknown command '%b', with args beginning with: %b" % (name, quoted))
