"""The commands for lists. A negative index counts from the end."""

from zdynamo.redis.commands.entry import Arguments, List, Result, State, collection_in, with_collection
from zdynamo.redis.commands.integers import parse_count, parse_integer
from zdynamo.redis.replies import NULL_ARRAY, OK, arity_error


def _list_in(state: State) -> List:
    return collection_in(state, tuple)


def lpush(state: State, arguments: Arguments, now_ms: int) -> Result:
    items = tuple(reversed(arguments[2:])) + _list_in(state)
    return with_collection(state, items), len(items)


def rpush(state: State, arguments: Arguments, now_ms: int) -> Result:
    items = _list_in(state) + tuple(arguments[2:])
    return with_collection(state, items), len(items)


def lpop(state: State, arguments: Arguments, now_ms: int) -> Result:
    return _pop(state, arguments, from_end=False)


def rpop(state: State, arguments: Arguments, now_ms: int) -> Result:
    return _pop(state, arguments, from_end=True)


def _pop(state: State, arguments: Arguments, *, from_end: bool) -> Result:
    if len(arguments) > 3:
        raise arity_error(arguments[0].lower().decode())
    has_count = len(arguments) == 3
    count = parse_count(arguments[2]) if has_count else 1
    items = _list_in(state)
    if not items:
        return state, NULL_ARRAY if has_count else None
    if not count:
        return state, []
    popped, kept = (items[-count:][::-1], items[:-count]) if from_end else (items[:count], items[count:])
    return with_collection(state, kept), list(popped) if has_count else popped[0]


def llen(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, len(_list_in(state))


def lindex(state: State, arguments: Arguments, now_ms: int) -> Result:
    items = _list_in(state)
    if not items:
        return state, None
    index = parse_integer(arguments[2])
    return state, items[index] if -len(items) <= index < len(items) else None


def lrange(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, list(_range(state, arguments))


def ltrim(state: State, arguments: Arguments, now_ms: int) -> Result:
    return with_collection(state, _range(state, arguments)), OK


def _range(state: State, arguments: Arguments) -> List:
    first, last = parse_integer(arguments[2]), parse_integer(arguments[3])
    return _list_in(state)[first : None if last == -1 else last + 1]


def lrem(state: State, arguments: Arguments, now_ms: int) -> Result:
    """Remove the first `count` equal items, the last ones if `count` is negative, or all if it is zero."""
    count = parse_integer(arguments[2])
    items, unwanted = _list_in(state), arguments[3]
    found = [index for index, item in enumerate(items) if item == unwanted]
    removed = set(found[:count] if count > 0 else found[count:])
    if not removed:
        return state, 0
    return with_collection(state, tuple(item for index, item in enumerate(items) if index not in removed)), len(removed)
