"""A three-node zdynamo cluster with N=3 and R=W=2."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import cycle

from harness.cluster import running_cluster

from benchmarks.systems.system import (
    FILL_IN_FLIGHT,
    KEYS,
    NAMES,
    VALUE,
    VALUE_BYTES,
    Sample,
    SystemFailed,
    Workload,
    sample,
)
from zdynamo.admin.rpc import topology_of
from zdynamo.client import AsyncClient, Client
from zdynamo.devtools.load import BUCKET, LoadGenerator
from zdynamo.errors import RequestError


class Zdynamo:
    """Drives a cluster with the load generator of `zdynamo bench`, or with `AsyncClient`."""

    def __init__(self, address: str) -> None:
        """Write every key once. Raises: SystemFailed."""
        self._address = address
        self._generator = partial(LoadGenerator, topology_of(address, 5_000), keys=KEYS, value_bytes=VALUE_BYTES)
        with self._generator() as load:
            if errors := load.measure("put", FILL_IN_FLIGHT, requests=KEYS).errors:
                raise SystemFailed(f"zdynamo failed to store the initial keys: {', '.join(errors)}")

    def measure(self, workload: Workload, seconds: float) -> Sample:
        if workload.driver != "async":
            with self._generator(clients=workload.clients) as load:
                return sample(partial(_run_generator, load, workload), seconds)
        client = AsyncClient(self._address)
        try:
            return sample(lambda duration: asyncio.run(run_tasks(client, workload, duration)), seconds)
        finally:
            asyncio.run(client.close())

    def read_back(self, name: str) -> bytes:
        with Client(self._address) as client:
            return bytes(client.get(name, bucket=BUCKET).value)


def _run_generator(load: LoadGenerator, workload: Workload, seconds: float) -> tuple[list[float], int]:
    measured = load.measure(workload.op, workload.in_flight, seconds=seconds)
    return load.latencies, sum(measured.errors.values())


async def run_tasks(
    client: AsyncClient, workload: Workload, seconds: float, keys: Sequence[str] = NAMES, bucket: str = BUCKET
) -> tuple[list[float], int]:
    """Run one task per request in flight. Return the latencies and the number of errors."""
    latencies: list[float] = []
    names, end = cycle(keys), time.perf_counter() + seconds
    ops = cycle(["put", "get"] if workload.op == "mixed" else [workload.op])

    async def run_task() -> int:
        errors = 0
        while (started := time.perf_counter()) < end:
            try:
                if next(ops) == "put":
                    await client.put(next(names), VALUE, bucket=bucket)
                else:
                    await client.get(next(names), bucket=bucket)
                latencies.append(time.perf_counter() - started)
            except RequestError:
                errors += 1
        return errors

    return latencies, sum(await asyncio.gather(*(run_task() for _ in range(workload.in_flight))))


@contextmanager
def zdynamo(*, fsync: bool) -> Iterator[Zdynamo]:
    """Start and fill a cluster, in memory or with fsync before each acknowledgement.

    Raises: ClusterFailed, SystemFailed.
    """
    environment = {"ZDYNAMO_STORAGE_DURABILITY": "always"} if fsync else {}
    with running_cluster("peers", memory=not fsync, environment=environment) as cluster:
        yield Zdynamo(cluster.addresses[0])
