"""Measure how soon a node returns the disk space of deleted values.

The tool fills one RocksDB node with random values, deletes a share of the keys, and waits until the store has shrunk by
80% of the deleted bytes.

    tools/bench.py reclaim --mib 1000 --delete 0.5
"""

import argparse
import os
import sys

from harness.cluster import description_of, running_cluster, wait_until
from rich.console import Console
from rich.progress import track

from zdynamo.client import Client
from zdynamo.console import show_json
from zdynamo.devtools.local_cluster import Child

MIB = 2**20
VALUE_BYTES = MIB // 16
WITHIN_SECONDS = 600


def store_mib(node: Child) -> float:
    description = description_of(node)
    if description is None:
        sys.exit("the node does not respond")
    return description.statistics.store.disk_bytes / MIB


def measure(mib: int, share: float) -> dict[str, float]:
    keys = [f"key-{number}" for number in range(mib * MIB // VALUE_BYTES)]
    with running_cluster("reclaim", nodes=1, memory=False) as cluster:
        [node] = cluster.children
        with Client(node.address, deadline_ms=60_000) as client:
            for key in track(keys, "filling", console=Console(stderr=True)):
                client.put(key, os.urandom(VALUE_BYTES))
            client.delete_many(keys[: int(len(keys) * share)])
        seconds = wait_until(lambda: store_mib(node) <= mib * (1 - 0.8 * share), WITHIN_SECONDS)
        return {"written_mib": mib, "deleted_mib": mib * share, "store_mib": store_mib(node), "seconds": seconds}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mib", type=int, default=1000, help="MiB to write; default %(default)s")
    parser.add_argument("--delete", type=float, default=0.5, metavar="SHARE", help="default %(default)s")
    parser.add_argument("--json", action="store_true", help="print one JSON document")
    given = parser.parse_args()
    if given.mib < 1 or not 0 < given.delete <= 1:
        parser.error("--mib must be at least 1, and --delete above 0 and at most 1")
    result = measure(given.mib, given.delete)
    if given.json:
        show_json(result)
    else:
        print("{store_mib:.0f} of {written_mib} MiB remain {seconds:.1f} s after the last delete".format(**result))
