"""Measure memory and disk use per key, and memory growth under load.

Starts a single node and fills it with `put_many`. With `--minutes`, the tool then overwrites and reads the keys, and
compares memory use in the last tenth of that time with the second tenth.

    tools/bench.py memory                                          # a million keys in memory, then in RocksDB
    tools/bench.py memory --engines rocksdb --keys 10000000
    tools/bench.py memory --engines rocksdb --keys 100000 --minutes 20 --json
"""

import argparse
import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness.cluster import description_of, running_cluster
from harness.resources import MIB, NodeProcess, processes_of
from msgspec import Struct, to_builtins
from rich.console import Console
from rich.progress import track

from zdynamo.client import Client
from zdynamo.console import note, show_json, show_table
from zdynamo.errors import ZdynamoError

A_CALL = 1_000  # Keys per call.
CALLS = 4  # Concurrent calls while filling the node.
LOOKS = 200  # Memory samples under load.
SETTLE_SECONDS = 3.0  # Wait for background work after the last write.


class Row(Struct):
    """Results for one storage engine."""

    engine: str
    keys: int
    idle_mib: float  # before the first key
    full_mib: float
    memory_a_key: float  # bytes
    disk_a_key: float | None  # Bytes, or None for the memory engine.
    growth_percent: float | None = None  # RSS growth under load, or None if not measured.


def measure(engine: str, given: argparse.Namespace, console: Console) -> Row:
    with running_cluster("memory", nodes=1, memory=engine == "memory") as cluster:
        [node], [child] = processes_of(cluster), cluster.children
        with Client(child.address, deadline_ms=60_000) as client, ThreadPoolExecutor(CALLS) as threads:
            idle = node.sample().rss_bytes
            starts = range(0, given.keys, A_CALL)
            filled = threads.map(partial(put, client, given), starts)
            for _ in track(filled, f"filling {engine}", total=len(starts), console=console):
                pass
            time.sleep(SETTLE_SECONDS)
            full = node.sample().rss_bytes
            described = description_of(child)
            disk = described.statistics.store.disk_bytes / given.keys if described and engine != "memory" else None
            growth = growth_percent(client, node, given) if given.minutes else None
    a_key = (full - idle) / given.keys
    return Row(engine, given.keys, idle / MIB, full / MIB, a_key, disk, growth)


def put(client: Client, given: argparse.Namespace, start: int) -> None:
    """Put A_CALL keys numbered from `start`. Raises: ZdynamoError if any put fails."""
    value = os.urandom(given.value_bytes)
    answers = client.put_many({f"key-{number:012d}": value for number in range(start, start + A_CALL)}, w=1)
    for answer in answers.values():
        if isinstance(answer, ZdynamoError):
            raise answer


def growth_percent(client: Client, node: NodeProcess, given: argparse.Namespace) -> float:
    """Apply load and return the percent growth of the median RSS from the second tenth of the run to the last."""
    began = look_at = time.monotonic()
    seconds = given.minutes * 60
    samples: list[int] = []
    start = 0
    while (now := time.monotonic()) < began + seconds:
        put(client, given, start)
        client.get_many([f"key-{number:012d}" for number in range(start, start + A_CALL)], r=1)
        start = (start + A_CALL) % given.keys
        if now >= look_at:
            samples.append(node.sample().rss_bytes)
            look_at = now + seconds / LOOKS
    tenth = len(samples) // 10
    first, last = statistics.median(samples[tenth : 2 * tenth + 1]), statistics.median(samples[-tenth - 1 :])
    return (last / first - 1) * 100


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--engines", default="memory,rocksdb", metavar="NAME[,NAME]", help="default %(default)s")
    parser.add_argument(
        "--keys", type=int, default=1_000_000, metavar="N", help="number of 16-byte keys; default %(default)s"
    )
    parser.add_argument("--value-bytes", type=int, default=100, metavar="N", help="value size; default %(default)s")
    parser.add_argument(
        "--minutes", type=float, default=0.0, metavar="N", help="load duration after filling; default none"
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    return parser.parse_args()


def main() -> int:
    given = arguments()
    console = Console(stderr=True, quiet=given.json)
    try:
        rows = [measure(engine, given, console) for engine in given.engines.split(",")]
    except ZdynamoError as error:
        note(f"no figures: {error}")
        return 1
    if given.json:
        show_json({"value_bytes": given.value_bytes, "engines": to_builtins(rows)})
        return 0
    show_table(
        ("engine", "keys", "idle MiB", "full MiB", "memory a key", "disk a key", "growth"),
        [
            (
                row.engine,
                f"{row.keys:,}",
                f"{row.idle_mib:.0f}",
                f"{row.full_mib:.0f}",
                f"{row.memory_a_key:.0f} B",
                "-" if row.disk_a_key is None else f"{row.disk_a_key:.0f} B",
                "-" if row.growth_percent is None else f"{row.growth_percent:+.1f}%",
            )
            for row in rows
        ],
    )
    return 0
