"""The cost of a request in peer frames and virtual time, with the production client and fsync on every commit.

The network has no delay and CPU time is not modelled, so latency consists only of fsyncs.
"""

from functools import partial
from itertools import islice
from random import Random
from statistics import median

import pytest
from msgspec import Struct
from support.scenarios import BUCKET, DEADLINE_MS, NAMES, cluster

from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import Outcome, raw_outcome
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Done, Found, Get, Put
from zdynamo.simulation.virtual_driver import VirtualDriver

KEYS = 64
FSYNC_MS = 2  # The mean of a uniform distribution from 1 to 3 ms.


class Cost(Struct):
    """Averages per request."""

    peer_frames: float = 0
    fsync_times: float = 0  # The latency, in units of one fsync.


class ClosedLoop:
    """Three nodes that store all keys, and a client that keeps a fixed number of requests in flight."""

    def __init__(self) -> None:
        self.simulation = cluster(limits=NodeLimits(repair_interval_ms=0))
        self.simulation.network.delay_ms = (0, 0)
        for disk in self.simulation.disks.values():
            disk.store.durability = "always"
            disk.store.draw_sync_ms = partial(self.simulation.random.randint, FSYNC_MS - 1, FSYNC_MS + 1)
        self.client = VirtualDriver(self.simulation, NAMES, random=Random(1))
        self.measure("put", in_flight=KEYS, total=KEYS)
        self.simulation.run(1_000)

    def measure(self, op: str, *, in_flight: int, total: int) -> Cost:
        simulation, cost = self.simulation, Cost()
        headers = ((b"", "", 0, BUCKET, b"%d" % (number % KEYS)) for number in range(total))
        requests = (Put(*header, bytes(100), "") if op == "put" else Get(*header) for header in headers)
        outcomes: list[Outcome] = []

        def submit() -> None:
            completion = partial(on_outcome, simulation.time_ms)
            call = partial(Call, read=raw_outcome, deadline_ms=DEADLINE_MS, completion=completion)
            self.client.submit(*map(call, islice(requests, in_flight - self.client.pending)))

        def on_outcome(started_at_ms: int, outcome: Outcome) -> None:
            outcomes.append(outcome)
            cost.fsync_times += (simulation.time_ms - started_at_ms) / FSYNC_MS / total
            simulation.at(simulation.time_ms + (op == "get"), submit)  # Otherwise, time would not advance.

        def on_traffic(sender: str, channel: str, frame: bytes) -> None:
            cost.peer_frames += (channel == "peer") / total

        simulation.on_traffic = on_traffic
        submit()
        simulation.run_until(lambda: len(outcomes) == total)
        simulation.run(30)  # Include the frames of the slowest replica.
        simulation.on_traffic = None
        assert set(map(type, outcomes)) == {Done if op == "put" else Found}
        return cost


@pytest.mark.slow
def test_concurrent_puts_share_their_peer_frames() -> None:
    loop = ClosedLoop()

    assert 0 < median(loop.measure("put", in_flight=64, total=1280).peer_frames for _ in range(3)) <= 0.10


@pytest.mark.slow
def test_a_single_put_waits_for_about_one_fsync() -> None:
    assert 1 <= ClosedLoop().measure("put", in_flight=1, total=600).fsync_times <= 1.25


def test_a_single_get_rarely_needs_a_peer_frame() -> None:
    assert ClosedLoop().measure("get", in_flight=1, total=300).peer_frames <= 0.4
