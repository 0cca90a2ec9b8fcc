"""Measure how soon a node returns the disk space of deleted values.

The tool fills one RocksDB node with random values, deletes a share of the keys, and waits until the store has shrunk by
80% of the deleted bytes. On a disk with room, that happens only if more than a quarter is deleted.

    tools/bench.py reclaim --mib 1000 --delete 0.5
"""

import os
from typing import Annotated

from harness.cluster import node_status, running_cluster, wait_until
from harness.output import track
from harness.resources import MIB
from msgspec import Struct

from zdynamo.client import Client
from zdynamo.console import WrongUsage
from zdynamo.devtools.local_cluster import Child

VALUE_BYTES = MIB // 16
WITHIN_SECONDS = 600


class Options(Struct):
    mib: Annotated[int, "MiB to write"] = 1000
    delete: Annotated[float, "share of the keys to delete"] = 0.5


def store_mib(node: Child) -> float:
    return node_status(node).statistics.store.disk_bytes / MIB


def run(options: Options) -> dict[str, float]:
    mib, share = options.mib, options.delete
    if share > 1:
        raise WrongUsage(f"--delete is {share}: use a share of at most 1")
    keys = [f"key-{number}" for number in range(mib * MIB // VALUE_BYTES)]
    with running_cluster("reclaim", nodes=1, memory=False) as cluster:
        [node] = cluster.children
        with Client(node.address, deadline_ms=60_000) as client:
            for key in track(keys, "filling"):
                client.put(key, os.urandom(VALUE_BYTES))
            client.delete_many(keys[: int(len(keys) * share)])
        seconds = wait_until(lambda: store_mib(node) <= mib * (1 - 0.8 * share), WITHIN_SECONDS)
        return {"written_mib": mib, "deleted_mib": mib * share, "store_mib": store_mib(node), "seconds": seconds}


def show(result: dict[str, float]) -> None:
    print("{store_mib:.0f} of {written_mib} MiB remain {seconds:.1f} s after the last delete".format(**result))
