"""A Lua process with a short time limit, and scripts that reach it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import wraps

import uvloop

from zdynamo.gateways.redis.commands import State
from zdynamo.gateways.redis.refusals import Refusals
from zdynamo.gateways.redis.replies import Error
from zdynamo.gateways.redis.scripting.messages import Call
from zdynamo.gateways.redis.scripting.process import LuaProcess
from zdynamo.gateways.redis.scripting.source import parse_script
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.redis_metrics import Metrics

LOG = ProcessLog("redis")
CPU_LIMIT_S = 0.2  # Hundreds of times what the short scripts need. Waiting for a busy CPU does not count.
AT_LIMIT = Error(b"ERR the script wrote nothing, because it used over 0.2 s of CPU time: do less work per script")


def in_uvloop(test):
    """Run a test in the gateway's event loop, which aborts the process if a descriptor is closed twice."""
    return wraps(test)(lambda **fixtures: uvloop.run(test(**fixtures)))


def call(source: str) -> Call:
    return Call(parse_script(source.encode()), [b"key"])


INCREMENT = call("return redis.call('INCR', KEYS[1])")
ENDLESS = call("redis.call('SET', KEYS[1], 100) while true do pcall(function() while true do end end) end")
SLOW_C_FUNCTION = call("redis.call('SET', KEYS[1], 100) string.find(string.rep('a', 200), string.rep('a*', 30) .. 'b')")


async def run_on_key(process: LuaProcess, state: State, calls: list[Call], now_ms: int = 0) -> tuple[State, list]:
    """Run calls whose only key has this state. Return its new state and the replies."""
    states, replies = await process.run({b"key": state}, calls, now_ms)
    return states[b"key"], replies


@asynccontextmanager
async def lua_process(timeout_ms: int = 200_000, cpu_limit_s: float = CPU_LIMIT_S) -> AsyncIterator[LuaProcess]:
    process = LuaProcess(LOG, Refusals(LOG, Metrics()), timeout_ms=timeout_ms, cpu_limit_s=cpu_limit_s)
    try:
        yield process
    finally:
        await process.close()
