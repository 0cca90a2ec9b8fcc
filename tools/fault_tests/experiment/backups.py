"""Backup under load, and verification of a cluster restored from the last backup."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.cluster import KillableCluster, run_zdynamo

from fault_tests.experiment.convergence import THREADS, Key, read_all_replicas
from fault_tests.experiment.history import BackupSpan, FinalValues, Recorder, RestoredValues
from fault_tests.experiment.plan import Plan
from fault_tests.faults.cluster import ChaosCluster
from zdynamo.client import Client

FOLDER = "backups"


def back_up(cluster: ChaosCluster, folder: Path, recorder: Recorder) -> None:
    """Back up the cluster and record the backup's start and end. Raises: ClusterFailed."""
    from_ms = recorder.now_ms()
    run_zdynamo("backup", folder / FOLDER, "--node", cluster.addresses[0])
    recorder.add(BackupSpan(from_ms, recorder.now_ms()))


def verify_restore(folder: Path, plan: Plan, keys: Sequence[Key], recorder: Recorder) -> None:
    """Restore the last backup to a new cluster and record each key's values. Raises: ClusterFailed, RequestError."""
    restored = folder / "restored"
    run_zdynamo("restore", folder / FOLDER, "--data", restored)
    with KillableCluster(nodes=plan.nodes, folder=restored, memory=False) as cluster:
        cluster.start_and_open()
        with Client(*cluster.addresses) as client, ThreadPoolExecutor(THREADS) as pool:
            for found in pool.map(lambda key: read_all_replicas(client, key, min(3, plan.nodes)), keys):
                values = found.values if isinstance(found, FinalValues) else ()
                recorder.add(RestoredValues(found.bucket, found.key, values))
