"""Tables of requests during compactions and expiry."""

from functools import partial

from harness.measurement import alternate
from harness.releases import COMMITS

from benchmarks.tables.failures import FAILED
from benchmarks.tables.table import Figures, Sample, Table, combine, repeated
from benchmarks.volume import overload, sessions
from zdynamo.devtools.local_cluster import ClusterFailed

BASELINE = list(COMMITS)[-1]
BUCKETS = {"eventual": "Ordinary", "linearizable": "Linearizable"}
WORK = {
    "control": "control",
    "compaction": "compaction",
    "wave": "wave",
    "bounded": f"control with at most {overload.PENDING_MAX} pending",
}


@repeated
def overload_rows(seconds: float) -> Sample:
    result = overload.run(overload.Options(seconds=seconds))
    if overload.WAVE_ENDED in result.problems:
        raise ClusterFailed(overload.WAVE_ENDED)
    return tabulate_overload(result)


def tabulate_overload(result: overload.Result) -> Sample:
    sample: Sample = {"Capacity": {"Served per second": result.capacity_s}}
    for row in sorted(result.rows, key=lambda row: (row.load, list(WORK).index(row.work))):
        sample[f"{row.load:.0%}, {WORK[row.work]}"] = {
            "Served per second": row.served_s,
            "% of capacity": 100 * row.served_s / result.capacity_s,
            "p99, ms": row.p99_ms,
            FAILED: row.failed,
            "Cores, client": row.client_cores,
            "Cores, nodes": row.node_cores,
        }
    return sample


def steady_sessions(rounds: int, _seconds: float) -> Figures:
    options = {"current": sessions.Options(), "baseline": sessions.Options(release=BASELINE, no_control=True)}
    results = alternate(rounds, {name: partial(sessions.run, each) for name, each in options.items()})
    return combine(map(tabulate_sessions, results["current"], results["baseline"]))


def tabulate_sessions(current: sessions.Result, baseline: sessions.Result) -> Sample:
    sample: Sample = {}
    for old in baseline.rows:
        control, new = (row for row in current.rows if (row.bucket, row.rate) == (old.bucket, old.rate))
        load = f"{BUCKETS[old.bucket]}, {old.rate}"
        for name, row in {"control": control, "expiry": new, f"expiry in {BASELINE}": old}.items():
            sample[f"{load}, {name}"] = {
                "CPU, ms": row.cpu_ms,
                "Written, kB": row.written_bytes / 1000,
                "Fsyncs": row.fsyncs_s / row.rate,
                "Fsyncs per second": row.fsyncs_s,
                FAILED: row.failed,
                "p99, ms": row.p99_ms,
            }
            if row.is_expiring:
                sample[f"{load}, {name}"]["Reaped per second"] = row.reaped_s
        sample[f"{load}, expiry"][f"p99 / {BASELINE}"] = new.p99_ms / old.p99_ms
    return sample


TABLES = {
    "overload": Table(
        title="Compaction, expiry and overload",
        description="""`tools/bench.py overload` stores one million keys on each of three RocksDB nodes. The capacity is
        the rate of one `AsyncClient` with 256 gets and puts in flight, measured at the start of each round. This one
        client process then offers 50% or 120% of that rate, regardless of the responses.
        Latencies count from the intended send time.

        A compaction row lasts until all nodes have compacted their whole stores, at the same time. The two wave rows
        cover consecutive parts of one wave of 30,000 expiries, whereas the [previous
        section](#background-work-under-load) follows a larger wave to its end. A control starts neither.
        A row that serves less than its load ends with a backlog, so requests could fail in a longer run.

        At 120%, the client's process is the bottleneck. Its calls wait until their deadline, and Python's garbage
        collector [scans them](../operations/troubleshooting.md#an-asyncio-client-keeps-a-backlog) while the nodes are
        partly idle. In the last row, the program skips the excess requests instead, which count as failed.""",
        corner="Load",
        measure=overload_rows,
        seconds=12.0,
    ),
    "sessions": Table(
        title="Steady sessions",
        description="""`tools/bench.py sessions` puts 25 or 500 new keys of 200 bytes per second on three RocksDB nodes
        with the default settings, while older keys expire at the same rate. In a control, nothing is due. A row covers
        12.5 s, in which each partition is swept, or 25 s for expiry at the lower rate. Its p99 therefore rests on few
        puts at that rate. The two releases run in alternating pairs, with the same client.

        The first three figures are per session. CPU time is that of all nodes, minus their idle use. At the higher
        rate, the cores are nearly saturated, and larger batches of puts hide the cost of expiry. Bytes are the disk
        writes of all nodes, without RocksDB's flushes and compactions. Fsyncs are those of one node's write-ahead log,
        which a linearizable bucket also syncs for its puts.""",
        corner="Bucket, rate and work",
        measure=steady_sessions,
    ),
}
