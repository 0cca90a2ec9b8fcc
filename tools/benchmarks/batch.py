"""Compare the keys per second of get_many and put_many with single-key calls and with bare ZeroMQ.

Starts three in-memory nodes. Each thread of one client keeps one call in flight, first with one key per call and then
with many. The baseline (`tools/bench.py ceiling`) has 64 single-key requests in flight. The measurements alternate
so that machine noise affects them equally, and the median is reported.

    tools/bench.py batch
    tools/bench.py batch --in-flight 4 16 --keys 100 --seconds 2 --json
"""

import argparse
import os
import statistics
import threading
import time
from collections.abc import Callable, Mapping
from itertools import count

from harness.cluster import running_cluster
from harness.verdict import conclude
from msgspec import Struct, to_builtins

from benchmarks.throughput import ceiling_ops_s
from zdynamo.client import Client
from zdynamo.console import show_table
from zdynamo.errors import RequestError, ZdynamoError

BUCKET = "many"
NAMES = 10_000  # different keys
BARE_IN_FLIGHT = 64  # Concurrent requests of the baseline.
FAR = 7_919  # Offset between threads. Coprime to NAMES, so that threads use different keys.


class Row(Struct):
    """One operation at one number of calls in flight."""

    op: str
    in_flight: int
    single_keys_s: float
    many_keys_s: float
    of_bare: float  # `many_keys_s` divided by the baseline's operations per second.
    errors: int


class Comparison(Struct):
    """The results of a run."""

    results: list[Row]

    @property
    def holds(self) -> bool:
        return not any(row.errors for row in self.results)


class Bench:
    """Generates load from several threads that share one client."""

    def __init__(self, client: Client, keys: int, value_bytes: int) -> None:
        self.errors = 0
        self._client = client
        self._keys = keys
        self._value = os.urandom(value_bytes)
        self._names = [f"key-{number:07d}" for number in range(NAMES)]

    def fill(self) -> None:
        for start in range(0, NAMES, 1_000):
            self._client.put_many(dict.fromkeys(self._names[start : start + 1_000], self._value), bucket=BUCKET)

    def keys_a_second(self, op: str, in_flight: int, seconds: float, many: bool) -> float:
        call: Callable[[list[str]], None] = getattr(self, f"_{op}_many" if many else f"_{op}")
        keys = self._keys if many else 1
        end = time.perf_counter() + seconds
        done = [0] * in_flight

        def work(thread: int) -> None:
            for turn in count(thread * FAR):
                at = turn * keys % (NAMES - keys + 1)
                call(self._names[at : at + keys])
                if time.perf_counter() >= end:
                    return
                done[thread] += keys

        threads = [threading.Thread(target=work, args=[thread]) for thread in range(in_flight)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return sum(done) / seconds

    def _get(self, keys: list[str]) -> None:
        try:
            self._client.get(keys[0], bucket=BUCKET)
        except RequestError:
            self.errors += 1

    def _put(self, keys: list[str]) -> None:
        try:
            self._client.put(keys[0], self._value, bucket=BUCKET)
        except RequestError:
            self.errors += 1

    def _get_many(self, keys: list[str]) -> None:
        self._count(self._client.get_many(keys, bucket=BUCKET))

    def _put_many(self, keys: list[str]) -> None:
        self._count(self._client.put_many(dict.fromkeys(keys, self._value), bucket=BUCKET))

    def _count(self, answers: Mapping[str, object]) -> None:
        self.errors += sum(isinstance(answer, ZdynamoError) for answer in answers.values())


def measure(bench: Bench, op: str, in_flight: int, given: argparse.Namespace) -> Row:
    bench.errors = 0
    single, many, bare = [], [], []
    for _ in range(given.rounds):
        single.append(bench.keys_a_second(op, in_flight, given.seconds, many=False))
        many.append(bench.keys_a_second(op, in_flight, given.seconds, many=True))
        bare.append(ceiling_ops_s(op, BARE_IN_FLIGHT, given.seconds, NAMES, given.value_bytes))
    together = statistics.median(many)
    ratio = round(together / statistics.median(bare), 2)
    return Row(op, in_flight, round(statistics.median(single)), round(together), ratio, bench.errors)


def compare(given: argparse.Namespace) -> Comparison:
    """Start a cluster and measure both operations at each concurrency level. Raises: ClusterFailed."""
    with running_cluster("many") as cluster, Client(*cluster.addresses) as client:
        bench = Bench(client, given.keys, given.value_bytes)
        bench.fill()
        return Comparison([measure(bench, op, level, given) for op in ("get", "put") for level in given.in_flight])


def show(comparison: Comparison) -> None:
    columns = ("OP", "CALLS IN FLIGHT", "KEYS/S, 1 A CALL", "KEYS/S, MANY A CALL", "OF BARE ZEROMQ", "ERRORS")
    show_table(columns, [(*to_builtins(row).values(),) for row in comparison.results], right=columns[1:])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 4, 16], help="calls in flight")
    parser.add_argument("--keys", type=int, default=100, help="keys per batch call; default %(default)s")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of a measurement; default %(default)s")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds; default %(default)s")
    parser.add_argument("--value-bytes", type=int, default=100, help="value size; default %(default)s")
    parser.add_argument("--json", action="store_true", help="print JSON")
    given = parser.parse_args()
    return conclude(lambda: compare(given), show, as_json=given.json)
