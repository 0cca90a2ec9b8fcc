"""An asyncio client for etcd that retries on other members and avoids those that have failed.

Like etcd's Go client, it spreads requests over all endpoints in turn. It adds what an application needs to survive a
member that is silent but still connected:

- A request without a response is also sent to the next endpoint after the retry timeout. Earlier attempts stay valid,
  so a short timeout cannot fail a request that a slow cluster would have served.
- An endpoint that missed the timeout or returned an error receives no requests until a background read succeeds in
  time. If all endpoints have failed, all that are connected receive requests.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import cache
from itertools import count
from typing import Self, cast

from benchmarks.systems.grpc import Calls, head_of, message_of

BACKOFF_SECONDS = 0.025  # The pause before a retry after an error, as in etcd's Go client.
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


class EtcdClient:
    """Puts one value, and reads it with linearizable gets."""

    def __init__(self, addresses: Sequence[str], value: bytes, retry_seconds: float, deadline_seconds: float) -> None:
        self._endpoints = {address: Endpoint() for address in addresses}
        self._value = value
        self._retry_seconds = retry_seconds
        self._deadline_seconds = deadline_seconds
        self._turns = count()

    async def __aenter__(self) -> Self:
        for address, endpoint in self._endpoints.items():
            await _connect(endpoint, address)
        self._probes = [asyncio.create_task(self._probe(endpoint)) for endpoint in self._endpoints.values()]
        return self

    async def __aexit__(self, *_: object) -> None:
        for probe, endpoint in zip(self._probes, self._endpoints.values(), strict=True):
            probe.cancel()
            endpoint.transport.abort()

    async def request(self, is_put: bool, key: bytes) -> bool:
        """Put or get a key, and return True if an attempt succeeds before the deadline."""
        call = ("Put", message_of(key, self._value), 1) if is_put else ("Range", message_of(key), len(self._value))
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._deadline_seconds
        succeeded: asyncio.Future[None] = loop.create_future()
        endpoint = None
        while not succeeded.done() and (remaining := deadline - loop.time()) > 0:
            endpoint = choose(list(self._endpoints.values()), next(self._turns), endpoint)
            if not await _attempt(endpoint, call, succeeded, min(self._retry_seconds, remaining)):
                endpoint.is_healthy = False
        return succeeded.done()

    async def _probe(self, endpoint: Endpoint) -> None:
        while True:
            await asyncio.sleep(BACKOFF_SECONDS)
            if endpoint.is_connected and not endpoint.is_healthy:
                succeeded: asyncio.Future[None] = asyncio.get_running_loop().create_future()
                probe = ("Range", message_of(PROBE_KEY), 1)
                endpoint.is_healthy = await _attempt(endpoint, probe, succeeded, self._retry_seconds)


def choose(endpoints: Sequence[Endpoint], turn: int, previous: Endpoint | None) -> Endpoint:
    """Return the endpoint for an attempt: a healthy one if possible, and otherwise not that of the previous attempt."""
    healthy = [each for each in endpoints if each.is_healthy]
    others = [each for each in endpoints if each.is_connected and each is not previous]
    candidates = healthy or others or endpoints
    return candidates[turn % len(candidates)]


async def _attempt(
    endpoint: Endpoint, call: tuple[str, bytes, int], succeeded: "asyncio.Future[None]", seconds: float
) -> bool:
    """Send a call, and wait until `succeeded` is set or a retry is due. Return whether it is set.

    A successful response sets `succeeded`, even after this function has returned.
    """
    loop = asyncio.get_running_loop()
    retry: asyncio.Future[None] = loop.create_future()

    def on_response(is_success: bool) -> None:
        if is_success:
            _set(succeeded)
        else:
            loop.call_later(BACKOFF_SECONDS if endpoint.is_connected else 0, _set, retry)

    endpoint.call(*call, on_response)
    await asyncio.wait([succeeded, retry], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    return succeeded.done()


def _set(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)


async def _connect(endpoint: Endpoint, address: str) -> None:
    host, _, port = address.rpartition(":")
    await asyncio.get_running_loop().create_connection(lambda: endpoint, host, int(port))


@cache
def _head(method: str, message_bytes: int) -> tuple[bytes, bytes]:
    return head_of("etcd", f"/etcdserverpb.KV/{method}", message_bytes)
