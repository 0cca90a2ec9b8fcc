"""A batch of scripts continues after one of them has ended the Lua process."""

import asyncio

import pytest
from support.lua import AT_LIMIT, ENDLESS, INCREMENT, SLOW_C_FUNCTION, in_uvloop, lua_process

from zdynamo.redis.commands import Entry
from zdynamo.redis.scripting.process import REQUESTS_MAX


@pytest.mark.starts_process
@in_uvloop
async def test_a_script_at_the_time_limit_writes_nothing_and_all_other_scripts_run_once():
    async with lua_process() as process:
        batch = process.run(None, [INCREMENT, ENDLESS, INCREMENT, SLOW_C_FUNCTION, INCREMENT], 0)
        others = [process.run(Entry(number), [INCREMENT], 0) for number in range(2 * REQUESTS_MAX)]

        result, *results = await asyncio.gather(batch, *others)

    assert result == (Entry(3), [1, AT_LIMIT, 2, AT_LIMIT, 3])
    assert results == [(Entry(number + 1), [number + 1]) for number in range(2 * REQUESTS_MAX)]
