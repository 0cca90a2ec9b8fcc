"""Check that memory levels off while the consumers of watches have stopped.

A Python client and an HTTP client watch a prefix and stop reading, while its keys are overwritten.

Exits with 1 if a request fails, or if the memory of the node, the client or the HTTP gateway does not level off.

    tools/bench.py watch
    tools/bench.py watch --seconds 60 --json
"""

import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from multiprocessing import get_context
from multiprocessing.synchronize import Event
from urllib.request import urlopen

import psutil
from harness.background import background_process
from harness.cluster import READY_SECONDS, KillableCluster, running_cluster, wait_until
from harness.measurement import Keys, Seconds, load_generator, measure_without_errors
from harness.output import show_rows, show_summary, track
from harness.resources import MIB
from msgspec import Struct

from zdynamo.client import Client
from zdynamo.devtools.load import BUCKET
from zdynamo.devtools.local_cluster import HOST, ClusterFailed

PREFIX = "key-"  # Of the load generator's keys.
VALUE_BYTES = 1_000
IN_FLIGHT = 16
INTERVALS = 4  # Memory is sampled at the start and after each interval.
LATE_GROWTH_MIB_MAX = 4  # Allocators add some memory. A queue of the missed values would add tens of MiB.


class Options(Struct):
    keys: Keys = 2_000
    seconds: Seconds = 16.0


class Memory(Struct):
    """One process's resident memory at equal intervals after the consumers stopped."""

    process: str
    mib: list[float]

    @property
    def late_growth_mib(self) -> float:
        """The growth during the second half of the run."""
        return self.mib[-1] - self.mib[len(self.mib) // 2]


class Result(Struct):
    seconds: float
    puts: int
    memory: list[Memory]

    @property
    def problems(self) -> list[str]:
        growing = [each for each in self.memory if each.late_growth_mib > LATE_GROWTH_MIB_MAX]
        return [f"{each.process}: memory grew by {each.late_growth_mib:.1f} MiB in the second half" for each in growing]

    @property
    def holds(self) -> bool:
        return not self.problems


def run(options: Options) -> Result:
    with running_cluster("watch", http=True) as cluster:
        return _measure(cluster, options.keys, options.seconds)


def show(result: Result) -> None:
    times = [f"{result.seconds * step / INTERVALS:g} S" for step in range(INTERVALS + 1)]
    show_rows(("MEMORY MIB", *times), ([each.process, *each.mib] for each in result.memory))
    print()
    show_summary({"puts while the consumers were stopped": result.puts})


def _measure(cluster: KillableCluster, keys: int, seconds: float) -> Result:
    """Overwrite keys that a Python consumer and an HTTP consumer watch without reading. Raises: ClusterFailed."""
    node = cluster.children[0]
    assert node.process
    [sidecar] = [child for child in psutil.Process(node.process.pid).children() if "zdynamo.http" in child.cmdline()]
    with load_generator(cluster, keys, VALUE_BYTES) as load:
        load.fill()
        with _unread_stream(node.port + 3), _stopped_client(cluster.addresses) as client:
            processes = {"Node": psutil.Process(node.process.pid), "Python client": client, "HTTP sidecar": sidecar}
            samples, puts = [_memory_mib(processes)], 0
            for _ in track(range(INTERVALS), "stopped consumers"):
                puts += measure_without_errors(load, "put", IN_FLIGHT, seconds / INTERVALS).requests
                samples.append(_memory_mib(processes))
    return Result(seconds, puts, [Memory(name, [sample[name] for sample in samples]) for name in processes])


def _memory_mib(processes: dict[str, psutil.Process]) -> dict[str, float]:
    return {name: process.memory_info().rss / MIB for name, process in processes.items()}


@contextmanager
def _stopped_client(addresses: Sequence[str]) -> Iterator[psutil.Process]:
    """Start a process that watches the prefix, and yield it once it has synced and stopped reading."""
    synced = get_context("spawn").Event()
    with background_process(_sync_and_stop, synced, addresses) as process:
        wait_until(synced.is_set)
        yield psutil.Process(process.pid)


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
