"""An open-loop load, which sends requests at a fixed rate regardless of the responses, on a large cluster."""

import asyncio
import gc
import math
import random
import selectors
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, TypeVar

from harness.cluster import KillableCluster, description_of
from harness.large_data import key_name, large_cluster, start_and_count
from msgspec import Struct

from zdynamo import AsyncClient
from zdynamo.devtools.load import BUCKET
from zdynamo.devtools.local_cluster import ClusterFailed
from zdynamo.errors import RequestError

T = TypeVar("T")
Counters = list[dict[str, int]]  # Of each node.

IN_FLIGHT = 256  # While the maximum rate is measured.
POLL_SECONDS = 0.5
TIMEOUT_SECONDS = 600.0
SKIPPED = "Skipped"  # The error of a request that the load did not start, because too many were pending.
VALUE = random.Random(0).randbytes(100)


class Poll(Struct):
    """The nodes' counters at one time, and the number of requests that had completed by then."""

    at_s: float
    completed: int
    counters: Counters


class Load:
    """Gets and puts of random keys in equal shares, through one `AsyncClient`."""

    def __init__(self, cluster: KillableCluster, client: AsyncClient, keys: int) -> None:
        self.rate = 0.0  # Requests per second.
        self.served = 0
        self.errors: Counter[str] = Counter()
        self.latencies: list[float] = []  # In seconds, in order of completion.
        self._cluster, self._client, self._keys = cluster, client, keys
        self._pending = 0
        self._random = random.Random(1)

    async def measure_maximum(self, seconds: float) -> float:
        """Return the requests per second that a closed loop achieves."""

        async def repeat(end_s: float) -> None:
            while (now_s := time.monotonic()) < end_s:
                await self._request(now_s)

        before = self.served
        await asyncio.gather(*(repeat(time.monotonic() + seconds) for _ in range(IN_FLIGHT)))
        return (self.served - before) / seconds

    @asynccontextmanager
    async def running(self, pending_max: float = math.inf) -> AsyncIterator[None]:
        """Send `rate` requests per second during the block, but skip those that find `pending_max` unfinished."""

        async def send() -> None:
            start_s = time.monotonic()
            for number in count():
                due_s = start_s + number / self.rate
                if (remaining_s := due_s - time.monotonic()) > 0 or number % IN_FLIGHT == 0:
                    await asyncio.sleep(remaining_s)
                if self._pending < pending_max:
                    tasks.create_task(self._request(due_s))
                else:
                    self.errors[SKIPPED] += 1

        async with asyncio.TaskGroup() as tasks:
            sender = tasks.create_task(send())
            yield
            sender.cancel()

    async def observe_for(self, seconds: float) -> list[float]:
        """Return the latencies of the requests that complete in the next `seconds`."""
        end_s = time.monotonic() + seconds
        return self.between(await self.observe_until(lambda _: time.monotonic() >= end_s))

    async def observe_until(self, is_done: Callable[[Counters], bool], interval_s: float = POLL_SECONDS) -> list[Poll]:
        """Poll the nodes until their counters satisfy `is_done`. Raises: ClusterFailed."""
        polls: list[Poll] = []
        while not polls or polls[-1].at_s < polls[0].at_s + TIMEOUT_SECONDS:
            statuses = [await asyncio.to_thread(description_of, child) for child in self._cluster.children]
            counters = [status.counters if status else {} for status in statuses]
            polls.append(Poll(time.monotonic(), len(self.latencies), counters))
            if is_done(counters):
                return polls
            await asyncio.sleep(interval_s)
        raise ClusterFailed(f"the background work did not complete within {TIMEOUT_SECONDS:.0f} s")

    def between(self, polls: Sequence[Poll]) -> list[float]:
        return self.latencies[polls[0].completed : polls[-1].completed]

    async def _request(self, due_s: float) -> None:
        key = key_name(self._random.randrange(self._keys))
        self._pending += 1
        try:
            if self._random.getrandbits(1):
                await self._client.put(key, VALUE, bucket=BUCKET)
            else:
                await self._client.get(key, bucket=BUCKET)
        except RequestError as error:
            self.errors[type(error).__name__] += 1
        else:
            self.served += 1
        self._pending -= 1
        self.latencies.append(time.monotonic() - due_s)


def on_new_cluster(keys: int, measure: Callable[[KillableCluster, Load], Awaitable[T]]) -> tuple[T, Counter[str]]:
    """Run a measurement on three nodes with this many keys. Return its result, and the errors of its requests."""

    async def connect_and_measure() -> tuple[T, Counter[str]]:
        async with AsyncClient(*cluster.addresses) as client:
            load = Load(cluster, client, keys)
            return await measure(cluster, load), load.errors

    with large_cluster("load", keys=keys) as cluster:
        start_and_count(cluster, keys)
        return run_precisely(connect_and_measure())


def run_precisely(measurement: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on an event loop that adds little to the latencies that it measures."""
    gc.freeze()  # Long collections would be counted as the store's latency.
    # The timeout of select has a resolution of a microsecond. That of epoll is rounded up to a millisecond.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        return runner.run(measurement)
