"""Splits a request into operations, and applies operations to the states of their keys."""

from collections.abc import Callable, Sequence
from operator import itemgetter

from msgspec import Struct

from zdynamo.gateways.redis.commands.drafts import Draft
from zdynamo.gateways.redis.commands.entry import DELETED, Arguments, Result, State, States, check_size, freeze, thaw
from zdynamo.gateways.redis.commands.table import (
    COMMANDS,
    JOINT_COMMANDS,
    LIGHT_COMMANDS,
    SIMPLE_COMMANDS,
    Command,
    JointCommand,
)
from zdynamo.gateways.redis.replies import CommandError, Error, Refusal, Reply, check_arity

EMPTY_KEY = "ERR the key is empty: use a key of at least one byte"
LIGHT_ARGUMENTS_MAX = 16  # With more arguments, a command is not light.

_only_reply = itemgetter(0)
_RUNS = {name: command.run for name, command in SIMPLE_COMMANDS.items()}


class Operation(Struct, frozen=True):
    """One command on one key."""

    key: bytes
    arguments: Arguments  # A complete request for this key alone.
    writes: bool  # The command may write.

    @property
    def is_light(self) -> bool:
        return len(self.arguments) <= LIGHT_ARGUMENTS_MAX and self.arguments[0].lower() in LIGHT_COMMANDS


class JointOperation(Operation, frozen=True):
    """One command that uses its keys together. `key` is the first of them."""

    keys: Arguments


def keys_of(operations: Sequence[Operation]) -> dict[bytes, None]:
    """Return the distinct keys, in the order of their first use."""
    return {key: None for each in operations for key in (each.keys if isinstance(each, JointOperation) else [each.key])}


class Plan(Struct, frozen=True):
    """The operations of a request, and the function that combines their replies."""

    operations: Sequence[Operation]  # Operations on the same key must be applied in this order.
    combine: Callable[[Sequence[Reply]], Reply] = _only_reply


def constant_plan(reply: Reply) -> Plan:
    """Return a plan without operations, for a request whose reply is already known."""
    return Plan((), lambda replies: reply)


def plan(arguments: Arguments) -> Plan:
    """Split a request by key, unless it is a joint command. Its name, in lower case, must be in `COMMANDS`.

    Raises:
        CommandError: The arity is wrong, a key is empty, or a value of MSET is too large.
    """
    command = COMMANDS[arguments[0].lower()]
    check_arity(command.name, command.arity, len(arguments))
    if isinstance(command, JointCommand):
        if b"" in (keys := command.keys(arguments)):
            raise Refusal(EMPTY_KEY)
        return Plan((JointOperation(keys[0], arguments, command.writes, keys),))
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


class Workspace:
    """Applies a sequence of operations to one key. It copies a collection once, and never modifies the initial state.

    An entry that has expired by `now_ms` counts as absent, and a deletion results in `DELETED`.
    """

    __slots__ = ("_copied_bytes", "_current", "_has_written", "_initial", "_lookups", "_now_ms")

    def __init__(self, state: State, now_ms: int) -> None:
        self._initial = state
        self._current = _unless_expired(state, now_ms)
        self._now_ms = now_ms
        self._has_written = False
        self._lookups = 0  # The operations that may have replied with one element.
        self._copied_bytes = 0

    @property
    def work_bytes(self) -> int:
        """An estimate of the bytes that the operations have searched, listed or copied."""
        if self._current is None or not isinstance(draft := self._current.value, Draft):
            return self._copied_bytes
        return self._copied_bytes + (self._lookups + draft.visited) * draft.size_bytes // len(draft)

    def apply(self, operation: Operation) -> Reply:
        """Return the reply. A command that fails writes nothing and returns an `Error`."""
        name = operation.arguments[0].lower()
        before = self._current = thaw(self._current)
        self._lookups += name not in LIGHT_COMMANDS
        if name == b"append" and before and isinstance(before.value, bytes):  # No other command copies a string.
            self._copied_bytes += len(before.value)
        try:
            after, reply = _RUNS[name](before, operation.arguments, self._now_ms)
            if after is not before:
                _check_change(before, after)
                self.write(after)
        except CommandError as error:
            return error.reply
        return reply

    def result(self) -> State:
        """Return the final state, which is the initial object if and only if no operation has written."""
        if not self._has_written:
            return self._initial
        return DELETED if self._current is None else freeze(self._current)

    def read(self) -> State:
        """Return the current state, in which a collection is a draft."""
        self._current = thaw(self._current)
        return self._current

    def write(self, state: State) -> None:
        self._current = _unless_expired(state, self._now_ms)
        self._has_written = True


class Workspaces(dict[bytes, Workspace]):
    """The workspaces of several keys, by key."""

    def __init__(self, states: States, now_ms: int) -> None:
        super().__init__({key: Workspace(state, now_ms) for key, state in states.items()})

    def apply(self, operation: Operation) -> Reply:
        """Do the same as `Workspace.apply`, for any data command."""
        if not isinstance(operation, JointOperation):
            return self[operation.key].apply(operation)
        before = {key: self[key].read() for key in operation.keys}
        after = before.copy()
        try:
            reply = JOINT_COMMANDS[operation.arguments[0].lower()].run(after, operation.arguments)
            written = [key for key in after if after[key] is not before[key]]
            for key in written:
                _check_change(before[key], after[key])
        except CommandError as error:
            return error.reply
        for key in written:
            self[key].write(after[key])
        return reply

    def result(self) -> States:
        return {key: workspace.result() for key, workspace in self.items()}


def _check_change(before: State, after: State) -> None:
    """Raise Refusal if a command has produced a value that is too large. A draft has checked its own size."""
    if after and not isinstance(after.value, Draft) and not (before and before.value is after.value):
        check_size(after.value)


def apply(operation: Operation, state: State, now_ms: int) -> Result:
    """Apply one operation in a new `Workspace`. Return the final state and the reply."""
    workspace = Workspace(state, now_ms)
    reply = workspace.apply(operation)
    return workspace.result(), reply


def _unless_expired(state: State, now_ms: int) -> State:
    return None if state is not None and 0 < state.expires_ms <= now_ms else state
