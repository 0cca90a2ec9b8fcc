"""The order and concurrency of one connection's commands, and the errors of commands with several keys."""

import asyncio
import random

import pytest
from structlog.testing import capture_logs
from support.redis_gateway import TIMEOUT_MS, as_received, code_of, redis_cluster, replies_in, request
from support.redis_peers import Peer, in_event_loop, unbound_server

from zdynamo.gateways.redis.replies import OK, QUEUED
from zdynamo.gateways.redis.resp import REPLY_BYTES_MAX
from zdynamo.gateways.redis.session.keyless import PONG
from zdynamo.gateways.redis.session.pipeline import (
    INTERNAL_ERROR,
    SKIPPED,
    STALE,
    TOO_LARGE,
    TURN_REQUESTS_MAX,
)
from zdynamo.gateways.redis.session.scheduler import EXTRA_JOBS_MAX, WINDOW
from zdynamo.gateways.shared.stall_guard import StallDetector
from zdynamo.testkit.cluster import InProcessCluster

MIB = 2**20


@in_event_loop
async def test_commands_on_one_key_run_together_up_to_the_window(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(*["INCR order"] * (WINDOW + 50))

        assert peer.pipeline.caller.running == WINDOW
        assert await peer.replies() == list(range(1, WINDOW + 51))


@pytest.mark.parametrize(
    ("between", "running"),
    [(["PING"], 1), (["DBSIZE"], 1), (["WATCH c"], 1), (["NOTHING"], 2), (["MULTI", "GET a", "EXEC"], 3)],
)
@in_event_loop
async def test_only_keyless_commands_and_watch_are_barriers(
    cluster: InProcessCluster, between: list[str], running: int
) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send("GET a", *between, "GET a")

        assert (peer.pipeline.caller.running, peer.received) == (running, b"")
        assert len(await peer.replies()) == len(between) + 2


@in_event_loop
async def test_a_listing_sees_exactly_the_earlier_writes(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send("SELECT 3", "SET a 1", "FLUSHDB", "SET b 1", "KEYS *", "SET c 1")

        assert await peer.replies() == [OK, OK, OK, OK, [b"b"], OK]


@in_event_loop
async def test_a_long_pipeline_gives_other_connections_a_turn(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(*["PING"] * (TURN_REQUESTS_MAX + 1))

        assert len(replies_in(peer.received)) == TURN_REQUESTS_MAX
        assert len(await peer.replies()) == TURN_REQUESTS_MAX + 1


@in_event_loop
async def test_commands_are_counted_by_name_and_outcome(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send("GET a", "get b", "GET", "CLIENT ID", "NOTHING")
        await peer.replies()

    counts = {name: count for name, count in server.gateway.metrics.commands().items() if count}
    assert counts == {("get", "ok"): 2, ("get", "error"): 1, ("client|id", "ok"): 1, ("unsupported", "error"): 1}


@pytest.mark.slow
@in_event_loop
async def test_writes_that_may_have_waited_through_a_pause_are_refused(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        now_ms = 0
        server.gateway.stalls = StallDetector(lambda: now_ms)
        watcher = asyncio.create_task(server.gateway.stalls.watch(server.gateway.log))
        waiting, late = Peer(server), Peer(server)
        await asyncio.sleep(0)
        waiting.send("GET stale", "PING", "SET stale 1")

        now_ms += TIMEOUT_MS
        stale, skipped = as_received(STALE), as_received(SKIPPED)
        late.send("GET stale", "SET stale 1", "MULTI", "SET stale 1", "EXEC", "FLUSHDB", "EVAL 'return 1' 1 stale")
        assert await waiting.replies() == [None, PONG, stale]
        assert await late.replies() == [None, stale, OK, QUEUED, stale, skipped, skipped]

        for _ in range(4):
            now_ms += 500
            server.gateway.stalls.waited_ms()
        late.send("INCR stale", "DEL stale")
        assert await late.replies() == [1, 1]
        watcher.cancel()


@pytest.mark.slow
@in_event_loop
async def test_an_outage_gives_one_error_per_command_and_never_nil() -> None:
    with redis_cluster() as cluster:
        async with unbound_server(cluster, timeout_ms=50) as server:
            cluster.stop("a")
            peer = Peer(server)

            peer.send("GET a", "MGET a b", "EXISTS a b", "WATCH a", "PING")
            *errors, pong = await peer.replies()
            assert ([*map(code_of, errors)], pong) == (["TRYAGAIN"] * 4, PONG)

            peer.send("UNWATCH", "MULTI", "GET a", "GET b", "EXEC")
            assert code_of((await peer.replies())[-1]) == "TRYAGAIN"
            assert not peer.is_closed


@in_event_loop
async def test_one_oversized_key_prevents_the_writes_to_the_other_keys(cluster: InProcessCluster) -> None:
    long = "k" * 4097
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(f"MSET short 1 {long} 1", "MULTI", "SET short 1", f"SET {long} 1", "EXEC", "GET short")

        mset, *_, block, value = await peer.replies()
        assert mset.text == block.text == b"ERR in operation 1, the key has 4097 bytes: use 1 to 4096"
        assert value is None


@pytest.mark.slow
@in_event_loop
async def test_an_oversized_reply_becomes_an_error_that_reveals_a_write(cluster: InProcessCluster) -> None:
    mget = "MGET" + " large" * (REPLY_BYTES_MAX // MIB)
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(request("SET", "large", bytes(MIB)), mget, f"{mget} other", "MULTI", "INCR wrote", mget, "EXEC")

        *replies, block = await peer.replies()
        assert replies == [OK, *[as_received(TOO_LARGE)] * 2, OK, QUEUED, QUEUED]
        assert code_of(block) == "UNKNOWN"


@in_event_loop
async def test_a_bug_fails_one_command_and_is_logged(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.pipeline.session.number = 99  # SELECT never allows this.

        with capture_logs() as logs:
            peer.send("GET a", "WATCH a", "PING")
            assert await peer.replies() == [as_received(INTERNAL_ERROR)] * 2 + [PONG]

        assert [each["error"] for each in logs if "traceback" in each] == ["IndexError"] * 2


@pytest.mark.slow
@in_event_loop
async def test_random_commands_each_get_one_reply_and_release_their_memory(cluster: InProcessCluster) -> None:
    chance = random.Random(1)
    names = """MULTI EXEC EXEC DISCARD WATCH UNWATCH GET SET MGET MSET DEL RENAME INCR HELLO AUTH SELECT CLIENT CONFIG
        INFO NO"""
    words = ["a", "b", "''", "1", "3", "GET", "ID", "SETNAME", "AUTH", "*"]
    lines = [
        " ".join([name, *chance.choices(words, k=chance.randrange(4))])
        for name in chance.choices(names.split(), k=1500)
    ]
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        with capture_logs() as logs:
            peer.send(*lines, "DISCARD")
            replies = await peer.replies()

        assert [each for each in logs if each["event"] == "redis.internal_error"] == []
        assert len(replies) == len(lines) + 1
        assert server.gateway.buffers.used_bytes == 0


@pytest.mark.parametrize(("command", "extra"), [("SCARD k", 10), ("SMEMBERS k", 0)])
@in_event_loop
async def test_only_light_commands_in_a_streak_exceed_the_window(cluster, command, extra):
    async with unbound_server(cluster) as server:
        others = server.gateway.extra_jobs = EXTRA_JOBS_MAX - 10
        peer = Peer(server)
        peer.send(*["SCARD k"] * 20)
        assert server.gateway.extra_jobs == others
        await peer.replies()

        peer.send(*[command] * (WINDOW + 20))

        assert peer.pipeline.caller.running == WINDOW + extra
        assert len(await peer.replies()) == WINDOW + 20
        assert server.gateway.extra_jobs == others
