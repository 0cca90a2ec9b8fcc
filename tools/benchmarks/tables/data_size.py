"""Tables of large stores, large values and background work."""

import json
import subprocess
import sys
from pathlib import Path

from benchmarks import bookkeeping, reclaim
from benchmarks.tables.failures import FAILED
from benchmarks.tables.table import Figures, Sample, Table, repeated
from benchmarks.volume import expiry, scrub, volume
from zdynamo.devtools.local_cluster import ClusterFailed
from zdynamo.protocol.cluster import Consistency

BENCH = Path(__file__).parents[2] / "bench.py"
EXPIRY_BUCKETS: dict[Consistency, str] = {"eventual": "Ordinary", "linearizable": "Linearizable, as for Redis"}


def ten_million_keys(rounds: int, seconds: float) -> Figures:
    result = volume.run(volume.Options(keys=10_000_000, rounds=rounds, seconds=seconds))
    return {row.measurement: {"Result": row.rounds.get("zdynamo", row.zdynamo)} for row in result.results}


@repeated
def expiry_backlog(seconds: float) -> Sample:
    return {title: tabulate_expiry(expiry.run(expiry.Options(kind, seconds))) for kind, title in EXPIRY_BUCKETS.items()}


def tabulate_expiry(result: expiry.Result) -> dict[str, float]:
    return {
        "Puts per second": result.rows[-1].puts_s,
        FAILED: result.failed_puts,
        "Backlog after a fifth of the run": result.rows[expiry.FIFTH].backlog,
        "Backlog at the end": result.rows[-1].backlog,
    }


def scrub_latency(rounds: int, seconds: float) -> Figures:
    result = scrub.run(scrub.Options(rounds=rounds, seconds=seconds))
    return {"p99 with a scrub, divided by p99 without": {"Result": result.ratios}}


@repeated
def disk_space(_seconds: float) -> Sample:
    return {"Seconds until 80% of the deleted bytes are free": {"Result": reclaim.run(reclaim.Options())["seconds"]}}


@repeated
def large_values(_seconds: float) -> Sample:
    added_mib = json.loads(_run_large_values("memory"))["added_mib"]
    put_s = json.loads(_run_large_values("slow-link"))["put_s"]
    return {
        "Most memory that a node adds while one call reads 400 MiB, MiB": {"Result": max(added_mib)},
        "Put of 8 MiB to three replicas over one shared 10 Mbit/s link, s": {"Result": put_s},
    }


def _run_large_values(measurement: str) -> bytes:
    """Return the tool's JSON output. It needs a separate process, which it moves to a network namespace."""
    command = [sys.executable, str(BENCH), "large-values", measurement, "--json"]
    process = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if process.returncode:
        raise ClusterFailed(f"tools/bench.py large-values {measurement} exited with status {process.returncode}")
    return process.stdout


@repeated
def large_counters(_seconds: float) -> Sample:
    times_us = bookkeeping.run(bookkeeping.Options(rounds=1))
    places = {"At the coordinator, ms": "increment", "At each replica, ms": "merge"}
    return {
        f"{slots:,}": {place: times_us[f"counter of {slots} slots: {work}"] / 1000 for place, work in places.items()}
        for slots in bookkeeping.COUNTER_SLOTS
    }


TABLES = {
    "ten-million": Table(
        title="Ten million keys",
        description="""The method is that of [Large data sets](#large-data-sets), with the load generator, 10 million
        keys on each node and `storage.memory_bytes` at 256 MiB. In the uncached rows, the page cache is emptied ten
        times per second, but a node's own cache stays in use. Backups and the rebuilding of Merkle trees read the whole
        store, so expect them to take ten times as long with 100 million keys. That size has not been measured.""",
        measure=ten_million_keys,
        seconds=4.0,
    ),
    "expiry": Table(
        title="Expiry",
        description="""`tools/bench.py expiry` puts keys with a short TTL as fast as three nodes accept them. One
        `AsyncClient` keeps up to 1,024 puts in flight with `put_many`. The backlog is the number of keys on the fullest
        node, as a mean over a twentieth of the run. The rate counts the successful puts of the last twentieth, whereas
        failed puts are counted over the whole run. A linearizable bucket accepts a higher rate in the first minute,
        before its tombstones can be reaped, and its rate then fluctuates by a factor of two or more.""",
        corner="Bucket",
        measure=expiry_backlog,
        rounds=1,
        seconds=600.0,
    ),
    "scrub": Table(
        title="Scrubbing",
        description="""`tools/bench.py scrub` times the gets and puts of one `Client` while three nodes
        [scrub](../operations/disk-damage.md#scrubs) one million keys each, and while they do not.""",
        sentence="The p99 with a scrub is {} times that without.",
        measure=scrub_latency,
        rounds=5,
        seconds=5.0,
    ),
    "reclaim": Table(
        title="Disk space",
        description="""`tools/bench.py reclaim` deletes half of 1,000 MiB on one node, and waits for
        [compaction](../operations/data-size.md#full-disks).""",
        sentence="After {} s, 80% of the deleted bytes are free.",
        measure=disk_space,
        rounds=1,
    ),
    "large-values": Table(
        title="Large values",
        description="""`tools/bench.py large-values` uses `Client` and three RocksDB nodes. Large values also delay
        small requests, which share the nodes' threads and connections with them.""",
        measure=large_values,
        rounds=1,
    ),
    "large-counters": Table(
        title="Large counters",
        description="""The CPU time of an increment grows with the [subtotals](../guide/types.md#limits) of its counter.
        `tools/bench.py bookkeeping` times only the work on the record.""",
        corner="Subtotals",
        measure=large_counters,
        rounds=9,
    ),
}
