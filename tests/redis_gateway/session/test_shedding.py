"""Load shedding in the gateway's event loop."""

import asyncio

from support.redis_peers import Peer, in_event_loop, unbound_server

from zdynamo.client.engine.flow.control import CALLS_MAX
from zdynamo.gateway.shedding import DOUBLING_MS, SHEDDING_MS, Shedder
from zdynamo.system.monotonic import now_ms


@in_event_loop
async def test_turns_are_short_after_a_refusal_and_then_grow_until_shedding_ends():
    shedder = Shedder()
    shedder.on_refusal(0)
    started = []

    for at_ms in (0, DOUBLING_MS, SHEDDING_MS):
        started.append(sum(not shedder.should_shed(1_000, at_ms + elapsed_ms) for elapsed_ms in range(500)))
        await asyncio.sleep(0)

    assert started == [11, 21, 500]
    assert not shedder.is_active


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
