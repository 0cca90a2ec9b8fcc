"""The table of requests during steady expiry."""

from functools import partial

from harness.measurement import alternate
from harness.releases import COMMITS

from benchmarks.tables.failures import FAILED
from benchmarks.tables.table import Figures, Sample, Table, combine
from benchmarks.volume import sessions

BASELINE = list(COMMITS)[-1]
BUCKETS = {"eventual": "Ordinary", "linearizable": "Linearizable"}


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
