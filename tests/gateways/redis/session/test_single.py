"""The shortcuts for single commands, which must be indistinguishable from the general path."""

import asyncio
import random
import re

import pytest
from support.redis_gateway import TIMEOUT_MS, as_received, code_of, request
from support.redis_peers import Peer, in_event_loop, unbound_server, until
from support.redis_requests import Episode

from zdynamo.core.settings import NodeLimits
from zdynamo.gateways.redis.commands import Operation
from zdynamo.gateways.redis.database.hot_keys import HOT_MS, HOT_WRITES_MIN, SECOND_MS
from zdynamo.gateways.redis.replies import OK, Error
from zdynamo.gateways.redis.session.pipeline import SHUTTING_DOWN, STALE
from zdynamo.gateways.shared.stall_guard import StallDetector
from zdynamo.testkit.cluster import InProcessCluster

READS_CLOCK = re.compile(rb"p?ttl|p?expiretime", re.IGNORECASE)


def single_count(server) -> int:
    return list(server.gateway.database._context.queues.values()).count(None)


@pytest.mark.parametrize("seed", range(8))
@in_event_loop
async def test_single_and_queued_commands_give_the_same_replies_and_values(
    cluster: InProcessCluster, seed: int
) -> None:
    episode, singles = Episode(random.Random(seed), f"same{seed}"), 0
    async with unbound_server(cluster) as server:
        alone, queued = Peer(server), Peer(server)
        queued.send("SELECT 1")
        await queued.replies()

        async def read_all(bucket: str) -> list:
            values = [await server.gateway.client.get(key, bucket=bucket) for key in episode.keys]
            return [(value.siblings, value.expires_ms > 0) for value in values]

        for words in [episode.request() for _ in range(70)]:
            if words[0].lower() == b"zrandmember":  # Its reply is random.
                continue
            alone.send(request(*words))
            singles += single_count(server)
            queued.send(*(request("EXISTS", key) for key in episode.keys), request(*words))  # Makes each key busy.

            (reply,), (*_, expected) = await alone.replies(), await queued.replies()
            assert reply == expected or (READS_CLOCK.fullmatch(words[0]) and min(reply, expected) > 0), words
            assert await read_all("redis0") == await read_all("redis1"), words

        assert singles >= 5 and not server.gateway.database._context.queues


@in_event_loop
async def test_commands_wait_for_the_single_command_on_their_key(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        first, second = Peer(server), Peer(server)

        first.send(request("SET", "waited", 1))
        assert single_count(server) == 1
        second.send(request("INCR", "waited"))
        first.send(request("GET", "waited"))

        assert [type(call.request).__name__ for call in server.gateway.client._driver()._inbox] == ["Mutate"]
        assert (await first.replies(), await second.replies()) == ([OK, b"2"], [2])
        assert server.gateway.buffers.used_bytes == 0
        assert server.gateway.metrics.commands()["set", "ok"] == 1


@in_event_loop
async def test_a_single_write_is_refused_after_a_pause(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer, now_ms = Peer(server), 0
        server.gateway.stalls = StallDetector(lambda: now_ms)
        watcher = asyncio.create_task(server.gateway.stalls.watch(server.gateway.log))
        await asyncio.sleep(0)

        now_ms += TIMEOUT_MS
        peer.send(request("SET", "paused", 1))

        assert await peer.replies() == [as_received(STALE)]
        watcher.cancel()


@pytest.mark.parametrize(("words", "code"), [(["GET", "k"], "TRYAGAIN"), (["SET", "k", 1], "UNKNOWN")])
@in_event_loop
async def test_an_interrupted_single_command_gets_one_reply(cluster: InProcessCluster, words: list, code: str) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.send(request(*words))

        peer.connection.interrupt()
        await until(lambda: not peer.pipeline.caller.running)

        assert list(map(code_of, await peer.replies())) == [code]


@in_event_loop
async def test_a_single_command_is_answered_before_its_connection_closes(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        ending, refused = Peer(server), Peer(server)
        ending.send(request("SET", "last", 1))
        refused.send(request("GET", "other"))

        ending.connection.eof_received()
        refused.connection.shut_down()
        refused.send(request("GET", "late"))
        await until(lambda: ending.is_closed and refused.is_closed)

        assert (await ending.replies(), await refused.replies()) == ([OK], [None, as_received(SHUTTING_DOWN)])


def is_taken(server, *words: bytes) -> bool:
    operation = Operation(words[1], words, writes=True)
    return server.gateway.database.try_single(b"", 0, operation, lambda result: None)


@in_event_loop
async def test_a_command_is_not_single_while_its_key_is_busy(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        assert is_taken(server, b"set", b"busy", b"1")

        assert not is_taken(server, b"set", b"busy", b"2")
        assert is_taken(server, b"set", b"idle", b"2")


@in_event_loop
async def test_only_a_command_that_needs_no_time_is_single(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        assert not is_taken(server, b"set", b"time", b"1", b"exat", b"9000000000")
        assert is_taken(server, b"set", b"duration", b"1", b"ex", b"60")


@in_event_loop
async def test_a_write_without_a_native_form_is_not_single(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        assert not is_taken(server, b"lpush", b"list", b"1")


@in_event_loop
async def test_a_write_is_not_single_in_the_quiet_window_of_its_key(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        for _ in range(HOT_WRITES_MIN):
            server.gateway.database._context.hot_keys.record(hash(("redis0", b"hot")), HOT_MS, now_ms=0)
        server.gateway.clock.now_ms = lambda: SECOND_MS  # A window starts with the next second.

        assert not is_taken(server, b"set", b"hot", b"1")
        assert is_taken(server, b"set", b"cold", b"1")


@in_event_loop
async def test_lone_commands_that_depend_on_the_value_get_the_replies_of_redis(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        replies = []

        for command in ("SETNX lone a", "SETNX lone b", "GETSET lone c", "INCR lone"):
            peer.send(request(*command.split()))
            replies += await peer.replies()

        assert replies == [1, 0, b"a", Error(b"ERR value is not an integer or out of range")]


@in_event_loop
async def test_a_single_write_that_is_refused_gets_an_error(cluster: InProcessCluster) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(request("SET", bytes(NodeLimits().key_bytes_max + 1), 1))

        assert single_count(server) == 1
        assert list(map(code_of, await peer.replies())) == ["ERR"]
