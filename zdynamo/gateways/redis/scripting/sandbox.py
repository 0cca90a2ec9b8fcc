"""Runs one script as a function of its keys' states, in a new Lua runtime. Only the Lua process imports this module.

The sandbox protects against faulty scripts. It is not a security boundary, which is why scripts need write rights.
"""

import random
from functools import cache
from importlib.resources import files
from typing import Any, NoReturn

from lupa.lua51 import LuaMemoryError, LuaRuntime

from zdynamo.gateways.redis.commands import COMMANDS, States, Workspace, Workspaces, keys_of, plan
from zdynamo.gateways.redis.replies import (
    PONG,
    CommandError,
    Error,
    Refusal,
    Reply,
    arity_error,
    check_arity,
    time_reply,
)
from zdynamo.gateways.redis.scripting.conversion import ReplyBuilder, error_of, lua_form
from zdynamo.gateways.redis.scripting.messages import Call, Restriction
from zdynamo.gateways.redis.scripting.source import sha_of

MEMORY_BYTES_MAX = 32 * 2**20  # Includes ARGV, and garbage that Lua has not yet collected.
OUT_OF_MEMORY = f"ERR the script wrote nothing, because it needs over {MEMORY_BYTES_MAX} bytes of memory: use less data"
GUESSED_COMMANDS_MAX = 1_000  # A run that has met a missing key stops after this many commands.
WRONG_ARITY = "ERR Wrong number of args calling Redis command from script"
NOT_ALLOWED = "ERR This Redis command is not allowed from script"
RESTRICTIONS_MAX = 8  # Distinct restrictions that one script reports. Further ones are dropped.
NAME_BYTES_MAX = 128  # An error quotes this much of an unknown command's name.

_KEYSPACE_COMMANDS = {b"keys", b"scan", b"dbsize", b"randomkey", b"flushdb", b"flushall"}
_FORBIDDEN_IN_REDIS = {
    b"auth", b"client", b"config", b"discard", b"eval", b"evalsha", b"exec", b"hello", b"multi", b"quit", b"script",
    b"unwatch", b"watch",
}  # fmt: skip
_FORBIDDEN_HERE = {b"info", b"select"}


def run_script(call: Call, states: States, now_ms: int) -> tuple[States, Reply, list[Restriction], list[bytes]]:
    """Return the new states of the call's keys, the reply, the restrictions that the script met, and the missing keys.

    A state is the same object if its key was not written. As in Redis, the writes before an error remain. They are
    discarded if the script fails on a restriction that Redis lacks, because its author cannot have expected that.

    A key is *missing* if the script uses it and `states` lacks it. The run continues as if the key were absent, so that
    it finds many missing keys. Its result is then only a guess, and the script must run again with their states.
    """
    random.seed(call.seed)
    execution = _Execution(call, states, now_ms)
    try:
        reply = execution.run()
        return execution.workspaces.result(), reply, execution.restrictions, execution.missing_keys
    except CommandError as error:
        failure = error.reply
    except LuaMemoryError:  # The memory was too full even to lift the limit.
        failure = Refusal(OUT_OF_MEMORY).reply
    finally:
        del execution.lua  # The runtime refers to the execution, so its memory would wait for the cycle collector.
    if failure.is_refusal:
        execution.note(Restriction(b"eval", failure.text))
    return states, Error(failure.text), execution.restrictions, execution.missing_keys


def _new_runtime() -> Any:
    return LuaRuntime(encoding=None, register_eval=False, register_builtins=False, attribute_filter=_deny, max_memory=0)


def _deny(owner: object, name: object, is_setting: bool) -> NoReturn:
    raise AttributeError("scripts cannot access Python attributes")


@cache
def _bytecode_of(name: str) -> bytes:
    """Compile a Lua file of this package. Loading bytecode is much faster than compiling for every script."""
    source = files(__package__).joinpath(name).read_bytes()
    bytecode: bytes = _new_runtime().execute("return string.dump(assert(loadstring(..., '=sandbox')))", source)
    return bytecode


class _Execution:
    """The Python side of `sandbox.lua`."""

    def __init__(self, call: Call, states: States, now_ms: int) -> None:
        self.lua = _new_runtime()
        self.workspaces = Workspaces(states, now_ms)
        self.restrictions: list[Restriction] = []
        self.missing_keys: list[bytes] = []
        self._guessed_commands = 0
        self._call = call
        self._now_ms = now_ms
        self._fatal = ""  # An error that ends the script even if the script catches it.

    def run(self) -> Reply:
        """Return the script's reply. Raises: CommandError if its writes must be discarded."""
        lua, call = self.lua, self._call
        callbacks = self._on_command, self._on_unsupported, sha_of, self._limit_memory
        random_state = random.randint(1, 2**30), random.randint(1, 2**30)
        arguments = _bytecode_of("cjson.lua"), *callbacks, MEMORY_BYTES_MAX, *random_state
        run, rawget = lua.execute(_bytecode_of("sandbox.lua"), *arguments)
        keys, values = lua.table_from(call.keys), lua.table_from(call.values)
        outcome, value, line = run(call.script.body, keys, values, call.only_compiles)
        if self._fatal:
            raise Refusal(self._fatal)
        if outcome == b"out of memory":
            raise Refusal(OUT_OF_MEMORY)
        if outcome == b"invalid":
            return Error(b"ERR Error compiling script (new function): " + value)
        if outcome == b"returned":
            reply = ReplyBuilder(rawget).reply_of(value)
        else:
            reply = Error(b"%b script: %b, on @user_script:%d." % (error_of(value).text, call.script.sha, line))
        if isinstance(reply, Error) and self.restrictions:
            raise CommandError(reply.text)
        return reply

    def _limit_memory(self, limit_bytes: int) -> None:
        self.lua.set_max_memory(limit_bytes)

    def _on_command(self, *arguments: bytes) -> object:
        """Return the reply as a Lua value, or None to stop the script."""
        try:
            reply = self._execute(arguments)
        except CommandError as error:
            reply = error.reply
        if self._fatal:
            return None
        if isinstance(reply, Error) and reply.is_refusal:
            self.note(Restriction(arguments[0].lower(), reply.text))
        value = lua_form(reply)
        return self.lua.table_from(value, recursive=True) if isinstance(value, list | dict) else value

    def _execute(self, arguments: tuple[bytes, ...]) -> Reply:
        name = arguments[0].lower()
        command = COMMANDS.get(name)
        if command is None:
            return self._execute_keyless(name, arguments[1:])
        try:
            check_arity(command.name, command.arity, len(arguments))
        except CommandError:
            raise CommandError(WRONG_ARITY) from None
        if command.writes and not self._call.script.may_write:
            raise CommandError("ERR Write commands are not allowed from read-only scripts.")
        planned = plan(arguments)
        for key in keys_of(planned.operations):
            if key not in self.workspaces:
                self.missing_keys.append(key)
                self.workspaces[key] = Workspace(None, self._now_ms)
        self._guessed_commands += bool(self.missing_keys)
        if self._guessed_commands > GUESSED_COMMANDS_MAX:  # The script may be waiting for a value of a missing key.
            self._abort("ERR the script must run again")
        return planned.combine([self.workspaces.apply(operation) for operation in planned.operations])

    def _execute_keyless(self, name: bytes, words: tuple[bytes, ...]) -> Reply:
        if (name == b"time" and words) or (name == b"echo" and len(words) != 1):
            raise CommandError(WRONG_ARITY)
        if name == b"time":
            return time_reply(self._call.time_us)
        if name in (b"echo", b"ping"):
            if len(words) > 1:
                raise arity_error("ping")
            return words[0] if words else PONG
        if name in _KEYSPACE_COMMANDS:
            self._abort(
                f"ERR the script wrote nothing, because {name.upper().decode()} uses all keys: send it separately"
            )
        if name in _FORBIDDEN_IN_REDIS:
            raise CommandError(NOT_ALLOWED)
        if name in _FORBIDDEN_HERE:
            raise Refusal(f"{NOT_ALLOWED}: {name.decode()}")
        self.note(Restriction(name[:NAME_BYTES_MAX]))
        raise CommandError(b"ERR Unknown Redis command called from script: " + name[:NAME_BYTES_MAX])

    def _abort(self, text: str) -> NoReturn:
        self._fatal = text
        raise CommandError(text)

    def _on_unsupported(self, error: bytes) -> bool:
        """Record the use of a missing Lua feature. Lua expects every callback to return a value."""
        self.note(Restriction(b"eval", error))
        return True

    def note(self, restriction: Restriction) -> None:
        if restriction not in self.restrictions and len(self.restrictions) < RESTRICTIONS_MAX:
            self.restrictions.append(restriction)
