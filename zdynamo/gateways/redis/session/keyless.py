"""The commands that describe the gateway or configure a connection."""

import re
from collections.abc import Callable, Coroutine
from typing import Any

from zdynamo.common.security.tokens import credentials_of
from zdynamo.errors import NotAllowed, RequestError
from zdynamo.gateways.redis.commands import Arguments
from zdynamo.gateways.redis.commands.integers import parse_integer
from zdynamo.gateways.redis.commands.patterns import matches
from zdynamo.gateways.redis.database.buckets import DATABASES
from zdynamo.gateways.redis.database.failures import failure_of
from zdynamo.gateways.redis.replies import (
    OK,
    PONG,
    SYNTAX_ERROR,
    CommandError,
    Denial,
    Refusal,
    Reply,
    Status,
    arity_error,
    time_reply,
)
from zdynamo.gateways.redis.session.state import Session

REDIS_VERSION = "7.0.15"
NAME_BYTES_MAX = 1_024  # A longer client name is refused.
PATTERNS_MAX = 100  # CONFIG GET with more patterns is refused.
NOT_AUTHENTICATED = "NOAUTH Authentication required."
CONFIGURATION = {
    b"save": b"",
    b"appendonly": b"yes",
    b"databases": b"%d" % DATABASES,
    b"maxmemory-policy": b"noeviction",
}

_is_printable = re.compile(rb"[!-~]*").fullmatch


def ping(session: Session, arguments: Arguments) -> "Reply | Coroutine[Any, Any, Reply]":
    """Succeed only if the gateway can serve keys. Load balancers have no token, so that is checked before NOAUTH."""
    if session.gateway.isolation.is_serving:
        return _pong(session, arguments)
    return _ping_after_check(session, arguments)


async def _ping_after_check(session: Session, arguments: Arguments) -> Reply:
    if problem := await session.gateway.isolation.recheck():
        raise CommandError(f"MASTERDOWN {problem}", counted_as="unavailable")
    return _pong(session, arguments)


def _pong(session: Session, arguments: Arguments) -> Reply:
    if not session.is_authenticated:
        # Not a `Denial`, because health checks must not count as failures.
        raise CommandError(NOT_AUTHENTICATED, counted_as="denied")
    if len(arguments) > 2:
        raise arity_error("ping")
    if session.subscriptions and session.protocol == 2:
        return [b"pong", b"".join(arguments[1:])]
    return arguments[1] if len(arguments) == 2 else PONG


def echo(session: Session, arguments: Arguments) -> Reply:
    return arguments[1]


async def current_time(session: Session, arguments: Arguments) -> Reply:
    """Return the cluster's time, which decides when keys expire."""
    await session.gateway.clock.confirm()
    return time_reply(session.gateway.clock.draw_us()[0])


def select(session: Session, arguments: Arguments) -> Reply:
    number = parse_integer(arguments[1])
    if not -(2**31) <= number < 2**31:
        raise CommandError(f"ERR value is out of range, value must between {-(2**31)} and {2**31 - 1}")
    if not 0 <= number < DATABASES:
        raise CommandError("ERR DB index is out of range")
    session.number = number
    return OK


async def auth(session: Session, arguments: Arguments) -> Reply:
    if len(arguments) > 3:
        raise CommandError(SYNTAX_ERROR)
    await _authenticate(session, arguments[-1])
    return OK


async def hello(session: Session, arguments: Arguments) -> Reply:
    protocol = session.protocol
    if len(arguments) > 1:
        protocol = parse_integer(arguments[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    password, name = _parse_hello_options(arguments[2:], session.name)
    if password is not None:
        await _authenticate(session, password)
    if not session.is_authenticated:
        raise Denial("NOAUTH HELLO must be called with the client already authenticated, or with the AUTH option")
    session.protocol, session.name = protocol, name
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.id,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }


def _parse_hello_options(words: Arguments, name: bytes) -> tuple[bytes | None, bytes]:
    """Return the password, if any, and the client name, which defaults to `name`."""
    password, index = None, 0
    while index < len(words):
        option, remaining = words[index].lower(), len(words) - index - 1
        if option == b"auth" and remaining >= 2:
            password, index = words[index + 2], index + 3
        elif option == b"setname" and remaining >= 1:
            name, index = _checked_name(words[index + 1]), index + 2
        else:
            raise CommandError(b"ERR Syntax error in HELLO option '%b'" % words[index][:128])
    return password, name


async def _authenticate(session: Session, password: bytes) -> None:
    """Use the password as the session's token. If the cluster rejects the token, keep the previous one."""
    tokens = session.gateway.tokens
    if not tokens.is_required:
        return
    try:
        token = credentials_of(password.decode())[0].token
    except ValueError:  # Includes Unicode errors.
        token = b""
    if not token:
        raise Denial("WRONGPASS the password is not a token: create one with zdynamo token")
    try:
        await tokens.use(token)
    except NotAllowed as error:
        raise CommandError(f"WRONGPASS {error}", counted_as="denied") from None
    except RequestError as error:
        raise failure_of(error) from None
    session.token, session.is_authenticated = token, True


def client_id(session: Session, arguments: Arguments) -> Reply:
    return session.id


def client_getname(session: Session, arguments: Arguments) -> Reply:
    return session.name or None


def client_setname(session: Session, arguments: Arguments) -> Reply:
    session.name = _checked_name(arguments[2])
    return OK


def _checked_name(name: bytes) -> bytes:
    if len(name) > NAME_BYTES_MAX:
        raise Refusal(f"ERR the client name has {len(name)} bytes: use at most {NAME_BYTES_MAX}")
    if not _is_printable(name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


def client_setinfo(session: Session, arguments: Arguments) -> Reply:
    """Validate a library's name or version as Redis 7.2 does. No command reports them, so they are not stored."""
    attribute = arguments[2]
    if attribute.lower() not in (b"lib-name", b"lib-ver"):
        raise CommandError(b"ERR Unrecognized option '%b'" % attribute[:128])
    if not _is_printable(arguments[3]):
        raise CommandError(b"ERR %b cannot contain spaces, newlines or special characters." % attribute)
    return OK


def command_docs(session: Session, arguments: Arguments) -> Reply:
    return {}


def config_get(session: Session, arguments: Arguments) -> Reply:
    """Return the matching parameters. As in Redis, a name without wildcards keeps the client's spelling."""
    patterns = arguments[2:]
    if len(patterns) > PATTERNS_MAX:
        raise Refusal(f"ERR CONFIG GET has {len(patterns)} patterns: use at most {PATTERNS_MAX}")
    spellings: dict[bytes, bytes] = {}
    for pattern in patterns:
        for name in CONFIGURATION:
            if matches(pattern.lower(), name):
                spellings.setdefault(name, pattern if pattern.lower() == name else name)
    return {spelling: CONFIGURATION[name] for name, spelling in spellings.items()}


def help_listing(*usages: bytes) -> Callable[[Session, Arguments], Reply]:
    """Return the handler of a HELP subcommand, to which the error for an unknown subcommand refers."""
    return lambda session, arguments: [Status(b"Supported subcommands:"), *map(Status, (*usages, b"HELP"))]
