"""Runs one script as a function of one key's state, in a new Lua runtime. Only the Lua process imports this module.

The sandbox protects against faulty scripts. It is not a security boundary, which is why scripts need write rights.
"""

from functools import cache
from importlib.resources import files
from typing import Any, NoReturn

from lupa.lua51 import LuaMemoryError, LuaRuntime

from zdynamo.redis.commands import COMMANDS, State, apply, plan
from zdynamo.redis.commands.entry import Result
from zdynamo.redis.replies import CommandError, Error, Reply, check_arity, time_reply
from zdynamo.redis.scripting.conversion import ReplyBuilder, error_of, lua_form
from zdynamo.redis.scripting.messages import Call
from zdynamo.redis.scripting.source import sha_of

MEMORY_BYTES_MAX = 32 * 2**20  # Includes ARGV, and garbage that Lua has not yet collected.
OUT_OF_MEMORY = f"ERR the script wrote nothing, because it needs over {MEMORY_BYTES_MAX} bytes of memory: use less data"
UNDECLARED_KEY = "ERR the script wrote nothing, because it used a key that is not in KEYS: use only the declared key"
WRONG_ARITY = "ERR Wrong number of args calling Redis command from script"

_KEYSPACE_COMMANDS = {b"keys", b"scan", b"dbsize", b"randomkey", b"flushdb", b"flushall"}
_CONNECTION_COMMANDS = {
    b"auth", b"client", b"config", b"discard", b"echo", b"eval", b"evalsha", b"exec", b"hello", b"info", b"multi",
    b"ping", b"quit", b"script", b"select", b"unwatch", b"watch",
}  # fmt: skip


def run_script(call: Call, state: State, now_ms: int) -> Result:
    """Return the new state and the reply. The state is the same object if the script wrote nothing.

    As in Redis, the writes before an error remain. They are discarded if the script fails on a restriction that Redis
    lacks, because its author cannot have expected it to stop there.
    """
    execution = _Execution(call, state, now_ms)
    try:
        reply = execution.run()
    except CommandError as error:
        return state, error.reply
    except LuaMemoryError:  # The memory was too full even to lift the limit.
        return state, Error(OUT_OF_MEMORY.encode())
    finally:
        del execution.lua  # The runtime refers to the execution, so its memory would wait for the cycle collector.
    return execution.state, reply


def seed_random(seed: int) -> None:
    """Seed `math.random`, whose state belongs to the process."""
    _new_runtime().globals().math.randomseed(seed)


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

    def __init__(self, call: Call, state: State, now_ms: int) -> None:
        self.lua = _new_runtime()
        self.state = state
        self._call = call
        self._now_ms = now_ms
        self._used_unsupported = False
        self._fatal = ""  # An error that ends the script even if the script catches it.

    def run(self) -> Reply:
        """Return the script's reply. Raises: CommandError if its writes must be discarded."""
        lua, call = self.lua, self._call
        callbacks = self._on_command, sha_of, self._limit_memory
        run, rawget = lua.execute(_bytecode_of("sandbox.lua"), _bytecode_of("cjson.lua"), *callbacks, MEMORY_BYTES_MAX)
        keys, values = lua.table_from(call.keys), lua.table_from(call.values)
        outcome, value, line = run(call.script.body, keys, values, call.only_compiles)
        if self._fatal:
            raise CommandError(self._fatal)
        if outcome == b"out of memory":
            raise CommandError(OUT_OF_MEMORY)
        if outcome == b"invalid":
            return Error(b"ERR Error compiling script (new function): " + value)
        if outcome == b"returned":
            reply = ReplyBuilder(rawget).reply_of(value)
        else:
            reply = Error(b"%b script: %b, on @user_script:%d." % (error_of(value).text, call.script.sha, line))
        if isinstance(reply, Error) and (self._used_unsupported or outcome == b"unsupported"):
            raise CommandError(reply.text)
        return reply

    def _limit_memory(self, limit_bytes: int) -> None:
        self.lua.set_max_memory(limit_bytes)

    def _on_command(self, *arguments: bytes) -> object:
        """Return the reply as a Lua value, or None to stop the script."""
        try:
            value = lua_form(self._execute(arguments))
        except CommandError as error:
            value = lua_form(error.reply)
        if self._fatal:
            return None
        return self.lua.table_from(value, recursive=True) if isinstance(value, list | dict) else value

    def _execute(self, arguments: tuple[bytes, ...]) -> Reply:
        name = arguments[0].lower()
        command = COMMANDS.get(name)
        if command is None:
            return self._execute_keyless(name, len(arguments))
        try:
            check_arity(command.name, command.arity, len(arguments))
        except CommandError:
            raise CommandError(WRONG_ARITY) from None
        if command.writes and not self._call.script.may_write:
            raise CommandError("ERR Write commands are not allowed from read-only scripts.")
        if arguments[1] not in self._call.keys[:1]:
            self._abort(UNDECLARED_KEY)
        planned = plan(arguments)
        if any(operation.key != arguments[1] for operation in planned.operations):
            self._abort(UNDECLARED_KEY)
        replies = []
        for operation in planned.operations:
            self.state, reply = apply(operation, self.state, self._now_ms)
            replies.append(reply)
        return planned.combine(replies)

    def _execute_keyless(self, name: bytes, argument_count: int) -> Reply:
        if name == b"time":
            if argument_count != 1:
                raise CommandError(WRONG_ARITY)
            return time_reply(self._call.time_us)
        if name in _KEYSPACE_COMMANDS:
            self._abort(
                f"ERR the script wrote nothing, because {name.upper().decode()} uses all keys: send it separately"
            )
        self._used_unsupported = True
        if name in _CONNECTION_COMMANDS:
            raise CommandError("ERR This Redis command is not allowed from script")
        raise CommandError("ERR Unknown Redis command called from script")

    def _abort(self, text: str) -> NoReturn:
        self._fatal = text
        raise CommandError(text)
