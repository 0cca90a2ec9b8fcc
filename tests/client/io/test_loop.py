"""`LoopClient`, which does its I/O on the event loop instead of a thread."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest
from support.scripted_node import ScriptedCluster, ScriptedNode
from zmq.utils.garbage import GarbageCollectorThread

from zdynamo.client.api.validation import make_get, make_put
from zdynamo.client.io.loop import LoopClient
from zdynamo.client.values import encode_value
from zdynamo.errors import DeadlineExceeded, RequestError, Unreachable
from zdynamo.protocol.client import Absent, Done, Found
from zdynamo.testkit.cluster import InProcessCluster

ANONYMOUS = "tcp://127.0.0.1:9"


@pytest.fixture(scope="module")
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster() as cluster:
        cluster.wait_until_ready()
        yield cluster


def with_client(cluster: InProcessCluster, body: Callable[[LoopClient], Awaitable[Any]], *addresses: str) -> Any:
    async def run() -> Any:
        async with LoopClient(*(addresses or cluster.addresses), context=cluster.context) as client:
            return await body(client)

    return asyncio.run(run())


@pytest.mark.slow
def test_the_loop_client_has_the_full_async_api_and_no_thread(cluster: InProcessCluster) -> None:
    async def body(client: LoopClient) -> None:
        before = set(threading.enumerate())
        await asyncio.gather(*(client.put(f"key/{number}", number) for number in range(300)))
        found = await client.get_many([f"key/{number}" for number in range(300)])
        assert [value.value for value in found.values()] == list(range(300))
        assert await client.update("key/0", lambda value: value + 1) == 1
        assert len([key async for key in client.keys(prefix="key/")]) == 300
        assert await client.delete("key/0") is True
        started = set(threading.enumerate()) - before
        # A node starts pyzmq's collector when it first sends a large batch of responses.
        assert [thread for thread in started if not isinstance(thread, GarbageCollectorThread)] == []

    with_client(cluster, body)


def test_raw_outcomes_are_returned_unchanged(cluster: InProcessCluster) -> None:
    async def body(client: LoopClient) -> list[type]:
        one = await client.ask(make_put("raw", encode_value(1), "default"), at=cluster.address("b"))
        many = await client.ask_many([make_get("raw", "default"), make_get("never", "default")])
        return [type(outcome) for outcome in (one, *many)] + [type(await client.ask_many([]))]

    assert with_client(cluster, body) == [Done, Found, Absent, list]


def test_a_node_is_found_by_its_name(cluster: InProcessCluster) -> None:
    async def body(client: LoopClient) -> bool:
        return (await client.get("k")).exists

    with ScriptedNode(ScriptedCluster()) as node:
        assert not with_client(cluster, body, node.address.replace("127.0.0.1", "localhost"))


@pytest.mark.slow
def test_an_unreachable_node_is_reported_in_time_without_socket_events(cluster: InProcessCluster) -> None:
    async def body(client: LoopClient) -> None:
        with pytest.raises((Unreachable, DeadlineExceeded)):
            await client.get("k", deadline_ms=300)

    with_client(cluster, body, ANONYMOUS)


def test_closing_fails_the_calls_in_flight_and_later_ones_raise(cluster: InProcessCluster) -> None:
    async def body(client: LoopClient) -> None:
        waiting = [asyncio.ensure_future(client.get("k", deadline_ms=60_000)) for _ in range(3)]
        await asyncio.sleep(0)
        await client.close()
        await client.close()
        ended = await asyncio.gather(*waiting, return_exceptions=True)
        assert [type(error) for error in ended] == [RequestError] * 3
        with pytest.raises(RequestError):
            await client.get("k")

    with_client(cluster, body, ANONYMOUS)


def test_a_cancelled_call_is_forgotten(cluster: InProcessCluster) -> None:
    async def body(client: LoopClient) -> None:
        waiting = asyncio.ensure_future(client.get("k", deadline_ms=60_000))
        await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await asyncio.sleep(0)
        assert client._driver().pending == 0

    with_client(cluster, body, ANONYMOUS)


@pytest.mark.slow
def test_the_client_fails_over_when_a_node_dies() -> None:
    with InProcessCluster() as cluster:
        cluster.wait_until_ready()

        async def body(client: LoopClient) -> object:
            before = await client.put("k", 1)
            await asyncio.to_thread(cluster.kill, "a")
            await client.put("k", 2, context=before)
            return (await client.get("k")).value

        assert with_client(cluster, body) == 2


def test_a_callback_inherits_no_context_variable_from_a_caller(cluster: InProcessCluster) -> None:
    token: ContextVar[str] = ContextVar("token", default="")

    async def body(client: LoopClient) -> list[str]:
        seen: asyncio.Queue[str] = asyncio.Queue()
        token.set("secret")
        for _ in range(2):
            client.send(make_get("key", "default"), 30_000, lambda _: seen.put_nowait(token.get()))
        return [await seen.get(), await seen.get()]

    assert with_client(cluster, body) == ["", ""]


def test_a_deadline_passes_on_a_loop_whose_timers_fire_early() -> None:
    class EarlyLoop(asyncio.SelectorEventLoop):
        def call_later(self, delay, *arguments, **options):
            return super().call_later(delay / 2, *arguments, **options)

    async def run(address: str) -> None:
        async with LoopClient(address) as client, asyncio.timeout(20):
            ended = asyncio.Event()
            client.send(make_get("k", "default"), 100, lambda _: ended.set())
            await ended.wait()

    with ScriptedNode(ScriptedCluster(), lambda _: None) as node, asyncio.Runner(loop_factory=EarlyLoop) as runner:
        runner.run(run(node.address))
