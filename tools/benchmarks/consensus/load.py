"""The load loop and the write gap measurement, which are identical for zdynamo and etcd."""

import selectors
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import islice, pairwise
from threading import Event
from typing import Literal, Protocol

from harness.background import background_thread
from harness.cluster import wait_until
from msgspec import Struct

from benchmarks.systems.system import Connection, receive

Operation = Literal["put", "get", "increment"]
Failure = Literal["kill", "freeze"]
Acknowledged = tuple[float, float]  # The start and end of a successful write, by `time.perf_counter`.

STEADY_WRITES = 20  # This many writes must succeed before a failure, and this many of those that start after it.


class Lane(Struct):
    """A connection, the keys that it requests, and its number of requests in flight."""

    connection: Connection  # Its `send` takes keys, and encodes one request for each.
    keys: Iterator[bytes]
    in_flight: int


class Store(Protocol):
    """A running three-node cluster. The *proposer* of a key is zdynamo's first owner of the key, or etcd's leader."""

    def proposers(self) -> list[int]:
        """Return the ports of all nodes that propose writes."""

    def proposer_of(self, key: bytes) -> int:
        """Return the port of the key's proposer."""

    def connect(self, port: int, operation: Operation) -> Connection:
        """Open a connection that applies `operation` to the keys passed to its `send`."""

    def read_counter(self, key: bytes) -> int:
        """Read a counter independently of the benchmark connections."""

    def write_until(self, stop: Event, key: bytes, acknowledged: list[Acknowledged], errors: list[str]) -> None:
        """Write to `key` until `stop` is set, and record the outcomes."""

    def failing(self, key: bytes, failure: Failure) -> AbstractContextManager[None]:
        """Kill or freeze the key's proposer. On exit, restore the node and wait until the cluster is healthy."""


def run_lanes(lanes: Sequence[Lane], seconds: float) -> tuple[list[float], int]:
    """Send for `seconds` or until the keys run out. Return the latencies and the number of errors."""
    by_connection = {lane.connection: lane for lane in lanes}
    idle = {lane.connection: lane.in_flight for lane in lanes}
    latencies: list[float] = []
    sent = errors = 0
    end = time.perf_counter() + seconds
    with selectors.DefaultSelector() as selector:
        for connection in by_connection:
            selector.register(connection.socket, selectors.EVENT_READ, connection)
        while True:
            while idle and (now := time.perf_counter()) < end:
                connection, count = idle.popitem()
                if keys := list(islice(by_connection[connection].keys, count)):
                    connection.send(keys, now)
                    sent += len(keys)
            if len(latencies) + errors == sent:
                return latencies, errors
            for connection, received in receive(selector):
                now = time.perf_counter()
                succeeded, failed = connection.parse(received)
                latencies += [now - started for started in succeeded]
                errors += failed
                if succeeded or failed:
                    idle[connection] = len(succeeded) + failed


def measure_gap(store: Store, key: bytes, failure: Failure) -> tuple[float, int]:
    """Fail the key's proposer during writes. Return the write gap in milliseconds and the number of failed writes."""
    acknowledged: list[Acknowledged] = []
    errors: list[str] = []
    with background_thread(store.write_until, key, acknowledged, errors):
        wait_until(lambda: len(acknowledged) >= STEADY_WRITES)
        before = time.perf_counter()
        with store.failing(key, failure):
            failed = time.perf_counter()
            wait_until(lambda: sum(started > failed for started, _ in acknowledged) >= STEADY_WRITES)
            return longest_gap_ms([ended for _, ended in acknowledged], before), len(errors)


def longest_gap_ms(ends: Sequence[float], since: float) -> float:
    """Return the longest interval between consecutive acknowledgements that ends after `since`."""
    return 1000 * max(later - earlier for earlier, later in pairwise(ends) if later > since)
