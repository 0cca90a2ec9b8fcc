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
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.cluster import KillableCluster, run_folder, run_zdynamo, running_cluster
from harness.measurement import load_generator
from msgspec import field

from benchmarks.rebalance.impact import ImpactResult, Options, Service, measure_service, show_impact
from zdynamo.client import Client

THROUGHPUT_SHARE_MIN = 0.8
REWRITE_EVERY = 100  # One key in this many is rewritten before the incremental backup.
SAMPLED_KEYS = 2_000  # Keys read from the restored cluster.


class Result(ImpactResult):
    """The measured cost of a backup."""

    seconds: float = 0.0  # Duration of the first backup.
    copied: int = 0  # bytes
    copied_again: int = 0  # Bytes copied by the incremental backup.
    at_rest: Service = field(default_factory=Service)
    missing: int = 0  # Sampled keys absent from the restored cluster.


def run(options: Options) -> Result:
    result = Result(keys=options.keys)
    with run_folder("backups") as backups, run_folder("restored") as restored:
        with running_cluster("backup", memory=False) as cluster:
            measure_backups(cluster, backups, options, result)
        run_zdynamo("restore", min(path for path in backups.iterdir() if path.is_dir()), "--data", restored / "data")
        with KillableCluster(nodes=3, folder=restored / "data", memory=False) as cluster:
            cluster.start_and_open()
            result.missing = _count_missing(cluster, options.keys)
    result.check_throughput(result.at_rest, THROUGHPUT_SHARE_MIN)
    if result.copied_again > result.copied / 2:
        result.problems.append("the incremental backup copied more than half as much as the full backup")
    if result.missing:
        result.problems.append(f"{result.missing} keys are missing from the restored cluster")
    return result


def measure_backups(cluster: KillableCluster, backups: Path, options: Options, result: Result) -> None:
    with load_generator(cluster, options.keys, options.value_bytes) as load, ThreadPoolExecutor(1) as pool:
        load.measure("put", options.in_flight, requests=options.keys)
        before = measure_service(load, options, result)
        started, backup = time.monotonic(), pool.submit(back_up, cluster, backups)
        result.during = measure_service(load, options, result, until=backup.done)
        result.seconds, result.copied = time.monotonic() - started, backup.result()
        result.at_rest = before.mean_with(measure_service(load, options, result))
        back_up(cluster, backups)  # The base of the incremental backup.
        load.measure("put", options.in_flight, requests=max(1, options.keys // REWRITE_EVERY))
        result.copied_again = back_up(cluster, backups)


def back_up(cluster: KillableCluster, backups: Path) -> int:
    """Create a backup and return the number of bytes copied."""
    return int(json.loads(run_zdynamo("backup", backups, "--node", cluster.addresses[0], "--json"))["copied"])


def _count_missing(cluster: KillableCluster, keys: int) -> int:
    names = [f"key-{number:07}" for number in range(0, keys, max(1, keys // SAMPLED_KEYS))]
    with Client(*cluster.addresses) as client:
        found = client.get_many(names, bucket="bench", deadline_ms=60_000)
    return sum(not getattr(each, "exists", False) for each in found.values())


def show(result: Result) -> None:
    show_impact(result, baseline=result.at_rest, during=result.during)
    print(f"full backup of {result.keys:,} keys: {result.copied / 1e6:,.0f} MB in {result.seconds:.1f} s")
    print(f"incremental backup: {result.copied_again / 1e6:,.1f} MB")
