"""The commands for sets."""

from zdynamo.redis.commands.entry import Arguments, Result, Set, State, collection_in, with_collection
from zdynamo.redis.commands.integers import is_integer
from zdynamo.redis.commands.patterns import matches, parse_cursor, parse_scan_options
from zdynamo.redis.replies import SetReply


def _set_in(state: State) -> Set:
    return collection_in(state, frozenset)


def _ordered(members: Set) -> list[bytes]:
    """Sort the members, so that every gateway gives the same reply. Redis lists a small set of integers by value."""
    return sorted(members, key=int) if all(map(is_integer, members)) else sorted(members)


def sadd(state: State, arguments: Arguments, now_ms: int) -> Result:
    members = _set_in(state)
    added = frozenset(arguments[2:]) - members
    return with_collection(state, members | added) if added else state, len(added)


def srem(state: State, arguments: Arguments, now_ms: int) -> Result:
    members = _set_in(state)
    removed = members.intersection(arguments[2:])
    return with_collection(state, members - removed) if removed else state, len(removed)


def smembers(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, SetReply(_ordered(_set_in(state)))


def sismember(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, int(arguments[2] in _set_in(state))


def smismember(state: State, arguments: Arguments, now_ms: int) -> Result:
    members = _set_in(state)
    return state, [int(member in members) for member in arguments[2:]]


def scard(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, len(_set_in(state))


def sscan(state: State, arguments: Arguments, now_ms: int) -> Result:
    """Return all matching members in one call, regardless of the cursor and COUNT."""
    parse_cursor(arguments[2])
    members = _set_in(state)
    pattern = parse_scan_options(arguments[3:]).pattern if members else b"*"
    return state, [b"0", [member for member in _ordered(members) if matches(pattern, member)]]
