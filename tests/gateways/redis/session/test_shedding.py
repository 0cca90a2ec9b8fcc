"""Load shedding in the gateway's event loop."""

import asyncio
import math

import pytest
from support.redis_gateway import code_of, request
from support.redis_peers import Peer, in_event_loop, unbound_server

from zdynamo.client.engine.flow.control import CALLS_MAX
from zdynamo.common.system.monotonic import now_ms
from zdynamo.gateways.redis.replies import OK
from zdynamo.gateways.redis.session.scheduler import WINDOW
from zdynamo.gateways.shared.shedding import RETRY_TICKS, RUNNING_MIN, STORM_CALLERS, Caller


@in_event_loop
async def test_a_long_turn_refuses_data_commands_in_order_and_keeps_blocks_whole(cluster):
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        began_ms = now_ms() - server.gateway.settings.timeout_ms
        peer.send("INCR shed")
        server.gateway.shedder.on_refusal(began_ms)
        server.gateway.shedder.should_shed(1_000, began_ms)

        peer.send("INCR shed", "MULTI", "INCR shed", "EXEC")
        first, refused, _, _, block = await peer.replies()

        assert (first, block) == (1, [2])
        assert "TRYAGAIN" in str(refused)


@in_event_loop
async def test_a_full_client_finishes_a_read_modify_write_but_refuses_new_commands_and_starts_shedding(cluster):
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.send("SET shed-warm 1 EX 100")
        await peer.replies()
        peer.send("HSET shed-hash field 1")
        await asyncio.sleep(0)  # The read starts.
        server.gateway.client._driver()._core._flow._free_calls -= CALLS_MAX

        peer.send("HSET shed-other field 1")
        started, refused = await peer.replies()

        assert started == 1
        assert "TRYAGAIN" in str(refused)
        assert server.gateway.shedder.is_active


def pipelining(server, prefix, count=RUNNING_MIN):
    peer = Peer(server)
    peer.send(*[f"SET {prefix} 1"] * count)
    return peer


def pass_time(server):
    for _ in range(RETRY_TICKS):
        server.gateway.shedder.on_tick(now_ms())


@pytest.mark.parametrize("is_reset", [False, True])
@in_event_loop
async def test_a_retry_storm_sheds_new_pipelines_whole_but_no_single_command(cluster, is_reset):
    async with unbound_server(cluster) as server:
        older = Peer(server)
        for _ in range(STORM_CALLERS + 1):
            pass_time(server)
            impatient = pipelining(server, "impatient")
            pass_time(server)
            if is_reset:
                impatient.connection.connection_lost(ConnectionResetError())
            else:
                impatient.connection.eof_received()

        admitted = pipelining(server, "admitted", count=1)
        refused, single = Peer(server), Peer(server)
        refused.send(*[request("SET", "refused", 1)] * 30, "EVAL return 0", "MULTI", "INCR refused", "EXEC", "ECHO x")
        admitted.send(*[request("SET", "admitted", 1)] * 30)
        older.send(*[request("SET", "older", 1)] * 30)
        single.send("GET refused")
        *commands, _, _, block, echo = await refused.replies()

        assert [code_of(reply) for reply in (*commands, block)] == ["TRYAGAIN"] * 32
        assert echo == b"x"
        assert await admitted.replies() == [OK] * 31
        assert await older.replies() == [OK] * 30
        assert await single.replies() == [None]
        assert (server.gateway.metrics.abandoned, server.gateway.metrics.shed) == (STORM_CALLERS + 1, 32)


def fill_to_limit(shedder):
    shedder.is_ticking = True  # It therefore sets no timer.
    shedder.running_max = RUNNING_MIN
    Caller(shedder).on_started(RUNNING_MIN)


@pytest.mark.parametrize(
    ("split_at", "ticks", "limit", "is_refused"),
    [
        pytest.param(0, 1, 2 * RUNNING_MIN, True, id="between commands"),
        pytest.param(5, RETRY_TICKS, math.inf, True, id="within a command"),
        pytest.param(0, RETRY_TICKS, RUNNING_MIN, False, id="a later request"),
        pytest.param(0, 0, math.inf, False, id="a request after the storm"),
    ],
)
@in_event_loop
async def test_a_refusal_covers_the_next_read_of_the_same_pipeline(cluster, split_at, ticks, limit, is_refused):
    async with unbound_server(cluster) as server:
        peer, shedder, command = Peer(server), server.gateway.shedder, request("SET", "tail", 1)
        fill_to_limit(shedder)

        peer.send(command * RUNNING_MIN + command[:split_at])
        shedder.ticks += ticks
        shedder.running_max = limit
        peer.send(command[split_at:])
        head, *_, tail = await peer.replies()

        assert code_of(head) == "TRYAGAIN"
        assert tail == (head if is_refused else OK)


@in_event_loop
async def test_a_value_with_many_lines_is_not_shed_as_a_pipeline(cluster):
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        fill_to_limit(server.gateway.shedder)

        peer.send(request("SET", "lines", "* line\r\n" * 1_000))

        assert await peer.replies() == [OK]


@in_event_loop
async def test_clients_that_send_long_pipelines_and_close_have_them_executed(cluster):
    async with unbound_server(cluster) as server:
        peers = [Peer(server) for _ in range(3)]

        for peer in peers:
            peer.send(*[request("INCR", "unawaited")] * (WINDOW + 1))
            peer.connection.eof_received()
            pass_time(server)
        totals = [total for peer in peers for total in await peer.replies()]

        assert set(totals) == set(range(1, 3 * (WINDOW + 1) + 1))
        assert server.gateway.shedder.running == server.gateway.shedder.busy_callers == 0


@in_event_loop
async def test_a_pipeline_of_inline_commands_is_shed(cluster):
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        fill_to_limit(server.gateway.shedder)

        peer.send(b"SET inline 1\r\n" * RUNNING_MIN)

        assert {code_of(reply) for reply in await peer.replies()} == {"TRYAGAIN"}
