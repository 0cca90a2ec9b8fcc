"""Back up a cluster under load and restore the backup to a new cluster.

Fills three RocksDB nodes and measures puts and gets in one-second rounds before, during and after `zdynamo backup`.
Then rewrites 1% of the keys and takes an incremental backup. Finally restores the first backup and reads a sample of
the keys.

Exits with 1 if client throughput fell below 80%, a request failed, the incremental backup copied more than half as many
bytes as the first, or a key is missing.

    tools/bench.py backup                          100,000 keys of 100 bytes, 16 requests in flight
    tools/bench.py backup --keys 1000000 --json
"""

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from harness.cluster import KillableCluster
from harness.turns import OPERATIONS, Plan, Service, conclude_run, served, too_little, turns_for
from msgspec import Struct, field

from zdynamo.admin.rpc import topology_of
from zdynamo.client import Client
from zdynamo.console import note, show_table
from zdynamo.devtools.load import LoadGenerator
from zdynamo.system.processes import command

NODES = 3
ASK_MS = 5_000
KEPT_MIN = 0.8
CHANGED = 100  # One key in this many is rewritten before the incremental backup.
READ = 2_000  # Keys read from the restored cluster.


class Verdict(Struct, kw_only=True):
    """The measured cost of a backup."""

    keys: int
    seconds: float = 0.0  # Duration of the first backup.
    copied: int = 0  # bytes
    copied_again: int = 0  # Bytes copied by the incremental backup.
    at_rest: Service = field(default_factory=Service)
    during: Service = field(default_factory=Service)
    kept: dict[str, float] = field(default_factory=dict)
    missing: int = 0  # Sampled keys absent from the restored cluster.
    problems: list[str] = field(default_factory=list)

    @property
    def holds(self) -> bool:
        return not self.problems


def main() -> int:
    return conclude_run("backup", __doc__, Plan(), run, show)


def run(plan: Plan, folder: Path) -> Verdict:
    """Measure the backups and verify the restore. Raises: ClusterFailed, RequestError."""
    verdict, backups = Verdict(keys=plan.keys), folder / "backups"
    with KillableCluster(nodes=NODES, folder=folder / "original", memory=False) as cluster:
        cluster.start_and_open()
        address = cluster.addresses[0]
        with LoadGenerator(topology_of(address, ASK_MS), keys=plan.keys, value_bytes=plan.value_bytes) as load:
            load.measure("put", plan.in_flight, requests=plan.keys)
            before = served(load, turns_for(plan.seconds), plan, verdict.problems)
            began, making = time.monotonic(), _backup(backups, address)
            verdict.during = served(load, _while(making), plan, verdict.problems)
            verdict.seconds = time.monotonic() - began
            verdict.copied = _copied(making)
            verdict.at_rest = before.mean_with(served(load, turns_for(plan.seconds), plan, verdict.problems))
            _copied(_backup(backups, address))  # Baseline for the incremental backup.
            load.measure("put", plan.in_flight, requests=plan.keys // CHANGED)
            verdict.copied_again = _copied(_backup(backups, address))
    _run("restore", str(min(path for path in backups.iterdir() if path.is_dir())), "--data", str(folder / "restored"))
    with KillableCluster(nodes=NODES, folder=folder / "restored", memory=False) as cluster:
        cluster.start_and_open()
        verdict.missing = _missing(cluster, plan.keys)
    _judge(verdict)
    return verdict


def _backup(backups: Path, address: str) -> "subprocess.Popen[bytes]":
    return subprocess.Popen(
        command("zdynamo", "backup", str(backups), "--node", address, "--json"), stdout=subprocess.PIPE
    )


def _run(*arguments: str) -> None:
    subprocess.run(command("zdynamo", *arguments), check=True, stdout=subprocess.DEVNULL)


def _while(process: "subprocess.Popen[bytes]") -> Iterator[None]:
    while process.poll() is None:
        yield


def _copied(making: "subprocess.Popen[bytes]") -> int:
    told, _ = making.communicate()
    return int(json.loads(told)["copied"])


def _missing(cluster: KillableCluster, keys: int) -> int:
    names = [f"key-{number:07}" for number in range(0, keys, max(1, keys // READ))]
    with Client(*cluster.addresses) as client:
        found = client.get_many(names, bucket="bench", deadline_ms=60_000)
    return sum(not getattr(each, "exists", False) for each in found.values())


def _judge(verdict: Verdict) -> None:
    verdict.kept = verdict.during.kept_of(verdict.at_rest)
    verdict.problems += too_little(verdict.kept, KEPT_MIN)
    if verdict.copied_again > verdict.copied / 2:
        verdict.problems.append(f"the second backup copied {verdict.copied_again / 1e6:.0f} MB")
    if verdict.missing:
        verdict.problems.append(f"{verdict.missing} keys are not in the cluster that began from it")


def show(verdict: Verdict) -> None:
    at_rest, during = verdict.at_rest, verdict.during
    rows = [
        (op, f"{at_rest.ops_s[op]:,.0f}", f"{during.ops_s[op]:,.0f}", f"{verdict.kept[op]:.0%}",
         f"{at_rest.p99_ms[op]:.1f}", f"{during.p99_ms[op]:.1f}")
        for op in OPERATIONS
    ]  # fmt: skip
    titles = ("AT REST /s", "DURING /s", "KEPT", "P99 AT REST MS", "P99 DURING MS")
    show_table(("OP", *titles), rows, right=titles)
    again = verdict.copied_again / 1e6
    print(
        f"{verdict.keys:,} keys: {verdict.copied / 1e6:,.0f} MB copied in {verdict.seconds:.1f} s; then {again:,.1f} MB"
    )
    for problem in verdict.problems:
        note(problem)
