"""The commands for sets."""

import random

from zdynamo.gateways.redis.commands.drafts import SetDraft
from zdynamo.gateways.redis.commands.entry import Arguments, Result, State, collection_in, with_collection
from zdynamo.gateways.redis.commands.integers import is_integer, parse_count
from zdynamo.gateways.redis.commands.patterns import begin_scan, matches
from zdynamo.gateways.redis.replies import SetReply


def _set_in(state: State) -> SetDraft:
    return collection_in(state, SetDraft)


def ordered(members: set[bytes]) -> list[bytes]:
    """Sort the members, so that every gateway gives the same reply. Redis lists a small set of integers by value."""
    return sorted(members, key=int) if all(map(is_integer, members)) else sorted(members)


def sadd(state: State, arguments: Arguments, now_ms: int) -> Result:
    members = _set_in(state)
    added = members.add(arguments[2:])
    return with_collection(state, members) if added else state, added


def spop(state: State, arguments: Arguments, now_ms: int) -> Result:
    """Remove and return one random member, or up to `count` of them."""
    has_count = len(arguments) > 2
    count = parse_count(arguments[2:])
    members = _set_in(state)
    if not members or not count:
        return state, SetReply([]) if has_count else None
    popped = random.sample(list(members.visit_all()), min(count, len(members)))
    members.remove(popped)
    return with_collection(state, members), SetReply(ordered(set(popped))) if has_count else popped[0]


def smembers(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, SetReply(ordered(_set_in(state).visit_all()))


def sismember(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, int(arguments[2] in _set_in(state).elements)


def smismember(state: State, arguments: Arguments, now_ms: int) -> Result:
    members = _set_in(state).elements
    return state, [int(member in members) for member in arguments[2:]]


def sscan(state: State, arguments: Arguments, now_ms: int) -> Result:
    """Return all matching members in one call, regardless of the cursor and COUNT."""
    members, pattern = begin_scan(state, SetDraft, arguments)
    return state, [b"0", [member for member in ordered(members.elements) if matches(pattern, member)]]
