"""Watches with real threads and event loops: timeouts, closing, cancellation and forks."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from support.deadlines import without_slow_calls
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

LIMIT_MS = 30_000


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(Shape(nodes=1)) as cluster:
        yield cluster


def change(watch):
    """Return the next put or delete. On a stalled machine, status events may precede it."""
    while (event := watch.next(LIMIT_MS)).key is None:
        pass
    return event.type, event.key, event.value


def test_a_watch_times_out_without_events_and_then_continues(cluster):
    with cluster.client() as client, client.watch("timeout") as watch:
        assert next(watch).type == "synced"
        assert (watch.next(1), watch.closed) == (None, False)

        client.put("timeout", 1)

        assert change(watch) == ("put", b"timeout", 1)
        assert (list(watch.known), watch.key_count) == ([b"timeout"], 1)


@pytest.mark.parametrize("closed", ["watch", "client"])
def test_closing_from_another_thread_ends_the_iteration(cluster, closed):
    def consume():
        for _ in watch:
            started.set()

    started = Event()
    with ThreadPoolExecutor(1) as pool, cluster.client() as client, client.watch("closing") as watch:
        consumer = pool.submit(consume)
        assert started.wait(LIMIT_MS / 1000)

        (watch if closed == "watch" else client).close()

        consumer.result(LIMIT_MS / 1000)
        assert (watch.closed, watch.next()) == (True, None)


def test_cancelling_an_asynchronous_wait_loses_no_event(cluster):
    async def scenario():
        async with cluster.async_client() as client, client.watch("cancelled") as watch:
            assert (await watch.next()).type == "synced"
            waiting = asyncio.create_task(watch.next())
            await asyncio.sleep(0)
            waiting.cancel()
            await client.put("cancelled", 1)
            assert waiting.cancelled()
            return (await watch.next(LIMIT_MS)).value

    assert asyncio.run(scenario()) == 1


@pytest.mark.parametrize("closed", ["watch", "client"])
def test_closing_ends_an_asynchronous_iteration(cluster, closed):
    async def consume(watch):
        return [event async for event in watch]

    async def scenario():
        async with cluster.async_client() as client, client.watch("closing") as watch:
            await watch.next()
            consumer = asyncio.create_task(consume(watch))
            await asyncio.sleep(0)
            await (asyncio.to_thread(watch.close) if closed == "watch" else client.close())
            return await asyncio.wait_for(consumer, LIMIT_MS / 1000)

    assert asyncio.run(scenario()) == []


FORK = """
import os, sys
from zdynamo import Client

def change(watch):
    return next(event.value for event in watch if event.key)

with Client(sys.argv[1]) as client, client.watch("k") as watch:
    client.put("k", 1)
    assert change(watch) == 1
    if (child := os.fork()) == 0:
        client.put("k", 2)
        sys.exit(change(watch))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
    assert not watch.closed
"""


@pytest.mark.slow
def test_a_forked_child_continues_a_watch_with_its_own_connections():
    with ScriptedNode(ScriptedCluster()) as node:
        command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", FORK, node.address]

        result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)

    assert (result.returncode, without_slow_calls(result.stderr)) == (0, "")
