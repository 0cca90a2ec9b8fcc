"""Scripts in a real Lua process. Those that share a batch do not affect each other, even if one ends the process."""

import asyncio

import pytest
from support.lua import AT_LIMIT, ENDLESS, INCREMENT, SLOW_C_FUNCTION, in_uvloop, lua_process, run_on_key
from support.redis_gateway import redis_cluster, redis_gateway
from support.redis_transcripts import notation_of

from zdynamo.gateways.redis.commands import Entry
from zdynamo.gateways.redis.database.buckets import META_BUCKET
from zdynamo.gateways.redis.scripting.process import REQUESTS_MAX
from zdynamo.gateways.redis.scripting.source import SOURCE_BYTES_MAX, sha_of


@pytest.mark.starts_process
@in_uvloop
async def test_a_script_at_the_time_limit_writes_nothing_and_all_other_scripts_run_once():
    async with lua_process() as process:
        batch = run_on_key(process, None, [INCREMENT, ENDLESS, INCREMENT, SLOW_C_FUNCTION, INCREMENT], 0)
        others = [run_on_key(process, Entry(number), [INCREMENT], 0) for number in range(2 * REQUESTS_MAX)]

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


@pytest.mark.slow
@pytest.mark.starts_process
def test_script_commands_check_their_arguments_and_share_only_loaded_scripts():
    source = "return {KEYS, ARGV}"
    loaded = sha_of(source.encode()).decode()
    evaluated = sha_of(b"return 1").decode()
    on_first = [
        (("SCRIPT", "LOAD", source), f"'{loaded}'"),
        (("EVALSHA", loaded.upper(), 0, "a"), "[[], ['a']]"),
        (("EVAL", source, 2, "k", "k", "a"), "[['k', 'k'], ['a']]"),
        (("EVAL", "return 1", 1, "k"), "1"),
        (("EVAL", source, 2, "k"), "-ERR Number of keys can't be greater"),
        (("EVAL", source, -1), "-ERR Number of keys can't be negative"),
        (("EVAL", source, 1, ""), "[[''], []]"),
        (("EVAL", "return 2".ljust(SOURCE_BYTES_MAX), 0), "2"),
        (("EVAL", "return 2".ljust(SOURCE_BYTES_MAX + 1), 0), "-ERR the script has 65537 bytes"),
        (("SCRIPT", "LOAD", "x y"), "-ERR Error compiling script"),
        (("SCRIPT", "EXISTS", evaluated, sha_of(b"x y")), "[1, 0]"),
    ]
    on_second = [
        (("SCRIPT", "EXISTS", loaded.upper(), evaluated), "[1, 0]"),
        (("EVALSHA", evaluated, 1, "k"), "-NOSCRIPT"),
        (("SCRIPT", "FLUSH", "LATER"), "-ERR SCRIPT FLUSH only"),
        (("SCRIPT", "FLUSH", "ASYNC"), "+OK"),
        (("EVALSHA", loaded, 0), "-NOSCRIPT"),
    ]

    def check(session):
        with redis_gateway(cluster) as gateway, gateway.connect() as client:
            for command, beginning in session:
                assert notation_of(client.call(*command)).startswith(beginning), command[:3]

    with redis_cluster(partitions=2) as cluster, cluster.client() as native:
        check(on_first)
        assert native.get(loaded, bucket=META_BUCKET).expires_ms > 0
        check(on_second)
