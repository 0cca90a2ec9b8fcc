"""Measure a fourth node joining a filled three-node cluster, first without load and then under load.

The first join measures the transfer rate. The tool then measures baseline puts and gets on four nodes in one-second
rounds. The new node leaves, and another node joins under the same load to measure client throughput during rebalancing.

Exits with 1 if the transfer rate was below 40,000 records per second, client throughput fell below 70%, a request
failed, a rebalance took more than ten minutes, or a node's memory grew by more than 100 MB. With few keys, the fixed
cost of a rebalance dominates the transfer time.

    tools/bench.py grow                          100,000 keys of 100 bytes, 64 requests in flight
    tools/bench.py grow --keys 1000000 --json
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import KillableCluster, description_of, layout_at, leave, owners_at, wait_until
from harness.resources import NodeProcess, processes_of
from harness.turns import OPERATIONS, Plan, Service, conclude_run, served, too_little, turns_for
from msgspec import Struct, field

from zdynamo.admin.rpc import topology_of
from zdynamo.console import note, show_table
from zdynamo.devtools.load import LoadGenerator
from zdynamo.devtools.local_cluster import Child

NODES = 3
ASK_MS = 5_000
RECORDS_S_MIN = 40_000
MORE_BYTES_MAX = 100_000_000
ALL_SECONDS = 600.0  # Timeout for one rebalance.


class Verdict(Struct, kw_only=True):
    """Rebalancing times and their effect on clients."""

    keys: int
    records: int = 0  # Records transferred to the first new node.
    taken_s: float = 0.0  # From the start of rebalancing to the end of the transfer.
    idle_s: float = 0.0  # From the start of rebalancing to the end of cleanup.
    left_s: float = 0.0  # From the leave request to the node's exit.
    loaded_s: float = 0.0  # Like `idle_s`, for the join under load.
    at_rest: Service = field(default_factory=Service)
    during: Service = field(default_factory=Service)
    kept: dict[str, float] = field(default_factory=dict)
    more_bytes: dict[str, int] = field(default_factory=dict)  # Peak memory growth of each original node.
    problems: list[str] = field(default_factory=list)

    @property
    def holds(self) -> bool:
        return not self.problems


def main() -> int:
    return conclude_run("grow", __doc__, Plan(in_flight=64), run, show)


def run(plan: Plan, folder: Path) -> Verdict:
    """Measure a join, a leave and a join under load. Raises: ClusterFailed, RequestError."""
    verdict = Verdict(keys=plan.keys)
    with KillableCluster(nodes=NODES, folder=folder, memory=False) as cluster:
        cluster.start_and_open()
        with _load(cluster, plan) as load:
            load.measure("put", plan.in_flight, requests=plan.keys)
        old = processes_of(cluster)
        with _memory_watched(old, verdict):
            first = _joined(cluster, "d")
            began = time.monotonic()
            wait_until(lambda: getattr(layout_at(first), "step", "taking") != "taking", ALL_SECONDS)
            verdict.taken_s = time.monotonic() - began
            wait_until(lambda: _is_done(cluster), ALL_SECONDS)
            verdict.idle_s = time.monotonic() - began
        described = description_of(first)
        verdict.records = described.counters["transfers.records"] if described else 0
        with _load(cluster, plan) as load:
            verdict.at_rest = served(load, turns_for(plan.seconds), plan, verdict.problems)
        began = time.monotonic()
        leave(first)
        wait_until(lambda: first.ended is not None, ALL_SECONDS)
        verdict.left_s = time.monotonic() - began
        with _load(cluster, plan) as load:
            with _memory_watched(old, verdict):
                _joined(cluster, "e")
                began = time.monotonic()
                verdict.during = served(load, _until_done(cluster, verdict), plan, verdict.problems)
                verdict.loaded_s = time.monotonic() - began
            after = served(load, turns_for(plan.seconds), plan, verdict.problems)
        verdict.at_rest = verdict.at_rest.mean_with(after)  # Averaging compensates for drift in machine speed.
    _judge(verdict)
    return verdict


def _load(cluster: KillableCluster, plan: Plan) -> LoadGenerator:
    return LoadGenerator(topology_of(cluster.addresses[0], ASK_MS), keys=plan.keys, value_bytes=plan.value_bytes)


@contextmanager
def _memory_watched(nodes: list[NodeProcess], verdict: Verdict) -> Iterator[None]:
    before = {node.name: node.forget_peak() for node in nodes}
    yield
    for node in nodes:
        more = node.peak_bytes - before[node.name]
        verdict.more_bytes[node.name] = max(more, verdict.more_bytes.get(node.name, 0))


def _joined(cluster: KillableCluster, name: str) -> Child:
    """Start a node and wait until rebalancing begins."""
    before = layout_at(cluster.children[0])
    assert before
    child = cluster.join(name)
    wait_until(lambda: getattr(layout_at(child), "number", 0) > before.number)
    return child


def _is_done(cluster: KillableCluster) -> bool:
    """Return True if every running node owns its share and stores no other partitions."""
    running = [child for child in cluster.children if child.ended is None]
    described = [description_of(child) for child in running]
    if any(each is None or each.counters.get("partitions.left_over") for each in described):
        return False
    return all(owners_at(child) == {each.name for each in running} for child in running)


def _until_done(cluster: KillableCluster, verdict: Verdict) -> Iterator[None]:
    give_up = time.monotonic() + ALL_SECONDS
    while time.monotonic() < give_up:
        yield
        if _is_done(cluster):
            return
    verdict.problems.append(f"under load the new node has not got everything after {ALL_SECONDS:.0f} s")


def _judge(verdict: Verdict) -> None:
    records_s = verdict.records / verdict.taken_s
    if records_s < RECORDS_S_MIN:
        verdict.problems.append(f"the new node took only {records_s:,.0f} records a second")
    verdict.kept = verdict.during.kept_of(verdict.at_rest)
    verdict.problems += too_little(verdict.kept)
    verdict.problems += [
        f"{name} needed {more / 1e6:.0f} MB more" for name, more in verdict.more_bytes.items() if more > MORE_BYTES_MAX
    ]


def show(verdict: Verdict) -> None:
    at_rest, during = verdict.at_rest, verdict.during
    rows = [
        (
            op,
            f"{at_rest.ops_s[op]:,.0f}",
            f"{during.ops_s[op]:,.0f}",
            f"{verdict.kept[op]:.0%}",
            f"{at_rest.p99_ms[op]:.1f}",
            f"{during.p99_ms[op]:.1f}",
        )
        for op in OPERATIONS
    ]
    titles = ("AT REST /s", "DURING /s", "KEPT", "P99 AT REST MS", "P99 DURING MS")
    show_table(("OP", *titles), rows, right=titles)
    taken_s, more = verdict.taken_s, max(verdict.more_bytes.values())
    print(f"{verdict.keys:,} keys: without load the new node took {verdict.records:,} records in {taken_s:.1f} s")
    print(f"that is {verdict.records / taken_s:,.0f} a second; nothing was left over after {verdict.idle_s:.1f} s")
    print(f"it left again within {verdict.left_s:.1f} s; under load all was done after {verdict.loaded_s:.1f} s")
    print(f"old nodes needed {more / 1e6:.0f} MB more than before at most")
    for problem in verdict.problems:
        note(problem)
