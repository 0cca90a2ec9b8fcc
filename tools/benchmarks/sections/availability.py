"""Renders the result of `tools/bench.py availability`."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.failures.availability import ELECTION_MS, SETTLING_SECONDS, FailureTable, Row, System
from benchmarks.failures.clusters import SLOW_MS, Fault
from benchmarks.failures.load import DEADLINE_SECONDS

INTRODUCTION = """`tools/bench.py availability` sends {result.rate:,} requests per second, half gets and half puts of
{result.keys:,} keys, while one of three nodes fails for {result.seconds:g} s. The rate is low so that the figures show
failover, not saturation. The systems alternate in {rounds}. The p99.9, in milliseconds, is close to a
round's slowest request:"""
METHOD = """Each measurement uses a new cluster with one network namespace per node, and writes are fsynced on two
nodes. A slow node's round trips take {slow_ms} ms longer. An isolated node reaches the client, but not its peers.
A failed request counts as taking at least {deadline:g} s."""
ETCD = """**The election timeout decides etcd's pause.** etcd {version} runs with its default of 1,000 ms, and with
100 ms, each with ten heartbeats per timeout. Its [tuning guide](https://etcd.io/docs/v3.5/tuning/) allows ten round
trips, so a fast network permits even less, but a slow disk can then cause needless elections. Only the leader's failure
needs an election, and a planned stop transfers the leadership first. Serializable reads, which can be stale, would
continue during an election, but puts would not. A slow leader can remain until `etcdctl move-leader` replaces it. With
the short timeout, its delay can also cause an election."""
CLIENTS = """**The clients differ, which mostly favours etcd.** zdynamo uses `AsyncClient` with its default settings.
etcd has a minimal client, which needs less CPU time. After only {retry_ms} ms, it repeats a request on a responsive
member, and avoids the silent one. That delay is the lower bound of the follower's p99.9. Earlier attempts are not
cancelled, so repetitions add load, even in a healthy cluster. etcd's Go client does not repeat an unanswered put,
because it could be applied twice."""
FAULTS: dict[Fault, str] = {
    "none": "Healthy",
    "kill": "Killed",
    "pause": "Frozen",
    "slow": "Slow",
    "isolate": "Isolated",
}


def render(result: FailureTable) -> Iterator[str]:
    """Yield the Markdown blocks of the section."""
    tails = []
    medians = []
    for system in dict.fromkeys(row.system for row in result.results):
        labels = [_title(system), "Eventual" if system == "ordinary" else "Linearizable"]
        rounds = [row for row in result.measurements if row.system == system]
        failed = sum(row.failed for row in rounds)
        tails.append([*labels, *_format_by_fault(rounds, "p999_ms"), f"{failed:,}"])
        medians.append([*labels, *_format_by_fault(rounds, "late_p50_ms")])
    header = ["Failing node", "Reads", *FAULTS.values()]
    yield "### Node failures"
    yield INTRODUCTION.format(result=result, rounds="one round" if result.rounds == 1 else f"{result.rounds} rounds")
    yield format_table([*header, "Failed requests"], tails, labels=2)
    yield f"The median of the requests from {SETTLING_SECONDS:g} s after the start of a fault shows its lasting effect:"
    yield format_table(header, medians, labels=2)
    for system, fault, _ in result.aborted:
        yield f'One round of "{_title(system)}" in the column "{FAULTS[fault]}" ended with an error, and is missing.'
    yield METHOD.format(slow_ms=SLOW_MS, deadline=DEADLINE_SECONDS)
    yield ETCD.format(version=result.etcd_version)
    yield CLIENTS.format(retry_ms=result.etcd_retry_ms)


def _title(system: System) -> str:
    if system == "etcd-follower":
        return "etcd follower"
    if system in ELECTION_MS:
        return f"etcd leader, timeout {ELECTION_MS[system]:,} ms"
    return f"zdynamo, {system} bucket"


def _format_by_fault(rounds: list[Row], field: str) -> list[str]:
    measured = [row for row in rounds if getattr(row, field) is not None]
    return [format_figure([getattr(row, field) for row in measured if row.fault == fault]) for fault in FAULTS]
