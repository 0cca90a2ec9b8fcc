"""Expiry times and TIME when the gateway's clock differs from the cluster's."""

import time
from typing import Any

import pytest
from msgspec.structs import replace
from support.redis_database import TIMEOUT_MS, Caller, Relay
from support.redis_peers import in_event_loop
from support.split_cluster import split_cluster

from zdynamo.client.io.loop import LoopClient
from zdynamo.protocol.client import Mutate, NodeDescription
from zdynamo.redis.database.clock import ClusterClock
from zdynamo.redis.replies import OK

DAY_MS = 86_400_000


def describe_as(relay: Relay, **fields: Any) -> None:
    def script(request: Any) -> Any:
        response = relay.forward(request)
        return replace(response, **fields) if isinstance(response, NodeDescription) else response

    relay.script = script


def in_days(days: int) -> int:
    return int(time.time() * 1000) + days * DAY_MS


@pytest.mark.parametrize(
    ("earliest", "latest", "expected"),
    [(-2, -2, -2), (0, 0, 0), (2, 2, 2), (2, None, 2), (-2, 2, 0), (1, 2, 1)],
    ids=["behind", "equal", "ahead", "release 0.3", "disputed", "disputed and ahead"],
)
@in_event_loop
async def test_even_the_first_ttl_starts_from_the_clusters_time(
    relay: Relay, earliest: int, latest: int | None, expected: int
) -> None:
    describe_as(relay, wall_ms=in_days(earliest), latest_wall_ms=0 if latest is None else in_days(latest))

    async with LoopClient(relay.address) as client:
        await Caller(client).call(f"SET k v PX {5 * DAY_MS}")

    put = next(request for request in relay.received if isinstance(request, Mutate))
    assert round((put.expires_ms - in_days(0)) / DAY_MS) == 5 + expected


@pytest.mark.parametrize("counter", ["", "clock.measuring", "linearizable.owners_down"])
@in_event_loop
async def test_commands_that_need_the_time_fail_until_it_is_confirmed(relay: Relay, counter: str) -> None:
    """A node of release 0.3 reports its time even if it is starting or cut off."""
    describe_as(relay, wall_ms=in_days(-2) if counter else 0, latest_wall_ms=0, counters={counter: 256})

    async with LoopClient(relay.address) as client:
        await client.topology()
        caller = Caller(client)
        caller.clock._deadline_ms = 25

        replies = await caller.pipeline("SET k ex", "SET k w EX 9", "EXPIREAT k 9", "GETEX k PX 9", "GET k")

    assert replies == [OK, "TRYAGAIN", "TRYAGAIN", "TRYAGAIN", b"ex"]


@pytest.mark.parametrize("trusted", range(3))
@in_event_loop
async def test_the_time_comes_from_any_node_that_trusts_its_clock(trusted: int) -> None:
    def with_time(script: Any) -> Any:
        def respond(request: Any) -> Any:
            response, wall_ms = script(request), in_days(2)
            is_description = isinstance(response, NodeDescription)
            return replace(response, wall_ms=wall_ms, latest_wall_ms=wall_ms) if is_description else response

        return respond

    with split_cluster() as cluster:
        cluster.nodes[trusted].script = with_time(cluster.nodes[trusted].script)
        async with LoopClient(cluster.nodes[0].address) as client:
            clock = ClusterClock(client, TIMEOUT_MS)
            await clock.confirm()

    assert round((clock.now_ms() - in_days(0)) / DAY_MS) == 2


@in_event_loop
async def test_time_increases_strictly_except_after_a_large_correction(relay: Relay) -> None:
    describe_as(relay, wall_ms=in_days(-2), latest_wall_ms=in_days(-2))

    async with LoopClient(relay.address) as client:
        clock = ClusterClock(client, TIMEOUT_MS)
        batch, following = clock.draw_us(900_000), clock.draw_us()
        await clock.confirm()

    assert batch[-1] < following[0]
    assert round((clock.draw_us()[0] / 1000 - in_days(0)) / DAY_MS) == -2
