"""Measure how fast background work completes under steady client load, and how much it delays the clients.

Three RocksDB nodes store the keys. The tool measures the maximum rate of one AsyncClient, with gets and puts in equal
shares, and then sends half of that rate regardless of the responses. Latencies are in milliseconds, and
count from the intended send time.

  refill  One node loses its disk and recovers, first under load and then without clients.
  expiry  A wave of keys expires at the same time. Only the seconds in which nodes remove them are measured.

The undisturbed latency is measured before the work. It ends before the clients' own overwrites cause a compaction, so
a wave also has a control: a new cluster without expiry, under the same load for as long. Exits with 1 if a request
failed, the 99th percentile more than tripled, or the refill fell below a quarter of its idle speed.

    tools/bench.py throttle                      a million keys of 100 bytes, and a wave of 100,000
    tools/bench.py throttle --work refill --keys 200000 --json
"""

import asyncio
import shutil
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Annotated, Literal

from harness.cluster import KillableCluster, kill
from harness.large_data import put_expiring
from harness.measurement import Keys, percentile
from harness.output import show_rows
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.volume.steady_load import POLL_SECONDS, Load, Poll, on_new_cluster
from zdynamo.console import note

Work = Literal["refill", "expiry"]

SLOWDOWN_MAX = 3.0
SPEED_SHARE_MIN = 0.25
SETTLING_SECONDS = 1.0  # Of load before a measurement.
PUTS_PER_S_MIN = 10_000  # The wave is scheduled to leave time for storing its keys at this rate.


class Options(Struct):
    work: Annotated[Sequence[Work], "background work to measure"] = ("refill", "expiry")
    keys: Keys = 1_000_000
    expiring: Annotated[int, "number of keys in the wave"] = 100_000
    load: Annotated[float, "client rate, as a share of the maximum"] = 0.5
    seconds: Annotated[float, "duration of the undisturbed measurement"] = 10.0


class Row(Struct):
    """One kind of background work, and the latency of the clients without and during it."""

    work: Work
    keys: int  # Copied or expired.
    ops_s: float  # The rate of the clients.
    idle_s: float | None  # The duration without clients, if it was measured.
    loaded_s: float
    undisturbed_p50_ms: float
    p50_ms: float
    undisturbed_p99_ms: float
    p99_ms: float
    control_p99_ms: float | None = None


class Result(CheckedResult):
    keys: int
    results: list[Row] = []


def run(options: Options) -> Result:
    """Measure each kind of work on a new cluster. Raises: ClusterFailed, RequestError."""
    result = Result(options.keys)
    for work in options.work:
        row, errors = on_new_cluster(options.keys, partial(_measure, work, options))
        if work == "expiry":
            row.control_p99_ms, failed = on_new_cluster(options.keys, partial(measure_control, row, options))
            result.problems += [f"control: {number:,} requests failed with {kind}" for kind, number in failed.items()]
        result.results.append(row)
        result.problems += [f"{work}: {number:,} requests failed with {kind}" for kind, number in errors.items()]
        result.problems += missed_targets(row)
    return result


def missed_targets(row: Row) -> Iterator[str]:
    slowdown = row.p99_ms / (row.control_p99_ms or row.undisturbed_p99_ms)
    if slowdown > SLOWDOWN_MAX:
        baseline = "that of the control" if row.control_p99_ms else "the undisturbed one"
        yield f"{row.work}: the p99 rose to {slowdown:.1f} times {baseline}"
    if row.idle_s and row.idle_s / row.loaded_s < SPEED_SHARE_MIN:
        yield f"{row.work}: the speed fell to {row.idle_s / row.loaded_s:.0%} of the idle speed"


async def _measure(work: Work, options: Options, cluster: KillableCluster, load: Load) -> Row:
    load.rate = options.load * await load.measure_maximum(options.seconds / 2)
    note(f"measuring {work} at {load.rate:,.0f} requests per second")
    return await (_refill if work == "refill" else _expiry)(cluster, load, options)


async def measure_control(wave: Row, options: Options, _: KillableCluster, load: Load) -> float:
    """Repeat the requests that preceded and accompanied a wave, and return the p99 of the latter in milliseconds."""
    note("measuring the control")
    await load.measure_maximum(options.seconds / 2)
    load.rate = wave.ops_s
    async with load.running():
        await load.observe_for(SETTLING_SECONDS + options.seconds)
        return 1000 * percentile(await load.observe_for(wave.loaded_s), 0.99)


async def _refill(cluster: KillableCluster, load: Load, options: Options) -> Row:
    async with load.running():
        await load.observe_for(SETTLING_SECONDS)
        undisturbed = await load.observe_for(options.seconds)
        loaded = await _replace_disk(cluster, load)
    idle = await _replace_disk(cluster, load)
    latencies = _percentiles(undisturbed, load.between(loaded))
    return Row("refill", options.keys, load.rate, _seconds(idle), _seconds(loaded), *latencies)


async def _replace_disk(cluster: KillableCluster, load: Load) -> list[Poll]:
    """Erase and restart the last node, and return the polls from the start of its recovery to the end."""
    victim = cluster.children[-1]
    await asyncio.to_thread(kill, victim)
    await asyncio.to_thread(shutil.rmtree, victim.data)
    cluster.restart(victim)
    await load.observe_until(lambda counters: "partitions.recovering" in counters[-1], POLL_SECONDS / 10)
    return await load.observe_until(lambda counters: counters[-1].get("partitions.recovering") == 0)


async def _expiry(cluster: KillableCluster, load: Load, options: Options) -> Row:
    expires_at_s = time.time() + options.seconds + SETTLING_SECONDS + options.expiring / PUTS_PER_S_MIN
    await asyncio.to_thread(put_expiring, cluster, options.expiring, at_s=expires_at_s)
    await asyncio.sleep(expires_at_s - options.seconds - SETTLING_SECONDS - time.time())
    async with load.running():
        await load.observe_for(SETTLING_SECONDS)
        undisturbed = await load.observe_for(options.seconds - POLL_SECONDS)
        polls = await load.observe_until(
            lambda counters: all(each.get("tombstones.reaped", 0) >= options.expiring for each in counters)
        )
    busy = (load.between(pair) for pair in pairwise(polls) if _removed(pair[0]) != _removed(pair[1]))
    during = [latency for latencies in busy for latency in latencies]
    return Row("expiry", options.expiring, load.rate, None, _seconds(polls), *_percentiles(undisturbed, during))


def _seconds(polls: list[Poll]) -> float:
    return polls[-1].at_s - polls[0].at_s


def _removed(poll: Poll) -> int:
    return sum(each.get(name, 0) for each in poll.counters for name in ("tombstones.reaped", "expired.stripped"))


def _percentiles(undisturbed: list[float], during: list[float]) -> tuple[float, float, float, float]:
    p50, p99 = ([1000 * percentile(each, share) for each in (undisturbed, during)] for share in (0.5, 0.99))
    return p50[0], p50[1], p99[0], p99[1]


def show(result: Result) -> None:
    columns = ("WORK", "KEYS", "OPS/S", "IDLE S", "LOADED S", "UNDISTURBED P50", "P50", "UNDISTURBED P99", "P99")
    show_rows((*columns, "CONTROL P99"), result.results)
