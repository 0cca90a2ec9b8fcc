"""The single-key steps of RENAME, which `session/rename.py` combines. Clients cannot send them."""

from zdynamo.redis.commands.entry import Arguments, Result, State, check_size, decode_state, encode_state

TAKE, OVERWRITE, CREATE = b"(take)", b"(overwrite)", b"(create)"


def _take(state: State, arguments: Arguments, now_ms: int) -> Result:
    """Delete the key, and reply with its encoded state, or None if it is absent."""
    if state is None:
        return state, None
    check_size(state.value)  # Another kind of client can store a collection that the next step would refuse.
    return None, encode_state(state)


def _overwrite(state: State, arguments: Arguments, now_ms: int) -> Result:
    return decode_state(arguments[2]), 1


def _create(state: State, arguments: Arguments, now_ms: int) -> Result:
    return _overwrite(state, arguments, now_ms) if state is None else (state, 0)


STEPS = {TAKE: _take, OVERWRITE: _overwrite, CREATE: _create}
