"""Scripts that share a batch do not affect each other, even if one of them ends the Lua process."""

import asyncio

import pytest
from support.lua import AT_LIMIT, ENDLESS, INCREMENT, SLOW_C_FUNCTION, in_uvloop, lua_process
from support.redis_gateway import redis_cluster, redis_gateway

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


@pytest.mark.starts_process
@pytest.mark.parametrize(("opening", "closing"), [((), ()), (("MULTI",), ("EXEC",))], ids=["pipeline", "block"])
def test_time_increases_from_one_script_or_command_to_the_next(opening, closing):
    script = "EVAL 'return redis.call([[TIME]])' 1 k"
    with redis_cluster() as cluster, redis_gateway(cluster) as gateway, gateway.connect() as client:
        replies = client.pipeline(*opening, "TIME", *[script] * 4, "TIME", script, "TIME", *closing)

    times = [tuple(map(int, each)) for each in (replies[-1] if closing else replies)]
    assert times == sorted(set(times))
