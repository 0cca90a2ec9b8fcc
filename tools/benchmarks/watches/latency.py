"""The time from a put to its watch event, and the latency of a get, on zdynamo and etcd."""

import select
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from statistics import median
from typing import Protocol

from harness.cluster import READY_SECONDS, running_cluster
from harness.measurement import percentile
from harness.output import track
from msgspec import Struct

from benchmarks.systems.etcd import Etcd, followers_and_leader, running_members
from benchmarks.systems.grpc import field_of, framed, head_of, message_of
from benchmarks.systems.system import NAMES, RECEIVE_BYTES, TIMEOUT_SECONDS, VALUE_BYTES, SystemFailed
from zdynamo.client import Client
from zdynamo.devtools.local_cluster import HOST

KEY = NAMES[0].encode()
BUCKETS = {"zdynamo": "default", "zdynamo, linearizable": "exact"}
CYCLE_PAUSE_SECONDS = 0.03  # Between two puts to one system. A node notifies a watch at most every 20 ms.
WARM_UP_CYCLES = 5
TIMEOUT_MS = int(TIMEOUT_SECONDS * 1000)


class Latency(Struct):
    """One system's latencies in milliseconds."""

    system: str
    event_p50_ms: float
    event_p99_ms: float
    get_p50_ms: float
    get_p99_ms: float
    ratio: float  # The median time to the event, divided by the median latency of a get.


class Watched(Protocol):
    """A system with a watch on `KEY`, and a separate connection for puts and gets."""

    def put_to_event(self, value: bytes) -> float:
        """Put a value, and return the seconds from before the put until the watch has delivered the value."""

    def get(self) -> None:
        """Read the key."""


class ZdynamoWatched:
    """Implements `Watched` with two `Client` objects."""

    def __init__(self, writer: Client, watcher: Client, bucket: str) -> None:
        self._writer = writer
        self._bucket = bucket
        self._watch = watcher.watch(KEY, bucket=bucket)
        while (event := self._watch.next(TIMEOUT_MS)) and event.type != "synced":
            pass

    def put_to_event(self, value: bytes) -> float:
        started = time.perf_counter()
        put = self._writer.submit_put(KEY, value, bucket=self._bucket)
        while event := self._watch.next(TIMEOUT_MS):
            if event.found and value in event.found.siblings:
                elapsed = time.perf_counter() - started
                put.result()
                return elapsed
        raise SystemFailed(f"zdynamo delivered no event within {TIMEOUT_SECONDS:.0f} s")

    def get(self) -> None:
        self._writer.get(KEY, bucket=self._bucket)


class EtcdWatch(Etcd):
    """A gRPC watch stream for `KEY`."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._calls.bodies = self._bodies = list[bytes]()
        create = framed(field_of(1, field_of(1, KEY)))
        self._calls.begin(head_of(HOST, "/etcdserverpb.Watch/Watch", len(create)), 1, create, 0.0)
        self._flush()
        self.wait_for(b"\x18\x01")  # The field `created` of the first response.

    def wait_for(self, content: bytes) -> None:
        """Wait until the stream has delivered these bytes. Raises: SystemFailed."""
        while content not in b"".join(self._bodies):
            _receive(self)
        self._bodies.clear()


class EtcdWatched:
    """Implements `Watched` with two connections to the leader."""

    def __init__(self, writer: Etcd, watch: EtcdWatch) -> None:
        self._writer = writer
        self._watch = watch

    def put_to_event(self, value: bytes) -> float:
        started = time.perf_counter()
        self._writer.send([message_of(KEY, value)], started)
        self._watch.wait_for(value)
        elapsed = time.perf_counter() - started
        self._wait_for_response()
        return elapsed

    def get(self) -> None:
        self._writer.send([message_of(KEY)], 0.0)
        self._wait_for_response()

    def _wait_for_response(self) -> None:
        while not _receive(self._writer):
            pass


def _receive(connection: Etcd) -> bool:
    """Wait for data and parse it. Return True if a call has succeeded. Raises: SystemFailed."""
    is_readable = select.select([connection.socket], [], [], TIMEOUT_SECONDS)[0]
    if not is_readable or not (received := connection.socket.recv(RECEIVE_BYTES)):
        raise SystemFailed(f"etcd closed the connection, or did not respond within {TIMEOUT_SECONDS:.0f} s")
    succeeded, failed = connection.parse(received)
    if failed:
        raise SystemFailed("a request to etcd failed")
    return bool(succeeded)


@contextmanager
def zdynamo() -> Iterator[dict[str, Watched]]:
    """Start three nodes on RocksDB, and yield a watch on each bucket of `BUCKETS`."""
    with running_cluster("watch", memory=False) as cluster:
        connect = partial(Client, *cluster.addresses, deadline_ms=int(READY_SECONDS * 1000))
        with connect() as writer, connect() as watcher:
            writer.create_bucket("exact", consistency="linearizable")
            yield {name: ZdynamoWatched(writer, watcher, bucket) for name, bucket in BUCKETS.items()}


@contextmanager
def etcd(program: str) -> Iterator[Watched]:
    """Start three etcd members, and yield a watch on the leader."""
    with running_members(program) as members, ExitStack() as stack:
        leader = followers_and_leader(members)[-1]
        yield EtcdWatched(stack.enter_context(closing(Etcd(leader))), stack.enter_context(closing(EtcdWatch(leader))))


def measure(systems: Mapping[str, Watched], samples: int) -> list[Latency]:
    """Time a put's event and a get on each system in turn. The same pause precedes every operation."""
    pause_s = CYCLE_PAUSE_SECONDS / (2 * len(systems))
    events: dict[str, list[float]] = {name: [] for name in systems}
    gets: dict[str, list[float]] = {name: [] for name in systems}
    for cycle in track(range(WARM_UP_CYCLES + samples), "put to event"):
        for name, system in systems.items():
            time.sleep(pause_s)
            events[name].append(1e3 * system.put_to_event(b"%0*d" % (VALUE_BYTES, cycle)))
            time.sleep(pause_s)
            gets[name].append(1e3 * _seconds_of(system.get))
    return [summarize(name, events[name][WARM_UP_CYCLES:], gets[name][WARM_UP_CYCLES:]) for name in systems]


def summarize(system: str, events_ms: list[float], gets_ms: list[float]) -> Latency:
    event, get = median(events_ms), median(gets_ms)
    return Latency(system, event, percentile(events_ms, 0.99), get, percentile(gets_ms, 0.99), event / get)


def _seconds_of(operation: Callable[[], None]) -> float:
    started = time.perf_counter()
    operation()
    return time.perf_counter() - started
