"""The table of requests during steady expiry."""

from benchmarks.tables.failures import FAILED
from benchmarks.tables.table import Sample, Table, repeated
from benchmarks.volume import sessions

BUCKETS = {"eventual": "Ordinary", "linearizable": "Linearizable"}


@repeated
def steady_sessions(_seconds: float) -> Sample:
    return tabulate_sessions(sessions.run(sessions.Options()))


def tabulate_sessions(result: sessions.Result) -> Sample:
    sample: Sample = {}
    for row in sorted(result.rows, key=lambda row: (row.bucket, row.rate, row.is_expiring)):
        title = f"{BUCKETS[row.bucket]}, {row.rate}, {'expiry' if row.is_expiring else 'control'}"
        sample[title] = {
            "CPU, ms": row.cpu_ms,
            "Written, kB": row.written_bytes / 1000,
            "Fsyncs": row.fsyncs_s / row.rate,
            "Fsyncs per second": row.fsyncs_s,
            FAILED: row.failed,
            "p99, ms": row.p99_ms,
        }
        if row.is_expiring:
            sample[title]["Reaped per second"] = row.reaped_s
    return sample


TABLES = {
    "sessions": Table(
        title="Steady sessions",
        description="""`tools/bench.py sessions` puts 25 or 500 new keys of 200 bytes per second on three RocksDB nodes
        with the default settings, while older keys expire at the same rate. In a control, nothing is due. A row covers
        12.5 s, in which each partition is swept, or 25 s for expiry at the lower rate. Its p99 therefore rests on few
        puts at that rate. One `AsyncClient` sends the puts.

        The first three figures are per session. CPU time is that of all nodes, minus their idle use. At the higher
        rate, the cores are nearly saturated, and larger batches of puts hide the cost of expiry. Bytes are the disk
        writes of all nodes, without RocksDB's flushes and compactions. Fsyncs are those of one node's write-ahead log,
        which a linearizable bucket also syncs for its puts.""",
        corner="Bucket, rate and work",
        measure=steady_sessions,
    ),
}
