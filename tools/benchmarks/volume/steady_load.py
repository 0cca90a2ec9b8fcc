"""An open-loop load, which sends requests at a fixed rate regardless of the responses, on a large cluster."""

import asyncio
import gc
import random
import selectors
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, TypeVar

from harness.cluster import KillableCluster
from harness.large_data import key_name, large_cluster, start_and_count

from zdynamo import AsyncClient
from zdynamo.devtools.load import BUCKET
from zdynamo.errors import RequestError

T = TypeVar("T")

IN_FLIGHT = 256  # While the maximum rate is measured.
TIMEOUT_SECONDS = 600.0
VALUE = random.Random(0).randbytes(100)


class Load:
    """Gets and puts of random keys in equal shares, through one `AsyncClient`."""

    def __init__(self, client: AsyncClient, keys: int) -> None:
        self.rate = 0.0  # Requests per second.
        self.served = 0
        self.errors: Counter[str] = Counter()
        self.latencies: list[float] = []  # In seconds, in order of completion.
        self._client = client
        self._keys = keys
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
    async def running(self) -> AsyncIterator[None]:
        """Send `rate` requests per second during the block."""

        async def send() -> None:
            start_s = time.monotonic()
            for number in count():
                due_s = start_s + number / self.rate
                if (remaining_s := due_s - time.monotonic()) > 0 or number % IN_FLIGHT == 0:
                    await asyncio.sleep(remaining_s)
                tasks.create_task(self._request(due_s))

        async with asyncio.TaskGroup() as tasks:
            sender = tasks.create_task(send())
            yield
            sender.cancel()

    async def _request(self, due_s: float) -> None:
        key = key_name(self._random.randrange(self._keys))
        try:
            if self._random.getrandbits(1):
                await self._client.put(key, VALUE, bucket=BUCKET)
            else:
                await self._client.get(key, bucket=BUCKET)
        except RequestError as error:
            self.errors[type(error).__name__] += 1
        else:
            self.served += 1
        self.latencies.append(time.monotonic() - due_s)


def on_new_cluster(keys: int, measure: Callable[[KillableCluster, Load], Awaitable[T]]) -> tuple[T, Counter[str]]:
    """Run a measurement on three nodes with this many keys. Return its result, and the errors of its requests."""

    async def connect_and_measure() -> tuple[T, Counter[str]]:
        async with AsyncClient(*cluster.addresses) as client:
            load = Load(client, keys)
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
