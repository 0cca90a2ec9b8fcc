"""The CPU cost of idle watches, and the memory cost of consumers that have stopped."""

import asyncio
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing import get_context
from multiprocessing.synchronize import Event
from urllib.request import urlopen

import psutil
from harness.background import background_process
from harness.cluster import READY_SECONDS, KillableCluster, node_status, wait_until
from harness.measurement import load_generator, measure_without_errors
from harness.output import track
from harness.resources import MIB, cores_used, processes_of
from msgspec import Struct

from zdynamo.client import AsyncClient, Client
from zdynamo.devtools.load import BUCKET
from zdynamo.devtools.local_cluster import HOST, ClusterFailed

PREFIX = "key-"  # Of the load generator's keys.
VALUE_BYTES = 1_000
IN_FLIGHT = 16
INTERVALS = 4  # Memory is sampled at the start and after each interval.


class Idle(Struct):
    """The CPU use of the node that idle watches affect most, in percent of a core."""

    watches: int
    without_percent: float
    with_percent: float


class Memory(Struct):
    """One process's resident memory at equal intervals after the consumers stopped."""

    process: str
    mib: list[float]

    @property
    def late_growth_mib(self) -> float:
        """The growth during the second half of the run."""
        return self.mib[-1] - self.mib[len(self.mib) // 2]


class Stopped(Struct):
    seconds: float
    puts: int
    memory: list[Memory]


def measure_idle(cluster: KillableCluster, watches: int, seconds: float) -> Idle:
    """Measure each node's CPU use without and with key watches. Raises: ClusterFailed."""
    without = _cpu_percent(cluster, seconds)
    with _consumer(_watch_keys, cluster.addresses, watches):
        watched = _cpu_percent(cluster, seconds)
        if (subscribed := min(_subscriptions(cluster))) < watches:
            raise ClusterFailed(f"a node has {subscribed} subscriptions instead of {watches}")
    return Idle(watches, *max(zip(without, watched, strict=True), key=lambda pair: pair[1] - pair[0]))


def measure_stopped(cluster: KillableCluster, keys: int, seconds: float) -> Stopped:
    """Overwrite keys that a Python consumer and an HTTP consumer watch without reading. Raises: ClusterFailed."""
    node = cluster.children[0]
    assert node.process
    [sidecar] = [child for child in psutil.Process(node.process.pid).children() if "zdynamo.http" in child.cmdline()]
    with load_generator(cluster, keys, VALUE_BYTES) as load:
        load.fill()
        with _unread_stream(node.port + 3), _consumer(_sync_and_stop, cluster.addresses) as client:
            processes = {"Node": psutil.Process(node.process.pid), "Python client": client, "HTTP sidecar": sidecar}
            samples, puts = [_memory_mib(processes)], 0
            for _ in track(range(INTERVALS), "stopped consumers"):
                puts += measure_without_errors(load, "put", IN_FLIGHT, seconds / INTERVALS).requests
                samples.append(_memory_mib(processes))
    return Stopped(seconds, puts, [Memory(name, [sample[name] for sample in samples]) for name in processes])


def _cpu_percent(cluster: KillableCluster, seconds: float) -> list[float]:
    first = {node: node.sample() for node in processes_of(cluster)}
    time.sleep(seconds)
    return [100 * cores_used(sample, node.sample()) for node, sample in first.items()]


def _memory_mib(processes: dict[str, psutil.Process]) -> dict[str, float]:
    return {name: process.memory_info().rss / MIB for name, process in processes.items()}


def _subscriptions(cluster: KillableCluster) -> list[int]:
    return [node_status(child).counters.get("watch.subscriptions", 0) for child in cluster.children]


@contextmanager
def _consumer(target: Callable[..., None], *arguments: object) -> Iterator[psutil.Process]:
    """Run `target(synced, *arguments)` in a new process, and yield the process once it has set `synced`."""
    synced = get_context("spawn").Event()
    with background_process(target, synced, *arguments) as process:
        wait_until(synced.is_set)
        yield psutil.Process(process.pid)


def _watch_keys(synced: Event, addresses: Sequence[str], count: int) -> None:
    """Keep `count` watches open on absent keys."""
    waiting = set(range(count))

    async def consume(client: AsyncClient, number: int) -> None:
        async for event in client.watch(f"idle-{number}"):
            if event.type == "synced":
                waiting.discard(number)
            if not waiting:
                synced.set()

    async def consume_all() -> None:
        async with AsyncClient(*addresses) as client:
            await asyncio.gather(*(consume(client, number) for number in range(count)))

    asyncio.run(consume_all())


def _sync_and_stop(synced: Event, addresses: Sequence[str]) -> None:
    with Client(*addresses) as client, client.watch(prefix=PREFIX, bucket=BUCKET) as watch:
        next(event for event in watch if event.type == "synced")
        synced.set()
        signal.pause()


@contextmanager
def _unread_stream(port: int) -> Iterator[None]:
    """Open an event stream, read it up to `synced`, and leave the rest unread. Raises: ClusterFailed."""
    with urlopen(f"http://{HOST}:{port}/v1/buckets/{BUCKET}/watch?prefix={PREFIX}", timeout=READY_SECONDS) as stream:
        if b"event: synced\n" not in stream:
            raise ClusterFailed("the event stream ended before it was synced")
        yield
