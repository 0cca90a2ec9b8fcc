"""Splits a request into operations on single keys, and applies an operation to the state of its key."""

from collections.abc import Callable, Sequence
from operator import itemgetter

from msgspec import Struct

from zdynamo.redis.commands import moves
from zdynamo.redis.commands.entry import DELETED, Arguments, Result, State, check_size
from zdynamo.redis.commands.table import COMMANDS, Command
from zdynamo.redis.replies import CommandError, Error, Refusal, Reply, check_arity

EMPTY_KEY = "ERR the key is empty: use a key of at least one byte"

_only_reply = itemgetter(0)
_RUNS = {name: command.run for name, command in COMMANDS.items()} | moves.STEPS


class Operation(Struct, frozen=True):
    """One command on one key."""

    key: bytes
    arguments: Arguments  # A complete request for this key alone.
    writes: bool  # The command may write.


class Plan(Struct, frozen=True):
    """The operations of a request, of which there is at least one, and the function that combines their replies."""

    operations: Sequence[Operation]  # Operations on the same key must be applied in this order.
    combine: Callable[[Sequence[Reply]], Reply] = _only_reply


def plan(arguments: Arguments) -> Plan:
    """Split a request by key. Its name, in lower case, must be in `COMMANDS`.

    Raises:
        CommandError: The arity is wrong, a key is empty, or a value of MSET is too large.
    """
    command = COMMANDS[arguments[0].lower()]
    check_arity(command.name, command.arity, len(arguments))
    step, combine = command.key_step, command.combine
    # An MSET without its last value stays whole and fails when it is applied, because Redis queues it in a block.
    if combine is None or len(arguments) == 1 + step or (len(arguments) - 1) % step:
        return Plan((_operation(command, arguments),))
    parts = [(arguments[0], *arguments[start : start + step]) for start in range(1, len(arguments), step)]
    for part in parts:
        for value in part[2:]:  # Checked in advance, so that no other part is written.
            check_size(value)

    def combine_unless_failed(replies: Sequence[Reply]) -> Reply:
        return next((reply for reply in replies if isinstance(reply, Error)), None) or combine(replies)

    return Plan([_operation(command, part) for part in parts], combine_unless_failed)


def _operation(command: Command, arguments: Arguments) -> Operation:
    if not arguments[1]:
        raise Refusal(EMPTY_KEY)
    return Operation(arguments[1], arguments, command.writes)


def apply(operation: Operation, state: State, now_ms: int) -> Result:
    """Return the new state and the reply. The state is the same object if and only if the command wrote nothing.

    An entry that has expired by `now_ms` counts as absent, and a deletion results in `DELETED`. A command that fails
    writes nothing and returns an `Error`.
    """
    arguments = operation.arguments
    before = _unless_expired(state, now_ms)
    try:
        after, reply = _RUNS[arguments[0].lower()](before, arguments, now_ms)
        if after is before:
            return state, reply
        if after is not None and (before is None or after.value is not before.value):
            check_size(after.value, before)
    except CommandError as error:
        return state, error.reply
    return _unless_expired(after, now_ms) or DELETED, reply


def _unless_expired(state: State, now_ms: int) -> State:
    return None if state is not None and 0 < state.expires_ms <= now_ms else state
