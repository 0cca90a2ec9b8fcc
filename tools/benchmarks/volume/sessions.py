"""Measure a session store in its steady state, in which keys expire as fast as they are written.

One AsyncClient puts new keys of 200 bytes with a long TTL on three RocksDB nodes, at uneven intervals. Keys that were
stored beforehand expire at the same rate. A control has the same puts while nothing is due.

A node sweeps each partition once in a period of up to 1.25 times `storage.reap_interval_ms`. Keys expire for one period
before they are measured. CPU time and bytes are totals of all nodes. Fsyncs and reaped keys are those of one node.

Exits with 1 if a put failed, or if the nodes reaped keys at less than 75% of the rate.

    tools/bench.py sessions                      about three minutes
    tools/bench.py sessions --release 0.6 --no-control --json
"""

import asyncio
import math
import os
import random
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Annotated, NamedTuple

import psutil
from harness.cluster import READY_SECONDS, KillableCluster, node_status, run_folder
from harness.large_data import PUT_DEADLINE_MS
from harness.measurement import percentile
from harness.output import show_rows
from harness.releases import CACHE_VARIABLE, COMMITS, build_release
from harness.resources import cpu_seconds
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.volume.steady_load import run_precisely
from zdynamo import AsyncClient, Client
from zdynamo.console import WrongUsage, note
from zdynamo.core.settings import NodeLimits
from zdynamo.devtools.local_cluster import ClusterFailed
from zdynamo.errors import RequestError
from zdynamo.protocol.cluster import Consistency

VALUE_BYTES = 200
TTL_MS = 86_400_000
STORED_PER_S_MIN = 2_000  # The schedule leaves time for storing the expiring keys at this rate.
STORED_BATCH = 256
REAPED_SHARE_MIN = 0.75  # Of the rate. A row with less understates the cost of expiry.
SETTLING_SECONDS = 1.0  # Until the last write has been synced.


class Options(Struct):
    buckets: Annotated[Sequence[Consistency], "consistency of the buckets"] = ("eventual", "linearizable")
    rates: Annotated[Sequence[int], "sessions per second"] = (25, 500)
    puts_min: Annotated[int, "measure expiry for as many periods as this number of puts needs"] = 600
    reap_interval_ms: Annotated[int, "the nodes' storage.reap_interval_ms"] = NodeLimits().reap_interval_ms
    release: Annotated[str, "run the nodes of this release instead of the checkout", {"choices": list(COMMITS)}] = ""
    no_control: Annotated[bool, "omit the controls"] = False

    @property
    def period_s(self) -> float:
        return 1.25 * self.reap_interval_ms / 1000


class Phase(Struct):
    """The load of one row. Times are monotonic."""

    bucket: Consistency
    rate: int
    is_expiring: bool
    start_s: float
    measured_from_s: float
    end_s: float

    @property
    def expiring_keys(self) -> int:
        return round(self.rate * (self.end_s - self.start_s)) if self.is_expiring else 0


class Usage(NamedTuple):
    """Totals of all nodes."""

    cpu_ms: float
    fsyncs: float  # Of the write-ahead log.
    written_bytes: float
    reaped: float


class Row(Struct):
    bucket: Consistency
    rate: int
    is_expiring: bool
    cpu_ms: float  # Per session, above that of the idle cluster.
    written_bytes: float  # Per session.
    fsyncs_s: float
    reaped_s: float
    p99_ms: float
    failed: int


class Result(CheckedResult):
    rows: list[Row]


def run(options: Options) -> Result:
    """Measure all rows on one new cluster. Raises: ClusterFailed, RequestError."""
    with run_folder("sessions") as folder, KillableCluster(nodes=3, folder=folder, memory=False) as cluster:
        for child in cluster.children:
            child.environment["ZDYNAMO_STORAGE_REAP_INTERVAL_MS"] = str(options.reap_interval_ms)
            if options.release:
                child.program = [_command_of(options.release)]
        cluster.start_and_open()
        with Client(*cluster.addresses, deadline_ms=int(READY_SECONDS * 1000)) as client:
            for bucket in options.buckets:
                client.create_bucket(bucket, consistency=bucket)
        rows = run_precisely(_measure(cluster, options))
    return Result(rows, problems=[problem for row in rows for problem in find_problems(row)])


def find_problems(row: Row) -> Iterator[str]:
    load = f"{row.bucket} at {row.rate} per second"
    if row.failed:
        yield f"{load}: {row.failed:,} puts failed"
    if row.is_expiring and row.reaped_s < REAPED_SHARE_MIN * row.rate:
        yield f"{load}: a node reaped only {row.reaped_s:.0f} keys per second"


def _command_of(version: str) -> str:
    """Return a release's executable. Raises: WrongUsage if it has another interpreter, whose speed may differ."""
    release = build_release(version)
    if not release.python.samefile(sys.executable):
        raise WrongUsage(f"release {version} was built with another Python: set {CACHE_VARIABLE} to a new directory")
    return str(release.command)


def plan(options: Options, start_s: float) -> list[Phase]:
    """Schedule the controls, and then the phases with expiry, whose keys must be stored by `start_s`."""
    phases = []
    receipts_end_s = start_s + NodeLimits().receipt_ms / 1000
    kinds = [True] if options.no_control else [False, True]
    for is_expiring, bucket, rate in product(kinds, options.buckets, options.rates):
        if is_expiring and bucket == "linearizable":  # A key cannot be reaped while it has the receipt of its put.
            start_s = max(start_s, receipts_end_s)
        measured_from_s = start_s + (options.period_s if is_expiring else SETTLING_SECONDS)
        periods = math.ceil(options.puts_min / (rate * options.period_s)) if is_expiring else 1
        end_s = measured_from_s + periods * options.period_s
        phases.append(Phase(bucket, rate, is_expiring, start_s, measured_from_s, end_s))
        start_s = end_s
    return phases


async def _measure(cluster: KillableCluster, options: Options) -> list[Row]:
    keys = sum(phase.expiring_keys for phase in plan(options, start_s=0))
    stored_by_s = time.monotonic() + SETTLING_SECONDS + keys / STORED_PER_S_MIN
    phases = plan(options, stored_by_s + 2 * SETTLING_SECONDS)
    async with AsyncClient(*cluster.addresses) as client:
        for phase in phases:
            await _store_expiring(client, phase, stored_by_s)
        idle = await _measure_usage(cluster, time.monotonic() + SETTLING_SECONDS, phases[0].start_s)
        note(f"the idle nodes use {idle.cpu_ms:.0f} ms of CPU time per second")
        return [await _measure_phase(cluster, client, phase, idle) for phase in phases]


async def _store_expiring(client: AsyncClient, phase: Phase, stored_by_s: float) -> None:
    """Store the keys that expire during a phase, at even intervals. Raises: ClusterFailed, RequestError."""
    expiries_s = [phase.start_s + number / phase.rate for number in range(phase.expiring_keys)]
    for first in range(0, len(expiries_s), STORED_BATCH):
        now_s = time.monotonic()
        ttls_ms = (int(1000 * (at_s - now_s)) for at_s in expiries_s[first : first + STORED_BATCH])
        await asyncio.gather(*(_put(client, phase.bucket, ttl_ms, PUT_DEADLINE_MS) for ttl_ms in ttls_ms))
        if time.monotonic() > stored_by_s:
            raise ClusterFailed(
                f"the nodes stored fewer than {STORED_PER_S_MIN:,} keys per second: use an idle machine"
            )


async def _put(client: AsyncClient, bucket: str, ttl_ms: int, deadline_ms: int | None = None) -> None:
    key = os.urandom(16).hex()
    await client.put(key, os.urandom(VALUE_BYTES), bucket=bucket, ttl_ms=ttl_ms, deadline_ms=deadline_ms)


async def _measure_phase(cluster: KillableCluster, client: AsyncClient, phase: Phase, idle: Usage) -> Row:
    note(f"measuring {phase.bucket} at {phase.rate} per second, {'with' if phase.is_expiring else 'without'} expiry")
    usage, (latencies, failed) = await asyncio.gather(
        _measure_usage(cluster, phase.measured_from_s, phase.end_s), _send_puts(client, phase)
    )
    return Row(
        phase.bucket,
        phase.rate,
        phase.is_expiring,
        cpu_ms=(usage.cpu_ms - idle.cpu_ms) / phase.rate,
        written_bytes=usage.written_bytes / phase.rate,
        fsyncs_s=usage.fsyncs / len(cluster.children),
        reaped_s=usage.reaped / len(cluster.children),
        p99_ms=1000 * percentile(latencies, 0.99),
        failed=failed,
    )


async def _send_puts(client: AsyncClient, phase: Phase) -> tuple[list[float], int]:
    """Return the measured latencies in seconds from the intended send time, and the number of failed puts."""
    latencies = []
    failed = 0

    async def put(due_s: float) -> None:
        nonlocal failed
        try:
            await _put(client, phase.bucket, TTL_MS)
        except RequestError:
            failed += 1
        if due_s >= phase.measured_from_s:
            latencies.append(time.monotonic() - due_s)

    jitter = random.Random(0)  # Even intervals could always miss, or always meet, the nodes' timers.
    async with asyncio.TaskGroup() as tasks:
        for number in range(round(phase.rate * (phase.end_s - phase.start_s))):
            due_s = phase.start_s + (number + jitter.random()) / phase.rate
            if due_s > time.monotonic():
                await asyncio.sleep(due_s - time.monotonic())
            tasks.create_task(put(due_s))
    return latencies, failed


async def _measure_usage(cluster: KillableCluster, from_s: float, until_s: float) -> Usage:
    """Return the usage per second between two monotonic times."""
    readings = []
    for at_s in (from_s, until_s):
        await asyncio.sleep(at_s - time.monotonic())
        readings.append(await asyncio.to_thread(_read_usage, cluster))
    return Usage(*((last - first) / (until_s - from_s) for first, last in zip(*readings, strict=True)))


def _read_usage(cluster: KillableCluster) -> Usage:
    processes = [psutil.Process(child.process.pid) for child in cluster.children if child.process]
    statuses = [node_status(child) for child in cluster.children]
    histograms = [each.statistics.syncs for each in statuses if each.statistics]
    fsyncs = [sum(each.counts) for each in histograms if each]
    return Usage(
        cpu_ms=1000 * sum(map(cpu_seconds, processes)),
        fsyncs=sum(fsyncs),
        written_bytes=sum(map(_written_bytes, processes)),
        reaped=sum(each.counters.get("tombstones.reaped", 0) for each in statuses),
    )


def _written_bytes(process: psutil.Process) -> int:
    """Return the bytes written to disk, without flushes and compactions, which mostly rewrite earlier phases' keys."""
    total: int = process.io_counters().write_bytes
    for thread in Path(f"/proc/{process.pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has exited.
            if (thread / "comm").read_text().startswith("rocksdb"):
                total -= int((thread / "io").read_text().partition("write_bytes:")[2].split()[0])
    return total


def show(result: Result) -> None:
    columns = ("BUCKET", "SESSIONS/S", "EXPIRY", "CPU MS", "BYTES", "FSYNCS/S", "REAPED/S", "P99", "FAILED")
    show_rows(columns, result.rows)
