"""Delivering outcomes to callers, and packing requests into frames."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from queue import SimpleQueue
from threading import Event, get_ident

import pytest
from harness.cluster import wait_until
from support.clusters import WITHIN_S
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import Client, errors
from zdynamo.client.io.connection import FRAME_BYTES, REQUEST_BYTES, cut
from zdynamo.client.io.futures import CallFuture, FutureQueue
from zdynamo.client.io.loop_delivery import LoopDelivery
from zdynamo.protocol.client import Delete, Get, Modify, Mutate, Put, Touch


def test_a_response_to_a_cancelled_call_does_not_affect_the_next_call():
    async def main():
        loop = asyncio.get_running_loop()
        delivery = LoopDelivery(loop)
        cancelled, waiting = loop.create_future(), loop.create_future()
        cancelled.cancel()

        delivery.add(cancelled, str, "late")
        wake = delivery.add(waiting, str, "in time")
        wake()

        assert await asyncio.wait_for(waiting, 5) == "in time"

    asyncio.run(main())


def test_an_exception_of_a_signal_handler_in_an_event_loop_loses_no_outcome():
    raised = [KeyboardInterrupt()]

    def interrupted(outcome):
        if raised:
            raise raised.pop()
        return outcome

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        delivery = LoopDelivery(loop)
        first, second = loop.create_future(), loop.create_future()
        delivery.add(first, interrupted, "first")
        wake = delivery.add(second, str, "second")
        wake()

        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(second)

        loop.run_until_complete(asyncio.wait([first, second], timeout=5))
        assert (first.result(), second.result()) == ("first", "second")


def test_closing_fails_the_pending_keys_of_a_batch_in_another_thread():
    cluster = ScriptedCluster()
    with ScriptedNode(cluster) as node, ThreadPoolExecutor(1) as pool:
        client = Client(node.address)
        node.holds = lambda request: isinstance(request, Get) and request.key == b"held"
        getting = pool.submit(client.get_many, ["k", "held"], return_exceptions=True)
        wait_until(lambda: len(node.data_requests()) == 2)
        client.members()  # This response follows the one for k.

        client.close()

        answers = getting.result()
        assert not answers["k"].exists
        assert isinstance(answers["held"], errors.RequestError)


@pytest.mark.parametrize(
    "request_of",
    [
        lambda size: Put(bytes(16), "", 0, "b", b"k", bytes(size), ""),
        lambda size: Put(bytes(16), "", 0, "b", bytes(size), b"", ""),
        lambda size: Put(bytes(16), "", 0, "b", b"k", b"", "", context=bytes(size)),
        lambda size: Get(bytes(16), "", 0, "b", bytes(size)),
        lambda size: Delete(bytes(16), "", 0, "b", bytes(size)),
        lambda size: Delete(bytes(16), "", 0, "b", b"k", context=bytes(size)),
        lambda size: Touch(bytes(16), "", 0, "b", b"k", context=bytes(size)),
        lambda size: Mutate(bytes(16), "", 0, "b", bytes(size), "put"),
        lambda size: Mutate(bytes(16), "", 0, "b", b"k", "put", value=bytes(size)),
        lambda size: Modify(bytes(16), "", 0, "b", b"k", "set", value=bytes(size)),
    ],
)
def test_a_frame_holds_about_a_mebibyte_or_one_request(request_of):
    half, whole = request_of(FRAME_BYTES // 2 - 2 * REQUEST_BYTES), request_of(2 * FRAME_BYTES)

    assert [len(frame) for frame in cut([half, half, half, whole, half])] == [2, 1, 1, 1]


def test_at_the_limit_of_blocked_workers_a_future_waits_for_a_free_one(monkeypatch):
    monkeypatch.setattr("zdynamo.client.io.futures.THREADS_MAX", 1)
    monkeypatch.setattr("zdynamo.client.io.futures.BLOCKED_AFTER_S", 0)
    queue, blocked, released = FutureQueue(), SimpleQueue(), Event()
    waiting = CallFuture(deadline_ms=int(WITHIN_S * 1000))

    def block(_):
        blocked.put(get_ident())
        released.wait(WITHIN_S)

    queue.put(CallFuture(waiting.deadline_ms), block, None)
    worker = blocked.get(timeout=WITHIN_S)
    queue.put(waiting, lambda _: get_ident(), None)
    queue.check_workers()
    released.set()
    queue.close()
    queue.join(WITHIN_S)

    assert waiting.result() == worker


@pytest.mark.parametrize("threads_max", [1, 3])
def test_results_arrive_while_callbacks_block_every_thread(monkeypatch, threads_max):
    monkeypatch.setattr("zdynamo.client.io.futures.THREADS_MAX", threads_max)
    released, called = Event(), []
    with ScriptedNode(ScriptedCluster()) as node, Client(node.address, deadline_ms=int(WITHIN_S * 1000)) as client:
        node.holds = lambda _: True
        futures = [client.submit_get(f"k{number}") for number in range(10)]
        for future in futures:
            future.add_done_callback(lambda _: released.wait())
            future.add_done_callback(called.append)

        node.holds = lambda _: False
        pending = wait(futures, WITHIN_S).not_done
        released.set()

        assert not pending
        wait_until(lambda: len(called) == len(futures))
        assert set(called) == set(futures)
