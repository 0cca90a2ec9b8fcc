"""The commands for hashes. Fields keep their insertion order, as in Redis's small hashes."""

from zdynamo.redis.commands.entry import Arguments, Hash, Result, State, collection_in, with_collection
from zdynamo.redis.commands.floats import add_floats, parse_float
from zdynamo.redis.commands.integers import add_integers, parse_integer
from zdynamo.redis.commands.patterns import matches, parse_cursor, parse_scan_options
from zdynamo.redis.replies import OK, CommandError, arity_error


def _hash_in(state: State) -> Hash:
    return collection_in(state, dict)


def hset(state: State, arguments: Arguments, now_ms: int) -> Result:
    if len(arguments) % 2:
        raise arity_error(arguments[0].lower().decode())
    before = _hash_in(state)
    after = before | dict(zip(arguments[2::2], arguments[3::2], strict=True))
    return with_collection(state, after), len(after) - len(before)


def hmset(state: State, arguments: Arguments, now_ms: int) -> Result:
    return hset(state, arguments, now_ms)[0], OK


def hsetnx(state: State, arguments: Arguments, now_ms: int) -> Result:
    return (state, 0) if arguments[2] in _hash_in(state) else hset(state, arguments, now_ms)


def hdel(state: State, arguments: Arguments, now_ms: int) -> Result:
    before = _hash_in(state)
    after = before.copy()
    for field in arguments[2:]:
        after.pop(field, None)
    removed = len(before) - len(after)
    return with_collection(state, after) if removed else state, removed


def hincrby(state: State, arguments: Arguments, now_ms: int) -> Result:
    field, increment = arguments[2], parse_integer(arguments[3])
    fields = _hash_in(state)
    total = add_integers(parse_integer(fields.get(field, b"0"), "ERR hash value is not an integer"), increment)
    return with_collection(state, fields | {field: b"%d" % total}), total


def hincrbyfloat(state: State, arguments: Arguments, now_ms: int) -> Result:
    field, increment = arguments[2], parse_float(arguments[3])
    if increment is None:
        raise CommandError("ERR value is NaN or Infinity")
    fields = _hash_in(state)
    total = add_floats(parse_float(fields.get(field, b"0"), "ERR hash value is not a float"), increment)
    return with_collection(state, fields | {field: total}), total


def hget(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, _hash_in(state).get(arguments[2])


def hmget(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, list(map(_hash_in(state).get, arguments[2:]))


def hgetall(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, {**_hash_in(state)}


def hexists(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, int(arguments[2] in _hash_in(state))


def hlen(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, len(_hash_in(state))


def hkeys(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, list(_hash_in(state))


def hvals(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, list(_hash_in(state).values())


def hscan(state: State, arguments: Arguments, now_ms: int) -> Result:
    """Return all matching fields in one call, regardless of the cursor and COUNT."""
    parse_cursor(arguments[2])
    fields = _hash_in(state)
    pattern = parse_scan_options(arguments[3:]).pattern if fields else b"*"
    return state, [b"0", [part for pair in fields.items() if matches(pattern, pair[0]) for part in pair]]
