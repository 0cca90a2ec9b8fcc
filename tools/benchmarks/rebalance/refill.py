"""Erase one replica's disk and measure its recovery under load.

Fills three RocksDB nodes and measures puts and gets in one-second rounds. Then kills one node (-9), deletes its data
directory, restarts it and measures the same load until the node has recovered all partitions. Finally stops the load,
waits until the Merkle trees are equal, stops the nodes and compares their records byte by byte. Exits with 1 if the
records differ, recovery took more than ten minutes, a request failed, or client throughput fell below 70%.

Also counts event-loop iterations longer than 50 ms and, for comparison, equally long pauses of a control process that
only reads the clock.

    tools/bench.py refill                        100,000 keys of 100 bytes, 16 requests in flight
    tools/bench.py refill --keys 10000 --json
"""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from harness.cluster import READY_SECONDS, KillableCluster, has_recovered, kill, wait_until
from harness.disks import records_on
from harness.stalls import StallCounter
from harness.turns import OPERATIONS, Plan, Service, conclude_run, served, too_little, turns_for
from msgspec import Struct, field

from zdynamo.admin.rpc import ask, topology_of
from zdynamo.console import note, show_table
from zdynamo.devtools.load import LoadGenerator
from zdynamo.devtools.local_cluster import Child
from zdynamo.protocol.client import Repair, RepairProgress

NODES = 3
ASK_MS = 5_000
DOWN_SECONDS = 20.0
ALL_SECONDS = 600.0  # Recovery timeout.


class Verdict(Struct, kw_only=True):
    """The recovery time and its effect on clients."""

    keys: int
    before: Service = field(default_factory=Service)
    during: Service = field(default_factory=Service)
    after: Service = field(default_factory=Service)
    kept: dict[str, float] = field(default_factory=dict)  # Fraction of the baseline throughput.
    refilled_s: float = 0.0  # From the restart until no partition is recovering.
    equal_s: float = 0.0  # from the end of the load until all trees are equal
    records: dict[str, int] = field(default_factory=dict)  # in each store
    long_turns: list[int] = field(default_factory=list)  # Before and during recovery.
    bare_pauses: list[int] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    @property
    def holds(self) -> bool:
        return not self.problems

    def note_stalls(self, stalls: StallCounter) -> None:
        turns, pauses = stalls.taken()
        self.long_turns.append(turns)
        self.bare_pauses.append(pauses)


def main() -> int:
    return conclude_run("refill", __doc__, Plan(), run, show)


def run(plan: Plan, folder: Path) -> Verdict:
    """Erase a disk, measure recovery under load and compare all stores. Raises: ClusterFailed."""
    verdict = Verdict(keys=plan.keys)
    with KillableCluster(nodes=NODES, folder=folder, memory=False) as cluster:
        cluster.start_and_open()
        victim = cluster.children[-1]
        topology = topology_of(cluster.addresses[0], ASK_MS)
        with (
            LoadGenerator(topology, keys=plan.keys, value_bytes=plan.value_bytes) as load,
            StallCounter(cluster.children) as stalls,
        ):
            load.measure("put", 64, requests=plan.keys)
            stalls.taken()
            verdict.before = served(load, turns_for(plan.seconds), plan, verdict.problems)
            verdict.note_stalls(stalls)
            kill(victim)
            shutil.rmtree(victim.data)
            cluster.wait_down(victim, DOWN_SECONDS)
            cluster.restart(victim)
            began = time.monotonic()
            cluster.wait_ready(READY_SECONDS)
            stalls.taken()
            verdict.during = served(load, _until_settled(victim, verdict), plan, verdict.problems)
            verdict.refilled_s = time.monotonic() - began
            verdict.note_stalls(stalls)
            verdict.after = served(load, turns_for(plan.seconds), plan, verdict.problems)
        began = time.monotonic()
        wait_until(lambda: all(_is_like_the_others(child) for child in cluster.children), ALL_SECONDS)
        verdict.equal_s = time.monotonic() - began
    _judge(verdict, cluster.children)
    return verdict


def _until_settled(child: Child, verdict: Verdict) -> Iterator[None]:
    give_up = time.monotonic() + ALL_SECONDS
    while time.monotonic() < give_up:
        yield
        if has_recovered(child, after_loss=True):
            return
    verdict.problems.append(f"{child.name} has not got back everything after {ALL_SECONDS:.0f} s")


def _is_like_the_others(child: Child) -> bool:
    """Run a repair on the node and return True if it finds no differences."""
    progress = ask(child.address, lambda request: Repair(request, ""), RepairProgress, ASK_MS)
    while not progress.done:
        time.sleep(0.05)
        number = progress.run
        progress = ask(child.address, lambda request: Repair(request, "", run=number), RepairProgress, ASK_MS)  # noqa: B023
    return progress.differing == 0 and progress.compared == progress.total > 0


def _judge(verdict: Verdict, children: list[Child]) -> None:
    stores = {child.name: records_on(child.data) for child in children}
    verdict.records = {name: len(records) for name, records in stores.items()}
    first, *others = stores
    for other in others:
        differing = dict_difference(stores[first], stores[other])
        if differing:
            verdict.problems.append(f"{differing} records differ between {first} and {other}")
    verdict.kept = verdict.during.kept_of(verdict.before)
    verdict.problems += too_little(verdict.kept)


def dict_difference(one: dict[bytes, bytes], other: dict[bytes, bytes]) -> int:
    return sum(one.get(key) != other.get(key) for key in one.keys() | other.keys())


def show(verdict: Verdict) -> None:
    rows = [
        (
            op,
            f"{verdict.before.ops_s[op]:,.0f}",
            f"{verdict.during.ops_s[op]:,.0f}",
            f"{verdict.after.ops_s[op]:,.0f}",
            f"{verdict.kept[op]:.0%}",
            f"{verdict.before.p999_ms[op]:.1f}",
            f"{verdict.during.p999_ms[op]:.1f}",
        )
        for op in OPERATIONS
    ]
    titles = ("BEFORE /s", "DURING /s", "AFTER /s", "KEPT", "P99.9 BEFORE MS", "P99.9 DURING MS")
    show_table(("OP", *titles), rows, right=titles)
    records = ", ".join(f"{name} {count:,}" for name, count in verdict.records.items())
    print(f"{verdict.keys:,} keys: the disk was refilled in {verdict.refilled_s:.1f} s")
    print(f"all trees were equal {verdict.equal_s:.1f} s after the load had ended")
    print(f"records: {records}")
    (before, during), (bare_before, bare_during) = verdict.long_turns, verdict.bare_pauses
    print(
        f"turns over 50 ms: {before} before, {during} during; "
        f"pauses of a program that only reads the clock: {bare_before}, {bare_during}"
    )
    for problem in verdict.problems:
        note(problem)
