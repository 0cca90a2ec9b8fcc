"""EVAL, EVALSHA and SCRIPT. A script is a function of its keys' states, so it can run again after a conflict."""

import asyncio
import random
from collections.abc import Sequence
from importlib.util import find_spec
from itertools import groupby

from msgspec.structs import replace

from zdynamo.client.io.loop import LoopClient
from zdynamo.config.options import RedisSettings
from zdynamo.gateways.redis.commands import Arguments, JointOperation, Operation, Plan, States
from zdynamo.gateways.redis.commands.integers import parse_integer
from zdynamo.gateways.redis.commands.operations import constant_plan
from zdynamo.gateways.redis.database.batches import apply_in_turns
from zdynamo.gateways.redis.database.buckets import META_BUCKET, bucket_of
from zdynamo.gateways.redis.database.clock import ClusterClock
from zdynamo.gateways.redis.database.context import MissingKeys
from zdynamo.gateways.redis.database.failures import check_write_right
from zdynamo.gateways.redis.refusals import Refusals
from zdynamo.gateways.redis.replies import OK, CommandError, Error, Refusal, Reply, Unavailable
from zdynamo.gateways.redis.scripting.messages import Call
from zdynamo.gateways.redis.scripting.process import LuaProcess
from zdynamo.gateways.redis.scripting.source import Script, parse_script, sha_of
from zdynamo.gateways.redis.scripting.store import ScriptStore
from zdynamo.gateways.shared.log import ProcessLog

SHA_LENGTH = 40
NO_LUA = (
    "ERR scripts need the package lupa: run the gateway on Python 3.11 to 3.14, "
    "or install zdynamo[lua], which may need a C compiler, and restart the gateway"
)
DISABLED = "ERR scripts are disabled on this gateway: set redis.scripts to true"
NO_SCRIPT = "NOSCRIPT No matching script. Please use EVAL."
TIMED_OUT = "TRYAGAIN the script timed out, and wrote nothing: other scripts are slow or too many"

_TIME_SCRIPT = parse_script(b"return redis.call('TIME')")


class ScriptOperation(JointOperation, frozen=True):
    """A script that has keys, which only `Scripts.run_batch` can apply. It may turn out to need further keys."""

    call: Call


class Scripts:
    """The script commands of one gateway process. Methods raise CommandError, and expect a request of a valid arity."""

    def __init__(
        self, client: LoopClient, settings: RedisSettings, log: ProcessLog, clock: ClusterClock, refusals: Refusals
    ) -> None:
        """Create the commands without starting a process."""
        self._has_lua = find_spec("lupa") is not None
        self._client = client
        self._settings = settings
        self._clock = clock
        self._store = ScriptStore(client, settings.timeout_ms)
        self._process = LuaProcess(log, refusals, timeout_ms=settings.timeout_ms)

    def plan_cached(self, token: bytes, number: int, arguments: Arguments) -> Plan | None:
        """Plan EVAL or EVALSHA without I/O. Return None if the script is not cached or has no key."""
        sha, keys = self._parse(token, number, arguments)
        script = self._store.cached(sha)
        return _plan_of(_call_of(script, keys, arguments), keys, arguments) if script and any(keys) else None

    async def plan(self, token: bytes, number: int, arguments: Arguments) -> Plan:
        """Plan EVAL or EVALSHA. A script that declares no key runs now. Unless it uses one, it needs no operation."""
        sha, keys = self._parse(token, number, arguments)
        if _is_evalsha(arguments):
            await self._store.fetch(token, [sha])
        script = self._store.cached(sha)
        if script is None:
            if _is_evalsha(arguments):
                raise CommandError(NO_SCRIPT)
            script = await self._compile(arguments[1])
        call = _call_of(script, keys, arguments)
        if any(keys):
            return _plan_of(call, keys, arguments)
        await self._clock.confirm()
        try:
            return constant_plan(await self._run_keyless(call))
        except MissingKeys as missing:
            return _plan_of(call, missing.keys[0][:1], arguments)  # The other keys are guesses.

    async def run_batch(
        self, states: States, operations: Sequence[Operation], now_ms: int
    ) -> tuple[States, list[Reply]]:
        """Apply scripts and commands in order. A returned state is the same object if its key was not written."""
        replies: list[Reply] = []
        for _, group in groupby(operations, lambda each: type(each) is ScriptOperation):
            adjacent = list(group)
            if scripts := [each for each in adjacent if isinstance(each, ScriptOperation)]:
                calls = [replace(each.call, further_keys=each.keys) for each in scripts]
                try:
                    states, new_replies = await self._run(states, calls, now_ms)
                except MissingKeys as missing:
                    raise MissingKeys([*(() for _ in replies), *missing.keys]) from None
            else:
                states, new_replies = await apply_in_turns(states, adjacent, now_ms)
            replies += new_replies
        return states, replies

    async def command(self, token: bytes, arguments: Arguments) -> Reply:
        """Run SCRIPT LOAD, SCRIPT EXISTS or SCRIPT FLUSH."""
        self._check_enabled()
        subcommand = arguments[1].lower()
        if subcommand == b"load":
            check_write_right(self._client, token, META_BUCKET)
            script = await self._compile(arguments[2])
            await self._store.save(token, arguments[2])
            return script.sha
        words = [word.lower() for word in arguments[2:]]
        if subcommand == b"exists":
            known = await self._store.fetch(token, words)
            return [int(sha in known) for sha in words]
        if words not in ([], [b"sync"], [b"async"]):
            raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        await self._store.flush(token)
        return OK

    async def close(self) -> None:
        await self._process.close()

    def _check_enabled(self) -> None:
        if not self._settings.scripts:
            raise Refusal(DISABLED)
        if not self._has_lua:
            raise Refusal(NO_LUA)

    def _parse(self, token: bytes, number: int, arguments: Arguments) -> tuple[bytes, Arguments]:
        """Check EVAL or EVALSHA, and return the SHA-1 of the script and its keys."""
        self._check_enabled()
        check_write_right(self._client, token, bucket_of(number))
        is_evalsha = _is_evalsha(arguments)
        if is_evalsha and len(arguments[1]) != SHA_LENGTH:
            raise CommandError(NO_SCRIPT)
        key_count = parse_integer(arguments[2])
        if key_count > len(arguments) - 3:
            raise CommandError("ERR Number of keys can't be greater than number of args")
        if key_count < 0:
            raise CommandError("ERR Number of keys can't be negative")
        keys = arguments[3 : 3 + key_count]
        return arguments[1].lower() if is_evalsha else sha_of(arguments[1]), keys

    async def _compile(self, source: bytes) -> Script:
        """Return the script with this source, after checking its syntax and caching it."""
        script = parse_script(source)
        if not self._store.cached(script.sha):
            if isinstance(reply := await self._run_keyless(Call(script, only_compiles=True)), Error):
                raise CommandError(reply.text)
            self._store.cache(script)
        return script

    async def _run_keyless(self, call: Call) -> Reply:
        try:
            async with asyncio.timeout(self._settings.timeout_ms / 1000):
                _, (reply,) = await self._run({}, [call], self._clock.now_ms())
        except TimeoutError:
            raise Unavailable(TIMED_OUT) from None
        return reply

    async def _run(self, states: States, calls: list[Call], now_ms: int) -> tuple[States, list[Reply]]:
        """Apply the calls, each with its own TIME."""
        times_us = self._clock.draw_us(len(calls))
        timed = [replace(call, time_us=time_us) for call, time_us in zip(calls, times_us, strict=True)]
        return await self._process.run(states, timed, now_ms)


def time_plan(key: bytes) -> Plan:
    """Plan TIME as a script, so that it runs in order with the scripts on a key."""
    return _plan_of(Call(_TIME_SCRIPT), (key,), (b"time",))


def _is_evalsha(arguments: Arguments) -> bool:
    return arguments[0].lower() == b"evalsha"


def _call_of(script: Script, keys: Arguments, arguments: Arguments) -> Call:
    return Call(script, keys, arguments[3 + len(keys) :], seed=random.getrandbits(63))


def _plan_of(call: Call, keys: Arguments, arguments: Arguments) -> Plan:
    keys = [key for key in keys if key]
    return Plan((ScriptOperation(keys[0], arguments, call.script.may_write, keys, call),))
