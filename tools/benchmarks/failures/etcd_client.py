"""An asyncio client for etcd that retries on other members and avoids those that have failed.

Like etcd's Go client, it spreads requests over all endpoints in turn. It adds what an application needs to survive a
member that is silent but still connected:

- An endpoint that misses the retry timeout or returns an error is avoided until a background read succeeds in time.
  If all endpoints have failed, all that are connected receive new requests.
- A request that misses the timeout is repeated as soon as any endpoint is healthy. Retries during an election would
  only overload the next leader.
- Earlier attempts stay valid, so a short timeout cannot fail a request that a slow cluster would have served.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import cache, partial
from itertools import count
from typing import cast

from benchmarks.systems.grpc import Calls, head_of, message_of

BACKOFF_SECONDS = 0.025  # The pause before a retry after an error, if no endpoint is healthy.
PROBE_PAUSE_SECONDS = 0.005  # Short, because it delays the discovery of a new leader.
PROBE_KEY = b"health"

Done = Callable[[bool], None]  # Receives True if the call has succeeded.


class Endpoint(asyncio.Protocol):
    """A gRPC connection to one member. It is not reopened, because no benchmark restarts a member."""

    def __init__(self) -> None:
        self.is_connected = False
        self.is_healthy = True
        self._calls = Calls()
        self._numbers = count()
        self._waiting: dict[float, Done] = {}

    def call(self, method: str, message: bytes, response_bytes_min: int, done: Done) -> None:
        if not self.is_connected:
            done(False)
            return
        self._waiting[number := next(self._numbers)] = done
        self._calls.begin(_head(method, len(message)), response_bytes_min, message, number)
        self._flush()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, self.is_connected = cast(asyncio.Transport, transport), True

    def data_received(self, data: bytes) -> None:
        succeeded, failed = self._calls.parse(data)
        self._flush()
        for number in succeeded:
            self._waiting.pop(number)(True)
        for number in failed:
            self._waiting.pop(number)(False)

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_connected = self.is_healthy = False
        while self._waiting:
            self._waiting.popitem()[1](False)

    def _flush(self) -> None:
        if not self.transport.is_closing():
            self.transport.write(b"".join(self._calls.outgoing))
        self._calls.outgoing.clear()


class Request:
    """A call that may be sent several times. It succeeds with the first successful response to any attempt."""

    def __init__(self, method: str, message: bytes, response_bytes_min: int) -> None:
        self.has_succeeded = False
        self.was_refused = False  # The latest attempt has ended with an error.
        self._call = method, message, response_bytes_min
        self._attempts = 0
        self._woken = asyncio.Event()

    def send(self, endpoint: Endpoint) -> None:
        self._attempts += 1
        self.was_refused = False
        endpoint.call(*self._call, partial(self._on_response, self._attempts))

    async def wait(self, seconds: float) -> None:
        """Wait for a success, an error of the latest attempt or a call of `wake`, for at most `seconds`."""
        timer = asyncio.get_running_loop().call_later(seconds, self.wake)
        await self._woken.wait()
        self._woken.clear()
        timer.cancel()

    def wake(self) -> None:
        self._woken.set()

    def _on_response(self, attempt: int, is_success: bool) -> None:
        if is_success:
            self.has_succeeded = True
            self.wake()
        elif attempt == self._attempts:
            self.was_refused = True
            self.wake()


class EtcdClient:
    """Puts one value, and reads it with linearizable gets."""

    def __init__(self, endpoints: list[Endpoint], value: bytes, retry_seconds: float, deadline_seconds: float) -> None:
        self._endpoints = endpoints
        self._value = value
        self._retry_seconds = retry_seconds
        self._deadline_seconds = deadline_seconds
        self._turns = count()
        self._parked: dict[Request, None] = {}  # The requests that wait for a healthy endpoint, oldest first.

    async def request(self, is_put: bool, key: bytes) -> bool:
        """Put or get a key, and return True if an attempt succeeds before the deadline."""
        if is_put:
            request = Request("Put", message_of(key, self._value), 1)
        else:
            request = Request("Range", message_of(key), len(self._value))
        deadline = time.monotonic() + self._deadline_seconds
        endpoint = None
        while not request.has_succeeded and time.monotonic() < deadline:
            request.send(endpoint := self._choose(endpoint))
            await request.wait(self._retry_seconds)
            if not request.has_succeeded:
                endpoint.is_healthy = False
                await self._wait_to_retry(request, deadline)
        return request.has_succeeded

    async def probe(self, endpoint: Endpoint) -> None:
        """Restore the endpoint whenever it has failed and responds again. Run until cancelled."""
        while True:
            await asyncio.sleep(PROBE_PAUSE_SECONDS)
            if endpoint.is_connected and not endpoint.is_healthy:
                request = Request("Range", message_of(PROBE_KEY), 1)
                request.send(endpoint)
                await request.wait(self._retry_seconds)
                endpoint.is_healthy = request.has_succeeded
                for parked in self._parked if endpoint.is_healthy else ():
                    parked.wake()

    def _choose(self, previous: Endpoint | None) -> Endpoint:
        healthy = [each for each in self._endpoints if each.is_healthy]
        others = [each for each in self._endpoints if each.is_connected and each is not previous]
        candidates = healthy or others or self._endpoints
        return candidates[next(self._turns) % len(candidates)]

    async def _wait_to_retry(self, request: Request, deadline: float) -> None:
        if not any(each.is_healthy for each in self._endpoints):
            self._parked[request] = None
            await request.wait(BACKOFF_SECONDS if request.was_refused else deadline - time.monotonic())
            del self._parked[request]


@asynccontextmanager
async def connected(
    addresses: Sequence[str], value: bytes, retry_seconds: float, deadline_seconds: float
) -> AsyncIterator[EtcdClient]:
    """Connect to all members. Raises: OSError."""
    with ExitStack() as stack:
        endpoints = [Endpoint() for _ in addresses]
        client = EtcdClient(endpoints, value, retry_seconds, deadline_seconds)
        for endpoint, address in zip(endpoints, addresses, strict=True):
            await _connect(endpoint, address)
            stack.callback(endpoint.transport.abort)
            stack.callback(asyncio.create_task(client.probe(endpoint)).cancel)
        yield client


async def _connect(endpoint: Endpoint, address: str) -> None:
    host, _, port = address.rpartition(":")
    await asyncio.get_running_loop().create_connection(lambda: endpoint, host, int(port))


@cache
def _head(method: str, message_bytes: int) -> tuple[bytes, bytes]:
    return head_of("etcd", f"/etcdserverpb.KV/{method}", message_bytes)
