"""The section that compares the cost of features with that of the last release, etcd and Redis."""

from collections.abc import Iterator

from harness.output import format_table

from benchmarks.survey.rows import ETCD, REDIS
from benchmarks.survey.survey import BASELINE, OURS, Result, Survey
from zdynamo.common.plurals import counted

PUBLISHED_ROWS = (
    "hot.increment.lin:16", "lock.free:1", "lock.handover:500", "lock.contended:8", "watch.latency.lin:1",
    "watch.start.lin:1000", "range.lin:1000", "keys.deleted.lin:5000", "bulk.get.lin:5000", "bulk.put.lin:2000",
    "txn.put.lin:2", "txn.latency.lin:2", "txn.put.lin:100", "txn.get.lin:10", "txn.pay.lin:16", "txn.pay_rerun.lin:16",
    "redis.sismember:20000", "redis.zadd:20000", "redis.scan:1000", "redis.pipeline:100", "redis.mset:100",
)  # fmt: skip
PEERS = {ETCD: "etcd", REDIS: "Redis"}
METHOD = """The systems alternate in {rounds}. Figures are in milliseconds. *CPU* is the CPU time of the servers,
gateways and clients, less the servers' idle use, and *wait* is elapsed time. A ratio divides zdynamo's figure by the
other system's in the same round: above 1, zdynamo is slower."""
SETUP = """zdynamo uses linearizable buckets, and `Client` or its Redis gateway. etcd's leader is called through gRPC's
plain Python stubs, with transactions of 128 operations for batches, its lock service for locks, and a compare-and-set
loop for increments and payments, which zdynamo's nodes compute unless the row names `run_transaction`.
Redis has `appendfsync always` and two replicas, but is not asked to wait for them. Neither zdynamo
nor etcd reclaims deleted keys during the run."""


def render(survey: Survey) -> Iterator[str]:
    results = {result.label: result for result in survey.results}
    published = [results[label] for label in PUBLISHED_ROWS if label in results]
    yield METHOD.format(rounds=counted(survey.rounds, "round"))
    for peer, title in PEERS.items():
        if rows := [_format_row(result) for result in published if result.peer == peer]:
            others = [f"zdynamo {survey.versions[BASELINE]}", f"{title} {survey.versions[peer]}", f"Ratio to {title}"]
            yield format_table(["Operation", "Figure", "zdynamo", *others], rows, labels=2)
    if missing := [f"`{label}`" for label in PUBLISHED_ROWS if label not in results]:
        yield f"These rows failed, and are missing: {', '.join(missing)}."
    yield SETUP


def _format_row(result: Result) -> list[str]:
    versions = [result.compare(system)[0] for system in (OURS, BASELINE)]
    return [result.operation, "Wait" if result.figure == "wait" else "CPU", *versions, *result.compare(result.peer)]
