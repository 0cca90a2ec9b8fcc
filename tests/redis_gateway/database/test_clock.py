"""Expiry times when the gateway's clock differs from the cluster's."""

import time
from typing import Any

import pytest
from msgspec.structs import replace
from support.redis_database import Caller, Relay
from support.redis_peers import in_event_loop

from zdynamo.client.io.loop import LoopClient
from zdynamo.protocol.client import Mutate, NodeDescription

DAY_MS = 86_400_000


@pytest.mark.parametrize("days_ahead", [-2, 0, 2, None], ids=["behind", "equal", "ahead", "unknown"])
@in_event_loop
async def test_even_the_first_ttl_starts_from_the_clusters_time(relay: Relay, days_ahead: int | None) -> None:
    def shift_time(request: Any) -> Any:
        response = relay.forward(request)
        if not isinstance(response, NodeDescription):
            return response
        return replace(response, wall_ms=0 if days_ahead is None else response.wall_ms + days_ahead * DAY_MS)

    relay.script = shift_time
    async with LoopClient(relay.address) as client:
        await Caller(client).call(f"SET k v PX {5 * DAY_MS}")

    put = next(request for request in relay.received if isinstance(request, Mutate))
    assert round((put.expires_ms - time.time() * 1000) / DAY_MS) == 5 + (days_ahead or 0)


@pytest.mark.parametrize("counter", ["clock.measuring", "linearizable.owners_down"])
@in_event_loop
async def test_the_time_of_a_node_that_is_starting_or_cut_off_is_ignored(relay: Relay, counter: str) -> None:
    def cut_off(request: Any) -> Any:
        response = relay.forward(request)
        if not isinstance(response, NodeDescription):
            return response
        return replace(response, wall_ms=response.wall_ms - 2 * DAY_MS, counters={counter: 256})

    relay.script = cut_off
    async with LoopClient(relay.address) as client:
        await client.topology()
        await Caller(client).call(f"SET k v PX {5 * DAY_MS}")

    put = next(request for request in relay.received if isinstance(request, Mutate))
    assert round((put.expires_ms - time.time() * 1000) / DAY_MS) == 5
