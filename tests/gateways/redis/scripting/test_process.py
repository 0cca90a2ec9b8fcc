"""The life cycle of the Lua process, and its time limit."""

import asyncio
import os
import signal
import subprocess
import sys

import psutil
import pytest
from support.clusters import eventually
from support.lua import AT_LIMIT, ENDLESS, INCREMENT, call, in_uvloop, lua_process, run_on_key

from zdynamo.gateways.redis.commands import DELETED, Entry
from zdynamo.gateways.redis.replies import CommandError
from zdynamo.gateways.redis.scripting.__main__ import OVERDUE
from zdynamo.gateways.redis.scripting.process import LuaProcess

pytestmark = pytest.mark.slow


async def started(process: LuaProcess, other_than: int | None = None) -> int:
    while process.pid in (None, other_than):
        await asyncio.sleep(0.001)
    return process.pid


@in_uvloop
async def test_the_process_starts_on_demand_without_secrets_and_ends_on_close(monkeypatch):
    monkeypatch.setenv("ZDYNAMO_TOKEN", "secret")
    async with lua_process() as process:
        assert process.pid is None

        await run_on_key(process, None, [INCREMENT], 0)

        child = psutil.Process(process.pid)
        assert "secret" not in child.environ().values()
        assert child.num_fds() == 3
    assert not child.is_running()
    with pytest.raises(CommandError, match="TRYAGAIN"):
        await run_on_key(process, None, [INCREMENT], 0)


@in_uvloop
async def test_every_kind_of_entry_returns_unchanged_and_is_a_new_object_only_after_a_write():
    values = [b"\xff", 2**64 - 1, {b"b": b"1", b"a": b""}, (b"b", b"a"), frozenset([b"a", b"b"])]
    entries = [*(Entry(value, 5) for value in values), Entry(b"[1]", 5, "application/msgpack", b"\x91\x01")]
    read, touch = call("return redis.call('EXISTS', KEYS[1])"), call("return redis.call('PEXPIREAT', KEYS[1], 5)")

    async with lua_process() as process:
        for entry in entries:
            assert (await run_on_key(process, entry, [read], 0))[0] is entry
            touched, replies = await run_on_key(process, entry, [touch, read], 0)
            assert (touched, type(touched.value), replies) == (entry, type(entry.value), [1, 1])
            assert touched is not entry
        assert await run_on_key(process, entries[0], [call("redis.call('DEL', KEYS[1])"), read], 1) == (
            DELETED,
            [None, 0],
        )


@in_uvloop
async def test_a_killed_process_is_replaced_and_a_script_fails_only_after_two_exits():
    async with lua_process(cpu_limit_s=200) as process:
        await run_on_key(process, None, [INCREMENT], 0)
        os.kill(process.pid, signal.SIGKILL)
        assert await run_on_key(process, None, [INCREMENT], 0) == (Entry(1), [1])

        first = process.pid
        batch = asyncio.create_task(run_on_key(process, None, [ENDLESS, INCREMENT], 0))
        os.kill(first, signal.SIGKILL)
        os.kill(await started(process, other_than=first), signal.SIGKILL)
        state, (failure, number) = await batch

    assert (state, number) == (Entry(1), 1)
    assert failure.text.startswith(b"ERR the script wrote nothing, because the Lua process ended with SIGKILL")


@in_uvloop
async def test_the_process_is_replaced_while_large_requests_are_unsent():
    large = Entry(bytes(2**20))
    length = call("return redis.call('STRLEN', KEYS[1])")
    async with lua_process() as process:
        results = await asyncio.gather(
            *(run_on_key(process, large, [each], 0) for each in (length, ENDLESS, length, length))
        )

    assert [replies for _, replies in results] == [[2**20], [AT_LIMIT], [2**20], [2**20]]


@in_uvloop
async def test_the_response_to_a_cancelled_call_reaches_no_other_caller():
    async with lua_process() as process:
        cancelled = asyncio.create_task(run_on_key(process, Entry(10), [INCREMENT], 0))
        await started(process)
        cancelled.cancel()

        assert await run_on_key(process, None, [INCREMENT], 0) == (Entry(1), [1])


@in_uvloop
async def test_a_script_does_not_start_after_its_deadline():
    async with lua_process(timeout_ms=-1) as process:
        assert await run_on_key(process, None, [ENDLESS], 0) == (None, [OVERDUE])


@in_uvloop
async def test_a_process_that_cannot_start_fails_only_the_waiting_scripts(monkeypatch, tmp_path):
    async with lua_process() as process:
        with monkeypatch.context() as patch, pytest.raises(CommandError, match="TRYAGAIN the gateway cannot start"):
            patch.setattr(sys, "executable", str(tmp_path / "missing"))
            await run_on_key(process, None, [INCREMENT], 0)

        assert await run_on_key(process, None, [INCREMENT], 0) == (Entry(1), [1])


@in_uvloop
async def test_closing_fails_a_running_script():
    async with lua_process(cpu_limit_s=200) as process:
        running = asyncio.create_task(run_on_key(process, None, [ENDLESS], 0))
        await started(process)

    with pytest.raises(CommandError, match="TRYAGAIN"):
        await running


PARENT = """
import asyncio
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.gateways.redis.refusals import Refusals
from zdynamo.gateways.redis.scripting.messages import Call
from zdynamo.gateways.redis.scripting.process import LuaProcess
from zdynamo.gateways.redis.scripting.source import parse_script

async def main():
    process = LuaProcess(log := ProcessLog("redis"), Refusals(log, Metrics()), timeout_ms=200_000)
    await process.run({}, [Call(parse_script(b"return 1"))], 0)
    print(process.pid, flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""


def has_exited(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_the_process_exits_when_its_parent_is_killed():
    with subprocess.Popen([sys.executable, "-c", PARENT], stdout=subprocess.PIPE) as parent:
        try:
            child = psutil.Process(int(parent.stdout.readline()))
        finally:
            parent.kill()

    eventually(lambda: has_exited(child))


@in_uvloop
async def test_requests_beyond_the_limit_run_when_earlier_ones_finish(monkeypatch):
    monkeypatch.setattr("zdynamo.gateways.redis.scripting.process.REQUESTS_MAX", 1)

    async with lua_process() as process:
        results = await asyncio.gather(*(run_on_key(process, None, [INCREMENT], 0) for _ in range(3)))

    assert results == [(Entry(1), [1])] * 3
