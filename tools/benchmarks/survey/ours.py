"""zdynamo in the survey: three nodes that call fsync for each write, and the gateways of the first."""

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import takewhile
from pathlib import Path
from typing import Any

from harness.cluster import READY_SECONDS, KillableCluster, run_folder, run_zdynamo

import zdynamo
from benchmarks.survey.redis_commands import Databases
from benchmarks.survey.store import TIMEOUT_SECONDS, VALUE, Lock, Store, Values, expect, fetch, names, unused_name
from benchmarks.systems.system import SystemFailed
from zdynamo import Client
from zdynamo.cli.devtools.local_cluster import HOST, free_ports
from zdynamo.errors import LockTimeout
from zdynamo.protocol.keyspace import partition_of

TIMEOUT_MS = TIMEOUT_SECONDS * 1000
PARTITIONS = 256  # The default.
TERMS_BUCKET = "redis15"  # The Redis gateway creates it, and no row uses it.
KINDS: dict[str, dict[str, Any]] = {
    "lin": {"consistency": "linearizable"},
    "grouped": {"consistency": "linearizable", "grouped": True},
    "ev": {"conflict": "lww"},
    **{kind: {"conflict": kind} for kind in ("counter", "set", "map")},
}
SETTINGS = {
    "ZDYNAMO_STORAGE_DURABILITY": "always",  # A baseline can have another default.
    "ZDYNAMO_STORAGE_REAP_INTERVAL_MS": "86400000",  # Reaping one row's deleted keys would add to a later row's cost.
    "ZDYNAMO_LIMITS_ENTRIES_MAX": "100000",
}


class OurBucket:
    """Implements `Bucket`."""

    def __init__(self, client: Client, name: str) -> None:
        self.name = name
        self.db = client.bucket(name)

    def put(self, key: bytes, value: bytes) -> None:
        self.db.put(key, value)

    def get(self, key: bytes) -> object:
        found = self.db.get(key)
        return found and found.value

    def put_many(self, keys: Sequence[bytes]) -> None:
        self.db.put_many(dict.fromkeys(keys, VALUE))

    def get_many(self, keys: Sequence[bytes]) -> list[object]:
        return [found and found.value for found in self.db.get_many(keys).values()]

    def delete_many(self, keys: Sequence[bytes]) -> None:
        self.db.delete_many(keys)

    def delete_prefix(self, prefix: bytes) -> int:
        return self.db.delete_prefix(prefix)

    def keys(self, prefix: bytes) -> list[bytes]:
        return list(self.db.keys(prefix=prefix))

    def range(self, prefix: bytes, limit: int) -> dict[bytes, object]:
        return {key: found.value for key, found in self.db.range(prefix, limit=limit).items()}

    def increment(self, key: bytes) -> int:
        return self.db.increment(key)

    def put_atomically(self, keys: Sequence[bytes]) -> None:
        self.db.transact([zdynamo.Put(key, VALUE) for key in keys])

    def get_atomically(self, keys: Sequence[bytes]) -> list[object]:
        return [found and found.value for found in self.db.get_many(keys, atomic=True).values()]

    def pay(self, source: bytes, target: bytes) -> None:
        self.db.transact([zdynamo.Increment(source, -1, minimum=0), zdynamo.Increment(target)])

    def pay_after_reading(self, source: bytes, target: bytes) -> None:
        def transfer(tx: "zdynamo.Transaction") -> None:
            found = tx.get_many([source, target])
            tx.put(source, b"%d" % (int(found[source].value) - 1))
            tx.put(target, b"%d" % (int(found[target].value) + 1))

        self.db.run_transaction(transfer)

    def count_up(self, key: bytes, total: int) -> None:
        for future in [self.db.submit_increment(key) for _ in range(total)]:  # The key keeps a receipt for each.
            future.result()

    def lock(self, name: bytes, wait_s: float) -> Lock:
        lock = self.db.lock(name, wait_ms=round(wait_s * 1000))

        def acquire() -> None:
            try:
                lock.acquire()
            except LockTimeout as error:
                raise TimeoutError(str(error)) from None

        return Lock(acquire, lock.release)

    def start_watch(self, prefix: bytes) -> dict[bytes, object]:
        with self.db.watch(prefix=prefix) as watch:
            events = takewhile(lambda event: event.type != "synced", watch)
            return {event.key: event.value for event in events if event.type == "put"}

    @contextmanager
    def watch(self, prefix: bytes) -> Iterator[Iterator[object]]:
        with self.db.watch(prefix=prefix) as watch:
            first = watch.next(TIMEOUT_MS)
            expect(first and first.type, "synced")
            yield (event.value for event in watch if event.type == "put")


class Ours(Store[OurBucket]):
    def __init__(self, cluster: KillableCluster, folder: Path, stack: ExitStack) -> None:
        super().__init__()
        first = cluster.children[0]
        self.address = first.address
        self.folder = folder
        self.redis = Databases(first.redis_port)
        self._http_port = first.port + 3
        self._stack = stack
        self.db = self._open_client()
        self.claim_terms()

    def create_bucket(self, kind: str) -> OurBucket:
        name = unused_name().decode() + kind
        self.db.create_bucket(name, **KINDS[kind])
        self.claim_terms()
        return OurBucket(self.db, name)

    def connect(self, number: int) -> OurBucket:
        bucket = OurBucket(self._open_client(), self.bucket("lin").name)
        bucket.get(unused_name())
        return bucket

    @contextmanager
    def connect_http(self) -> Iterator[Values]:
        path = f"/v1/buckets/{self.bucket('lin').name}/keys/"
        with closing(self.open_http()) as http:
            yield Values(
                lambda key, value: fetch(http, "PUT", path + key.decode(), value),
                lambda key: fetch(http, "GET", path + key.decode()),
            )

    def open_http(self) -> HTTPConnection:
        return HTTPConnection(HOST, self._http_port, timeout=TIMEOUT_SECONDS)

    def run(self, *words: str | Path) -> str:
        """Run a command against the cluster, and return its output. Raises: ClusterFailed."""
        return run_zdynamo(*words, "--node", self.address)

    def _open_client(self) -> Client:
        return self._stack.enter_context(Client(self.address, deadline_ms=TIMEOUT_MS))

    def claim_terms(self) -> None:
        """Write to every partition, which then has a term, as in a cluster that has run for a while."""
        keys = {partition_of(TERMS_BUCKET.encode(), key, PARTITIONS): key for key in names(16 * PARTITIONS)}
        OurBucket(self.db, TERMS_BUCKET).put_many(list(keys.values()))


@contextmanager
def running_zdynamo() -> Iterator[Ours]:
    """Start a cluster. Raises: ClusterFailed, SystemFailed."""
    with ExitStack() as stack:
        folder = stack.enter_context(run_folder("survey"))
        cluster = stack.enter_context(KillableCluster(nodes=3, folder=folder, memory=False, http=True))
        first = cluster.children[0]
        first.redis_port = free_ports(1)
        for child in cluster.children:
            child.flags += [] if child is first else ["--http=off"]
            child.environment |= SETTINGS
        cluster.start_and_open()
        deadline = time.monotonic() + READY_SECONDS
        if not (first.serves_http(deadline) and first.serves_redis(deadline) and first.has_redis_buckets(deadline)):
            raise SystemFailed(f"a gateway failed to start: {first.last_words()}")
        yield Ours(cluster, folder, stack)
