"""Compare the keys per second of get_many and put_many with single-key calls and with bare ZeroMQ.

Starts three in-memory nodes. Each thread of one client keeps one call in flight, first with one key per call and then
with many. The baseline (`tools/bench.py ceiling`) has 64 single-key requests in flight. The measurements alternate
so that machine noise affects them equally, and the median is reported.

    tools/bench.py batch
    tools/bench.py batch --in-flight 4 16 --keys 100 --seconds 2 --json
"""

import os
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Annotated

from harness.cluster import running_cluster
from harness.measurement import Rounds, Seconds, ValueBytes, alternate
from harness.output import show_rows
from msgspec import Struct

from benchmarks import ceiling
from zdynamo.client import Client
from zdynamo.console import WrongUsage
from zdynamo.errors import RequestError, ZdynamoError

BUCKET = "many"
KEYS = 10_000
BARE_IN_FLIGHT = 64  # Concurrent requests of the baseline.
THREAD_OFFSET = 7_919  # Coprime to KEYS, so that threads use different keys.


class Options(Struct):
    in_flight: Annotated[Sequence[int], "numbers of concurrent calls"] = (1, 4, 16)
    keys: Annotated[int, "keys per batch call"] = 100
    seconds: Seconds = 1.0
    rounds: Rounds = 5
    value_bytes: ValueBytes = 100


class Row(Struct):
    """Single-key and batched throughput for one operation at one concurrency level."""

    op: str
    in_flight: int
    single_keys_s: float
    many_keys_s: float
    ratio: float  # `many_keys_s` divided by `single_keys_s`.
    of_bare: float  # `many_keys_s` divided by the baseline's operations per second.
    errors: int


class Comparison(Struct):
    """The batch size, value size and results of a run. `holds` is True if no request failed."""

    keys_a_call: int
    value_bytes: int
    results: list[Row]

    @property
    def holds(self) -> bool:
        return not any(row.errors for row in self.results)


class ClientLoad:
    """Generates load from several threads that share one client."""

    def __init__(self, client: Client, options: Options) -> None:
        self.errors = 0
        self._client = client
        self._options = options
        self._value = os.urandom(options.value_bytes)
        self._names = [f"key-{number:07d}" for number in range(KEYS)]

    def fill(self) -> None:
        for start in range(0, KEYS, 1_000):
            self._call_batch("put", self._names[start : start + 1_000])

    def keys_per_second(self, op: str, in_flight: int, *, batched: bool) -> float:
        call, size = (self._call_batch, self._options.keys) if batched else (self._call_single, 1)
        deadline = time.perf_counter() + self._options.seconds

        def work(thread: int) -> int:
            calls = 0
            while True:
                start = (thread * THREAD_OFFSET + calls) * size % (KEYS - size + 1)
                call(op, self._names[start : start + size])
                if time.perf_counter() >= deadline:
                    return calls * size
                calls += 1

        with ThreadPoolExecutor(in_flight) as pool:
            return sum(pool.map(work, range(in_flight))) / self._options.seconds

    def _call_single(self, op: str, keys: list[str]) -> None:
        try:
            if op == "put":
                self._client.put(keys[0], self._value, bucket=BUCKET)
            else:
                self._client.get(keys[0], bucket=BUCKET)
        except RequestError:
            self.errors += 1

    def _call_batch(self, op: str, keys: list[str]) -> None:
        if op == "put":
            results: Mapping[str, object] = self._client.put_many(
                dict.fromkeys(keys, self._value), bucket=BUCKET, return_exceptions=True
            )
        else:
            results = self._client.get_many(keys, bucket=BUCKET, return_exceptions=True)
        self.errors += sum(isinstance(result, ZdynamoError) for result in results.values())


def measure(load: ClientLoad, op: str, in_flight: int, options: Options) -> Row:
    load.errors = 0
    baseline = ceiling.Options(op, BARE_IN_FLIGHT, options.seconds, options.value_bytes, KEYS)
    measurements = {
        "single": lambda: load.keys_per_second(op, in_flight, batched=False),
        "batched": lambda: load.keys_per_second(op, in_flight, batched=True),
        "bare": lambda: ceiling.run(baseline).ops_s,
    }
    single, batched, bare = map(median, alternate(options.rounds, measurements, f"{op}:{in_flight}").values())
    speedup = round(batched / single, 1) if single else 0.0
    return Row(op, in_flight, round(single), round(batched), speedup, round(batched / bare, 2), load.errors)


def run(options: Options) -> Comparison:
    if options.keys > KEYS:
        raise WrongUsage(f"--keys is {options.keys}: use at most {KEYS}")
    with running_cluster("batch") as cluster, Client(*cluster.addresses) as client:
        load = ClientLoad(client, options)
        load.fill()
        rows = [measure(load, op, level, options) for op in ("get", "put") for level in options.in_flight]
    return Comparison(options.keys, options.value_bytes, rows)


def show(comparison: Comparison) -> None:
    show_rows(("OP", "IN FLIGHT", "SINGLE KEYS/S", "BATCHED", "VS SINGLE", "VS BARE", "ERRORS"), comparison.results)
