"""Measure how fast background work completes under steady client load, and how much it delays the clients.

Three RocksDB nodes store the keys. The tool measures their maximum rate of gets and puts in equal shares, and then
sends half of that rate regardless of the responses (an open loop). Latencies count from the intended send time.

  refill  One node loses its disk and recovers, first without clients and then under load.
  expiry  A wave of keys expires at the same time. Only the seconds in which nodes remove them are measured.

The undisturbed latency is measured before and after the work. Exits with 1 if a request failed, the 99th percentile
more than tripled, or the refill fell below a quarter of its idle speed.

    tools/bench.py throttle                      a million keys of 100 bytes, and a wave of 100,000
    tools/bench.py throttle --work refill --keys 200000 --json
"""

import gc
import shutil
import time
from collections.abc import Callable, Sequence
from itertools import pairwise
from threading import Event
from typing import Annotated, Literal

from harness.background import background_thread
from harness.cluster import KillableCluster, description_of, has_recovered, kill, wait_until
from harness.large_data import large_cluster, put_expiring, start_and_count
from harness.measurement import Keys, load_generator, measure_without_errors, percentile
from harness.output import show_rows
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.rebalance.impact import TIMEOUT_SECONDS
from zdynamo.console import note
from zdynamo.devtools.load import LoadGenerator
from zdynamo.devtools.local_cluster import ClusterFailed

Work = Literal["refill", "expiry"]
Counters = list[dict[str, int]]  # Of each node.

IN_FLIGHT = 256  # While the maximum rate is measured.
SLOWDOWN_MAX = 3.0
SPEED_SHARE_MIN = 0.25
POLL_SECONDS = 0.5


class Options(Struct):
    work: Annotated[Sequence[Work], "background work to measure"] = ("refill", "expiry")
    keys: Keys = 1_000_000
    expiring: Annotated[int, "number of keys in the wave"] = 100_000
    load: Annotated[float, "client rate, as a share of the maximum"] = 0.5
    seconds: Annotated[float, "duration of each undisturbed measurement"] = 5.0


class Row(Struct):
    """One kind of background work, and the latency of the clients without and during it."""

    work: Work
    keys: int
    idle_s: float | None  # The duration without clients, if it was measured.
    loaded_s: float
    undisturbed_p50_ms: float
    p50_ms: float
    undisturbed_p99_ms: float
    p99_ms: float


class Result(CheckedResult):
    keys: int
    maximum_ops_s: float = 0.0
    ops_s: float = 0.0  # The rate of the clients.
    results: list[Row] = []


class Poll(Struct):
    """The nodes' counters at one time, and the number of requests that had completed by then."""

    at_s: float
    completed: int
    counters: Counters


class Clients:
    """Steady load on a cluster."""

    def __init__(self, cluster: KillableCluster, load: LoadGenerator, result: Result) -> None:
        self._cluster, self._load, self._result = cluster, load, result
        self.polls: list[Poll] = []  # Of the latest run.

    def run_for(self, seconds: float) -> list[float]:
        end_s = time.monotonic() + seconds
        return self.run_until(lambda _: time.monotonic() >= end_s)

    def run_until(self, is_done: Callable[[Counters], bool]) -> list[float]:
        """Send requests until the nodes' counters satisfy `is_done`, and return the latencies in seconds."""
        self.polls, self._load.latencies, done = [], [], Event()
        with background_thread(self._poll, is_done, done):
            measurement = self._load.measure_at_rate("mixed", self._result.ops_s, done.is_set)
        if not is_done(self.polls[-1].counters):
            raise ClusterFailed(f"the background work did not complete within {TIMEOUT_SECONDS:.0f} s")
        self._result.problems += [f"{count:,} requests failed: {kind}" for kind, count in measurement.errors.items()]
        return self._load.latencies

    def _poll(self, stop: Event, is_done: Callable[[Counters], bool], done: Event) -> None:
        deadline_s = time.monotonic() + TIMEOUT_SECONDS
        while not done.is_set():
            counters = [status.counters if status else {} for status in map(description_of, self._cluster.children)]
            self.polls.append(Poll(time.monotonic(), len(self._load.latencies), counters))
            if is_done(counters) or time.monotonic() > deadline_s or stop.wait(POLL_SECONDS):
                done.set()


def run(options: Options) -> Result:
    """Measure each kind of work on one cluster. Raises: ClusterFailed, RequestError."""
    result = Result(options.keys)
    with large_cluster("throttle", keys=options.keys) as cluster:
        start_and_count(cluster, options.keys)
        with load_generator(cluster, options.keys) as load:
            gc.freeze()  # A collection that visits every key name would be counted as the store's latency.
            result.maximum_ops_s = measure_without_errors(load, "mixed", IN_FLIGHT, options.seconds).ops_s
            result.ops_s = round(result.maximum_ops_s * options.load)
            clients = Clients(cluster, load, result)
            for work in options.work:
                note(f"measuring {work} at {result.ops_s:,.0f} requests per second")
                result.results.append((_refill if work == "refill" else _expiry)(cluster, clients, options))
    for row in result.results:
        if row.p99_ms > SLOWDOWN_MAX * row.undisturbed_p99_ms:
            result.problems.append(f"{row.work}: the p99 rose {row.p99_ms / row.undisturbed_p99_ms:.1f} times")
        if row.idle_s and row.idle_s / row.loaded_s < SPEED_SHARE_MIN:
            result.problems.append(f"{row.work}: the speed fell to {row.idle_s / row.loaded_s:.0%} of the idle speed")
    return result


def _refill(cluster: KillableCluster, clients: Clients, options: Options) -> Row:
    _replace_disk(cluster)
    idle_s = wait_until(lambda: _has_recovered_after_pause(cluster), TIMEOUT_SECONDS)
    undisturbed = clients.run_for(options.seconds)
    _replace_disk(cluster)
    during = clients.run_until(lambda counters: counters[-1].get("partitions.recovering") == 0)
    loaded_s = clients.polls[-1].at_s - clients.polls[0].at_s
    undisturbed += clients.run_for(options.seconds)
    return Row("refill", options.keys, idle_s, loaded_s, *_percentiles(undisturbed, during))


def _replace_disk(cluster: KillableCluster) -> None:
    """Erase the last node, and return when it has begun to recover."""
    victim = cluster.children[-1]
    kill(victim)
    shutil.rmtree(victim.data)
    cluster.restart(victim)
    wait_until(lambda: "partitions.recovering" in getattr(description_of(victim), "counters", ()))


def _has_recovered_after_pause(cluster: KillableCluster) -> bool:
    time.sleep(POLL_SECONDS / 5)  # Frequent status requests would slow the node down.
    return has_recovered(cluster.children[-1])


def _expiry(cluster: KillableCluster, clients: Clients, options: Options) -> Row:
    expires_at_s = time.time() + 2 * options.seconds + options.expiring / 10_000
    put_expiring(cluster, options.expiring, at_s=expires_at_s)
    time.sleep(max(0.0, expires_at_s - options.seconds - time.time()))
    undisturbed = clients.run_for(expires_at_s - time.time())
    latencies = clients.run_until(
        lambda counters: all(each.get("tombstones.reaped", 0) >= options.expiring for each in counters)
    )
    polls = clients.polls
    busy = [(before, after) for before, after in pairwise(polls) if _removed(before) != _removed(after)]
    during = [latency for before, after in busy for latency in latencies[before.completed : after.completed]]
    undisturbed += clients.run_for(options.seconds)
    return Row("expiry", options.expiring, None, polls[-1].at_s - polls[0].at_s, *_percentiles(undisturbed, during))


def _removed(poll: Poll) -> int:
    return sum(each.get(name, 0) for each in poll.counters for name in ("tombstones.reaped", "expired.stripped"))


def _percentiles(undisturbed: list[float], during: list[float]) -> tuple[float, float, float, float]:
    p50, p99 = ([1000 * percentile(each, share) for each in (undisturbed, during)] for share in (0.5, 0.99))
    return p50[0], p50[1], p99[0], p99[1]


def show(result: Result) -> None:
    print(f"{result.keys:,} keys; {result.ops_s:,.0f} of at most {result.maximum_ops_s:,.0f} requests per second")
    columns = ("WORK", "KEYS", "IDLE S", "LOADED S", "USUAL P50 MS", "P50 MS", "USUAL P99 MS", "P99 MS")
    show_rows(columns, result.results)
