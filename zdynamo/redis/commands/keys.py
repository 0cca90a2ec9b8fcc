"""The commands that apply to a key of any type, other than those for expiry."""

from zdynamo.redis.commands.entry import Arguments, Result, State, type_name
from zdynamo.redis.replies import Status


def delete(state: State, arguments: Arguments, now_ms: int) -> Result:
    return None, int(state is not None)


def exists(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, int(state is not None)


def type_(state: State, arguments: Arguments, now_ms: int) -> Result:
    return state, Status(type_name(state))
