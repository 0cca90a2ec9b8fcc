"""Clusters with millions of keys, which are written directly into the stores because puts would take too long.

The keys have the names and the bucket that `LoadGenerator` uses, so a generator with at most as many keys finds them.
The stores are fully compacted, and the values are incompressible.
"""

import os
import shutil
import tempfile
import time
from array import array
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import chain, islice
from pathlib import Path

from filelock import FileLock
from rocksdict import Options, SstFileWriter

from harness.cluster import KillableCluster, description_of, running_cluster, wait_until
from zdynamo.cli.console import note
from zdynamo.cli.devtools.load import BUCKET, CONTENT_TYPE
from zdynamo.cli.devtools.local_cluster import Child, ClusterFailed
from zdynamo.client import Client
from zdynamo.config.options import MEMORY_BYTES_MIN
from zdynamo.core.records.record import Record, Sibling, VersionVector, encode_record
from zdynamo.core.replica.replica import NO_BIRTH
from zdynamo.protocol.keyspace import partition_of, storage_key
from zdynamo.server.storage import summary
from zdynamo.server.storage.rocksdb_directory import open_database, table_options

TABLE_BYTES = 64 * 2**20  # The size of the tables that RocksDB writes itself.
RECORD_OVERHEAD_BYTES = 50
ACTOR = 2**63 + 1  # Stands for the process that coordinated all puts.
PUT_BATCH = 1_000
PUT_DEADLINE_MS = 30_000
COUNT_SECONDS = 3_600.0


def key_name(number: int) -> bytes:
    return b"key-%07d" % number


@contextmanager
def large_cluster(
    tool: str, *, keys: int, value_bytes: int = 100, flags: tuple[str, ...] = (), keep: Path | None = None,
    python: str = "",
) -> Iterator[KillableCluster]:  # fmt: skip
    """Yield a stopped cluster of three nodes that each store all `keys` keys. Start it with `start_and_count`."""
    with running_cluster(tool, memory=False, flags=flags, keep=keep, python=python) as cluster:
        partitions = len(cluster.topology().owners)
        cluster.stop()
        with tempfile.TemporaryDirectory(dir=cluster.children[0].data.parent) as folder:
            tables = _write_tables(Path(folder), _records(keys, value_bytes, partitions), value_bytes)
            for child in cluster.children:
                _ingest(child, tables)
        yield cluster


def prepare_data(cache: Path, keys: int, python: str) -> Path:
    """Return a directory in `cache` with the data of a large cluster. On first use, create it with `python`'s zdynamo.

    The nodes have saved their Merkle trees, so they start from `restored_data` without reading their stores.
    """
    data = cache / f"{keys}-keys"
    if not data.exists():
        note(f"creating a cluster with {keys:,} keys")
        unfinished = data.with_suffix(".unfinished")
        shutil.rmtree(unfinished, ignore_errors=True)
        with large_cluster("keys", keys=keys, keep=unfinished / "live", python=python) as cluster:
            start_and_count(cluster, keys)
        shutil.copytree(unfinished / "live", unfinished / "saved", copy_function=_copy_file)
        unfinished.rename(data)
    return data


@contextmanager
def restored_data(data: Path) -> Iterator[Path]:
    """Reset the result of `prepare_data` to its initial state, and yield the directory for one cluster at a time.

    Only the files are replaced. A node that finds its store in a new directory suspects an old copy, and recovers.
    """
    live = data / "live"
    with FileLock(data / "lock"):
        for path in sorted(live.rglob("*"), reverse=True):
            if not path.is_dir():
                path.unlink()
            elif not (data / "saved" / path.relative_to(live)).exists():
                path.rmdir()
        shutil.copytree(data / "saved", live, copy_function=_copy_file, dirs_exist_ok=True)
        yield live


def _copy_file(source: str, destination: str) -> None:
    """Copy and fsync a file, so that the kernel does not write it during a measurement."""
    with open(shutil.copy2(source, destination), "rb") as file:
        os.fsync(file.fileno())


def start_and_count(cluster: KillableCluster, keys: int) -> None:
    """Start a stopped cluster, and wait until each node has built its Merkle trees over at least `keys` keys."""
    cluster.start_and_open()
    wait_until(lambda: all(has_keys(child, keys) for child in cluster.children), COUNT_SECONDS)


def has_keys(child: Child, keys: int) -> bool:
    status = description_of(child)
    return status is not None and status.statistics is not None and status.statistics.store.keys >= keys


def put_expiring(cluster: KillableCluster, count: int, *, at_s: float, value_bytes: int = 100) -> None:
    """Add `count` keys that expire at about the Unix time `at_s` to a running cluster. Raises: ClusterFailed."""
    with Client(*cluster.addresses, deadline_ms=PUT_DEADLINE_MS) as client:
        for first in range(0, count, PUT_BATCH):
            ttl_ms = int((at_s - time.time()) * 1000)
            if ttl_ms <= 0:
                raise ClusterFailed(f"only {first:,} keys were stored before their expiry time: choose a later one")
            values = {f"expiring-{number}": os.urandom(value_bytes) for number in range(first, count)[:PUT_BATCH]}
            _put_batch(client, values, ttl_ms=ttl_ms)


def _put_batch(client: Client, values: dict[str, bytes], *, ttl_ms: int) -> None:
    for result in client.put_many(values, bucket=BUCKET, ttl_ms=ttl_ms, return_exceptions=True).values():
        if isinstance(result, Exception):
            raise ClusterFailed(f"a put failed: {result}")


def evict_tables(child: Child) -> None:
    """Remove a node's table files from the operating system's page cache."""
    for table in (child.data / "store").glob("*.sst"):
        try:
            with table.open("rb") as file:
                os.fsync(file.fileno())  # Dirty pages would stay.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        except FileNotFoundError:  # A compaction has deleted it.
            continue


def _records(keys: int, value_bytes: int, partitions: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the storage keys and their stored records, in key order."""
    bucket, written = BUCKET.encode(), int(time.time() * 1000) << 16
    by_partition = [array("L") for _ in range(partitions)]
    for number in range(keys):
        by_partition[partition_of(bucket, key_name(number), partitions)].append(number)
    for numbers in by_partition:
        for number in sorted(numbers, key=key_name):
            dot, request = (ACTOR, number + 1, number + 1), number.to_bytes(16, "big")
            sibling = Sibling(dot, written + number % 2**16, 0, False, CONTENT_TYPE, os.urandom(value_bytes), request)
            record = Record(VersionVector((dot,)), (sibling,))
            yield storage_key(bucket, key_name(number), partitions, grouped=()), NO_BIRTH + encode_record(record)


def _write_tables(folder: Path, records: Iterator[tuple[bytes, bytes]], value_bytes: int) -> list[str]:
    options = Options(raw_mode=True)
    options.set_block_based_table_factory(table_options())
    tables: list[str] = []
    for first in records:
        tables.append(str(folder / f"{len(tables)}.sst"))
        writer = SstFileWriter(options)
        writer.open(tables[-1])
        for key, stored in chain([first], islice(records, TABLE_BYTES // (value_bytes + RECORD_OVERHEAD_BYTES))):
            writer[key] = stored
        writer.finish()
    return tables


def _ingest(child: Child, tables: list[str]) -> None:
    with closing(open_database(child.data / "store", MEMORY_BYTES_MIN)) as database:
        database.ingest_external_file(tables)
    (child.data / "store" / summary.FILE).unlink(missing_ok=True)  # Ingesting tables does not invalidate it.
