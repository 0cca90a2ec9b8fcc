"""The commands that read and change a key's expiry, and the four ways to write an expiry time."""

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.gateways.redis.commands.entry import Arguments, Entry, Result, State
from zdynamo.gateways.redis.commands.integers import INTEGER_MAX, INTEGER_MIN, parse_integer
from zdynamo.gateways.redis.replies import CommandError
from zdynamo.protocol.client import TTL_MS_MAX
from zdynamo.protocol.linearizable import TIME_MS_MAX

EXPIRES_MS_MAX = TIME_MS_MAX - 1  # In the year 4199. Nodes store no later time, so a later expiry is reduced to this.


class TimeFormat(Struct, frozen=True):
    """The unit of a time, and whether it counts from now or from the Unix epoch."""

    unit_ms: int
    is_relative: bool

    def parse(self, text: bytes, command: bytes, now_ms: int, *, must_be_positive: bool) -> int:
        """Return the Unix time in milliseconds. Raises: CommandError, which names the command."""
        given_ms = parse_integer(text) * self.unit_ms
        time_ms = given_ms + now_ms if self.is_relative else given_ms
        if given_ms < (1 if must_be_positive else INTEGER_MIN) or time_ms > INTEGER_MAX:
            raise CommandError(b"ERR invalid expire time in '%s' command" % command.lower())
        return time_ms

    def expire(self, entry: Entry, time_ms: int, now_ms: int) -> Entry:
        """Return the entry with a time that `parse` returned, which may be in the past."""
        is_duration = self.is_relative and 0 < time_ms - now_ms <= TTL_MS_MAX  # Nodes accept no longer one.
        expires_ms = max(1, min(time_ms, EXPIRES_MS_MAX))
        return replace(entry, expires_ms=expires_ms, ttl_ms=time_ms - now_ms if is_duration else 0)

    def format(self, time_ms: int, now_ms: int) -> int:
        """Convert a Unix time in milliseconds to this format, rounding to the nearest unit."""
        return (time_ms - (now_ms if self.is_relative else 0) + self.unit_ms // 2) // self.unit_ms


EX, PX = TimeFormat(1000, is_relative=True), TimeFormat(1, is_relative=True)
EXAT, PXAT = TimeFormat(1000, is_relative=False), TimeFormat(1, is_relative=False)
TIME_OPTIONS = {b"ex": EX, b"px": PX, b"exat": EXAT, b"pxat": PXAT}
# EXPIRETIME can report the end of a duration from its own batch.
_TIMED_COMMANDS = {b"expireat", b"pexpireat", b"expiretime", b"pexpiretime", b"ttl", b"pttl"}
_TIMED_OPTIONS = {b"exat", b"pxat", b"gt", b"lt"}
_COMMANDS_WITH_OPTIONS = {b"set", b"getex", b"expire", b"pexpire"}


def uses_clock(arguments: Arguments) -> bool:
    """Return True if a data command needs the current time. One that only gives a duration does not."""
    name = arguments[0].lower()
    options = arguments[3 - (name == b"getex") :] if name in _COMMANDS_WITH_OPTIONS else ()
    return name in _TIMED_COMMANDS or not _TIMED_OPTIONS.isdisjoint(map(bytes.lower, options))


def expire(time_format: TimeFormat, state: State, arguments: Arguments, now_ms: int) -> Result:
    conditions = _parse_conditions(arguments[3:])
    time_ms = time_format.parse(arguments[2], arguments[0], now_ms, must_be_positive=False)
    if state is None:
        return state, 0
    current_ms = state.expires_ms
    is_met = {
        b"nx": not current_ms,
        b"xx": current_ms > 0,
        b"gt": 0 < current_ms < time_ms,
        b"lt": not current_ms or time_ms < current_ms,
    }
    if not all(is_met[condition] for condition in conditions):
        return state, 0
    return time_format.expire(state, time_ms, now_ms), 1


def _parse_conditions(options: Arguments) -> set[bytes]:
    for option in options:
        if option.lower() not in (b"nx", b"xx", b"gt", b"lt"):
            raise CommandError(b"ERR Unsupported option " + option)
    conditions = {option.lower() for option in options}
    if b"nx" in conditions and len(conditions) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if conditions >= {b"gt", b"lt"}:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return conditions


def ttl(time_format: TimeFormat, state: State, arguments: Arguments, now_ms: int) -> Result:
    if state is None:
        return state, -2
    return state, time_format.format(state.expires_ms, now_ms) if state.expires_ms else -1


def persist(state: State, arguments: Arguments, now_ms: int) -> Result:
    if state is None or not state.expires_ms:
        return state, 0
    return replace(state, expires_ms=0, ttl_ms=0), 1
