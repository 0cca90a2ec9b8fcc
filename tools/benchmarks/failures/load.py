"""The load process, which sends gets and puts at a fixed rate regardless of the responses (an open loop).

Its argument is a `Plan`. It writes every key, prints the `time.monotonic` at which its schedule starts, and finally
prints a `Trace`. An earlier release's interpreter can run it, so it imports only the public API of zdynamo.
"""

import asyncio
import gc
import random
import selectors
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import msgspec
from msgspec import Struct

from benchmarks.failures import etcd_client
from zdynamo import AsyncClient
from zdynamo.errors import RequestError

BUCKET = "bench"
VALUE = b"0123456789" * 10
DEADLINE_SECONDS = 5.0  # The default of zdynamo's clients. etcd's client uses the same.
FILL_IN_FLIGHT = 64
SETUP_MS = 30_000

Request = Callable[[bool, bytes], Awaitable[bool]]  # Takes `is_put` and a key, and returns True on success.


class Plan(Struct):
    """The client, cluster and schedule of a load process."""

    client: str  # "ordinary", "linearizable" or "etcd".
    addresses: list[str]
    rate: float  # Requests per second.
    seconds: float
    keys: int
    etcd_retry_ms: int


class Trace(Struct):
    """The outcome of each request in the order of the schedule. Times are seconds since the intended send time."""

    sent: list[float]
    completed: list[float]
    succeeded: list[bool]


async def send_at_fixed_rate(request: Request, keys: list[bytes], rate: float, count: int, start: float) -> Trace:
    """Alternate gets and puts of random keys. Request number `n` is due at `start + n / rate`."""
    trace = Trace([0.0] * count, [0.0] * count, [False] * count)
    chosen = random.Random(1).choices(keys, k=count)

    async def send(number: int, due: float) -> None:
        trace.sent[number] = time.monotonic() - due
        trace.succeeded[number] = await request(number % 2 == 1, chosen[number])
        trace.completed[number] = time.monotonic() - due

    async with asyncio.TaskGroup() as tasks:
        for number in range(count):
            due = start + number / rate
            if (remaining := due - time.monotonic()) > 0:
                await asyncio.sleep(remaining)
            tasks.create_task(send(number, due))
    return trace


@asynccontextmanager
async def _zdynamo(plan: Plan) -> AsyncIterator[Request]:
    async def request(is_put: bool, key: bytes) -> bool:
        try:
            if not is_put:
                return VALUE in (await client.get(key, bucket=BUCKET)).siblings
            await client.put(key, VALUE, bucket=BUCKET)
        except RequestError:
            return False
        return True

    async with AsyncClient(*plan.addresses) as client:
        if plan.client == "linearizable":
            await client.create_bucket(BUCKET, consistency="linearizable", deadline_ms=SETUP_MS)
        yield request


@asynccontextmanager
async def _etcd(plan: Plan) -> AsyncIterator[Request]:
    async with etcd_client.connected(plan.addresses, VALUE, plan.etcd_retry_ms / 1000, DEADLINE_SECONDS) as client:
        yield client.request


async def _fill(request: Request, keys: list[bytes]) -> bool:
    """Write every key, with one retry for a cluster that is still starting. Return True on success."""
    remaining = iter(keys)

    async def write() -> bool:
        for key in remaining:
            if not (await request(True, key) or await request(True, key)):
                return False
        return True

    return all(await asyncio.gather(*(write() for _ in range(FILL_IN_FLIGHT))))


async def _run(plan: Plan) -> Trace | None:
    keys = [b"key-%07d" % number for number in range(plan.keys)]
    async with (_etcd if plan.client == "etcd" else _zdynamo)(plan) as request:
        if not await _fill(request, keys):
            return None
        gc.disable()  # A collection would stall the schedule, and be counted as the store's latency.
        print(start := time.monotonic(), flush=True)
        return await send_at_fixed_rate(request, keys, plan.rate, round(plan.rate * plan.seconds), start)


def main() -> None:
    # The timeout of select has a resolution of a microsecond. That of epoll is rounded up to a millisecond.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        trace = runner.run(_run(msgspec.json.decode(sys.argv[1], type=Plan)))
    if trace is None:
        sys.exit("the initial puts failed")
    print(msgspec.json.encode(trace).decode())


if __name__ == "__main__":
    main()
