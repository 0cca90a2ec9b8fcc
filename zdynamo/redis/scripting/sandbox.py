"""Runs one script as a function of one key's state, in a new Lua runtime. Only the Lua process imports this module.

The sandbox contains mistakes. It is not a security boundary, which is why scripts need write rights.
"""

from functools import cache
from importlib.resources import files
from typing import Any, NoReturn

from lupa.lua51 import LuaMemoryError, LuaRuntime

from zdynamo.redis.commands import COMMANDS, State, apply, plan
from zdynamo.redis.commands.entry import Result
from zdynamo.redis.replies import CommandError, Error, Reply, check_arity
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
    except LuaMemoryError:
        return state, CommandError(OUT_OF_MEMORY).reply
    finally:
        del execution.lua  # The runtime refers to the execution, so its memory would wait for the cycle collector.
    return state if execution.used_unsupported and isinstance(reply, Error) else execution.state, reply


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
    """The Python side of `sandbox.lua`.

    Python allocates Lua values only while the memory limit is lifted. Otherwise a failed allocation would abort the
    process, or unwind the stack through Python's frames.
    """

    def __init__(self, call: Call, state: State, now_ms: int) -> None:
        self.lua = _new_runtime()
        self.state = state
        self.used_unsupported = False
        self._call = call
        self._now_ms = now_ms
        self._fatal: CommandError | None = None  # Ends the script even if the script catches the Lua error.

    def run(self) -> Reply:
        """Return the script's reply. Raises: CommandError or LuaMemoryError if its writes must be discarded."""
        lua, call = self.lua, self._call
        keys, values = lua.table_from(call.keys), lua.table_from(call.values)
        setup = _bytecode_of("sandbox.lua"), _bytecode_of("cjson.lua"), self._on_command, self._on_sha1hex
        run, rawget = lua.execute(*setup, MEMORY_BYTES_MAX)
        lua.set_max_memory(MEMORY_BYTES_MAX)
        outcome, value, line = run(call.script.body, keys, values, call.only_compiles)
        lua.set_max_memory(0)
        if self._fatal:
            raise self._fatal
        if outcome == b"out of memory":
            raise CommandError(OUT_OF_MEMORY)
        if outcome == b"invalid":
            return Error(b"ERR Error compiling script (new function): " + value)
        if outcome == b"failed":
            return Error(b"%b script: %b, on @user_script:%d." % (error_of(value).text, call.script.sha, line))
        return ReplyBuilder(rawget).reply_of(value)

    def _on_command(self, *arguments: bytes) -> Any:
        try:
            reply = self._execute(arguments)
        except CommandError as error:
            reply = error.reply
        return self._boxed(lua_form(reply))

    def _on_sha1hex(self, text: bytes) -> Any:
        return self._boxed(sha_of(text))

    def _boxed(self, value: object) -> Any:
        """Return a table that contains the value, or None to stop the script. Returning a table allocates nothing."""
        if self.lua.get_memory_used() > MEMORY_BYTES_MAX:
            self._fatal = CommandError(OUT_OF_MEMORY)
        if self._fatal:
            return None
        self.lua.set_max_memory(0)
        box = self.lua.table_from([value], recursive=True)
        self.lua.set_max_memory(MEMORY_BYTES_MAX)
        return box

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
            return [b"%d" % (self._now_ms // 1000), b"%d" % (self._now_ms % 1000 * 1000)]
        if name in _KEYSPACE_COMMANDS:
            self._abort(
                f"ERR the script wrote nothing, because {name.upper().decode()} uses all keys: send it separately"
            )
        self.used_unsupported = True
        if name in _CONNECTION_COMMANDS:
            raise CommandError("ERR This Redis command is not allowed from script")
        raise CommandError("ERR Unknown Redis command called from script")

    def _abort(self, text: str) -> NoReturn:
        self._fatal = CommandError(text)
        raise self._fatal
