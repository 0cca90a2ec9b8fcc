"""Backup under load, and verification of the clusters that are restored from the backups."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.cluster import run_zdynamo

from fault_tests.experiment.convergence import DEADLINE_MS, REPLICAS, THREADS, read_all_replicas
from fault_tests.experiment.history import (
    BackupSpan,
    FinalValues,
    Recorder,
    RestoredBank,
    RestoredBucket,
    RestoredValues,
    RestoreStart,
    written_keys,
)
from fault_tests.experiment.plan import Plan
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.faults.stalls import wait_while_progressing
from fault_tests.workloads.bank_workers import read_bank
from fault_tests.workloads.drop_workers import read_dropped_bucket
from fault_tests.workloads.group_workers import read_groups
from fault_tests.workloads.linearizable_workers import read_linearizable_keys
from fault_tests.workloads.type_workers import read_typed_keys
from zdynamo.cli.devtools.local_plan import Saved
from zdynamo.client import Client

FOLDER = "backups"
READY_SECONDS = 120.0  # Timeout for the restored nodes to start.


def back_up(cluster: ChaosCluster, folder: Path, recorder: Recorder) -> None:
    """Back up the cluster and record the backup's start and end. Raises: ClusterFailed."""
    from_ms = recorder.now_ms()
    run_zdynamo("backup", folder / FOLDER, "--node", cluster.addresses[0])
    recorder.add(BackupSpan(from_ms, recorder.now_ms()))


def verify_restore(folder: Path, plan: Plan, settings: dict[str, dict[str, Any]], recorder: Recorder) -> None:
    """Restore the last backup to a new cluster and record each key's values. Raises: ClusterFailed, RequestError."""
    with _restored(folder / FOLDER, folder / "restored", plan, settings) as cluster:
        recorder.add(RestoreStart())
        with Client(*cluster.addresses, deadline_ms=DEADLINE_MS) as client:
            read_restored_keys(client, recorder, quorum=min(REPLICAS, len(cluster.names)))
            read_typed_keys(client, recorder)
            read_groups(client, recorder)
            if plan.bank:
                recorder.add(read_bank(client, plan.bank, recorder))
            if plan.drops:
                recorder.add(RestoredBucket(read_dropped_bucket(client, plan.drops)))
        if plan.linearizable:
            read_linearizable_keys(plan.linearizable, cluster, recorder, plan.load.deadline_ms)


def verify_earlier_banks(folder: Path, plan: Plan, settings: dict[str, dict[str, Any]], recorder: Recorder) -> None:
    """Restore every backup but the last, and record its bank, if there is one. Raises: ClusterFailed, RequestError."""
    if not plan.bank:
        return
    spans = [line for line in recorder.lines if isinstance(line, BackupSpan)]
    backups = sorted(each for each in (folder / FOLDER).iterdir() if each.is_dir())
    for backup, span in list(zip(backups, spans, strict=True))[:-1]:
        with (
            _restored(backup, folder / f"restored-{backup.name}", plan, settings) as cluster,
            Client(*cluster.addresses, deadline_ms=DEADLINE_MS) as client,
        ):
            recorder.add(RestoredBank(span, read_bank(client, plan.bank, recorder)))


@contextmanager
def _restored(backup: Path, folder: Path, plan: Plan, settings: dict[str, dict[str, Any]]) -> Iterator[ChaosCluster]:
    run_zdynamo("restore", backup, "--data", folder)
    names = Saved(folder).names
    with ChaosCluster(
        nodes=len(names), names=names, clients=1, folder=folder, seed=0, settings=settings, zones=plan.zones,
        needs={"sidecars"} if plan.has_sidecars else set(),
    ) as cluster:  # fmt: skip
        cluster.start()
        cluster.wait_ready(READY_SECONDS)
        wait_while_progressing(lambda: cluster.count_hints() == 0, cluster.describe_hints, "restored hints remain")
        yield cluster


def read_restored_keys(client: Client, recorder: Recorder, *, quorum: int) -> None:
    """Record the values of each key of the ordinary workload. An unreadable key counts as absent."""
    with ThreadPoolExecutor(THREADS) as pool:
        for found in pool.map(lambda key: read_all_replicas(client, key, quorum), written_keys(recorder.lines)):
            values = found.values if isinstance(found, FinalValues) else ()
            recorder.add(RestoredValues(found.bucket, found.key, values))
