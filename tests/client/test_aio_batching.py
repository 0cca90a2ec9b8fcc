"""The calls of one event-loop iteration reach a node together, so that the node replicates them together."""

import asyncio
from collections import Counter
from random import Random

import pytest

from zdynamo import AsyncClient
from zdynamo.simulation.virtual_driver import VirtualDriver
from zdynamo.testkit import simulate

IN_FLIGHT = 64
PUTS_PER_TASK = 5


class JitteryDriver(VirtualDriver):
    """Delays each frame separately, so that calls reach a node together only if they are sent together."""

    def send(self, address, messages):
        self.simulation.at(self.simulation.time_ms + self._random.randrange(3), super().send, address, messages)


class SimulatedAsyncClient(AsyncClient):
    """Sends each submission immediately, like an I/O thread that never has to wait for a processor."""

    def __init__(self, sim, driver_type=VirtualDriver):
        super().__init__("simulated:7400")
        self.virtual = driver_type(sim.simulation, sim.names, random=Random(0))
        self._now_ms = lambda: sim.time_ms

    def _open(self):
        return self.virtual


async def complete(sim, *awaitables):
    """Advance virtual time whenever the event loop has run everything that was ready."""
    results = asyncio.gather(*awaitables)
    while not results.done():
        for _ in range(4):  # Deliver the outcomes, resume the tasks, and submit their next calls.
            await asyncio.sleep(0)
        sim.run(1)
    return await results


def test_64_concurrent_puts_need_at_most_one_peer_frame_per_ten_puts():
    sim, frames = simulate(), Counter()
    sim.disturb(delay_ms=(1, 1))  # Random delays would separate the responses of one frame.
    client = SimulatedAsyncClient(sim, JitteryDriver)

    async def put_in_turn(task):
        for number in range(PUTS_PER_TASK):
            await client.put(f"{task}-{number}", b"value")

    async def main():
        await complete(sim, client.topology())
        sim.simulation.on_traffic = lambda sender, channel, frame: frames.update([channel])
        await complete(sim, *map(put_in_turn, range(IN_FLIGHT)))

    asyncio.run(main())

    assert 0 < frames["peer"] / (IN_FLIGHT * PUTS_PER_TASK) <= 0.10


def test_a_submitted_call_is_sent_immediately_and_after_the_awaited_calls_that_began_before_it():
    sim, keys = simulate(), []
    client = SimulatedAsyncClient(sim)

    async def main():
        await complete(sim, client.topology())
        sim.simulation.on_send = lambda sender, target, message: keys.append(getattr(message, "key", None))
        awaited = asyncio.create_task(client.put("first", 1))
        await asyncio.sleep(0)
        assert keys == []

        submitted = client.submit_put("second", 2)

        assert keys == [b"first", b"second"]
        await complete(sim, awaited, submitted)

    asyncio.run(main())


def test_awaited_calls_fail_if_they_cannot_be_submitted(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr("threading.Thread.start", refuse)

    with pytest.raises(RuntimeError, match="can't start new thread"):
        asyncio.run(AsyncClient("127.0.0.1:7400").get("key"))
