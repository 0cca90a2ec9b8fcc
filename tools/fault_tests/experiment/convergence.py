"""Convergence checks and final reads after the load has stopped."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from harness.output import Progress

from fault_tests.experiment.history import Convergence, FinalValues, Recorder, UnreadableKey
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.workloads.workers import text_of
from zdynamo.client import Client
from zdynamo.errors import RequestError

THREADS = 8
DEADLINE_MS = 5_000
PAUSE_SECONDS = 0.2  # Polling interval.
READ_ATTEMPTS = 20  # Read attempts per key.
RETRY_SECONDS = 0.5
AFTER_READING_SECONDS = 10.0  # Time allowed for repair after all keys have been read.
EXAMPLES = 10
REPLICAS = 3  # Replication factor, if the cluster has enough nodes.

Key = tuple[str, str]  # bucket and key
T = TypeVar("T")


class ReplicaComparison:
    """Compares the replicas of keys, several keys at a time, until they are equal."""

    def __init__(self, client: Client, pool: ThreadPoolExecutor, keys: Sequence[Key]) -> None:
        self.differ = list(keys)  # Keys not yet seen to be equal.
        self.differed_until_s = 0.0  # when a difference was seen last
        self._client = client
        self._pool = pool
        self._started = time.monotonic()

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._started

    def wait(self, pending: Callable[[], T], until_s: float) -> T:
        """Poll `pending` until it returns a false value other than None, or `elapsed_s` reaches `until_s`.

        Return the last result.
        """
        while ((left := pending()) or left is None) and self.elapsed_s < until_s:
            time.sleep(PAUSE_SECONDS)
        return left

    def differing(self) -> list[Key]:
        """Recheck the keys that differed and return those that still differ."""
        equal = self._pool.map(self._is_equal, self.differ)
        self.differ = [key for key, same in zip(self.differ, equal, strict=True) if not same]
        return self.differ

    def _is_equal(self, key: Key) -> bool:
        if not describe_difference(self._client, key):
            return True
        self.differed_until_s = self.elapsed_s
        return False


def converge(
    client: Client, keys: Sequence[Key], recorder: Recorder, within_s: float = 0.0,
    cluster: ChaosCluster | None = None, progress: Progress = lambda **_: None,
) -> None:  # fmt: skip
    """Wait for convergence, read every key, compare the replicas again and record the results.

    Times are relative to this call. If `cluster` is given, also check its hints and Merkle trees.
    """
    line = Convergence(keys=len(keys), began_ms=recorder.now_ms())
    with ThreadPoolExecutor(THREADS) as pool:
        replicas = ReplicaComparison(client, pool, keys)

        def count_hints() -> int | None:
            return cluster.count_hints() if cluster else 0

        def trees_differ() -> bool:
            in_sync_age_s = cluster.in_sync_age_s() if cluster else 0.0
            return in_sync_age_s is None or in_sync_age_s > replicas.elapsed_s

        progress(description="waiting for hinted handoff")
        line.hints = replicas.wait(count_hints, within_s)
        line.hints_s = replicas.elapsed_s if line.hints == 0 else None
        progress(description="waiting for identical Merkle trees")
        line.trees_s = None if replicas.wait(trees_differ, within_s) else replicas.elapsed_s
        progress(description="waiting for the replicas to converge")
        line.differed = len(replicas.wait(replicas.differing, within_s))
        line.by_itself_s = None if line.differed else replicas.elapsed_s
        line.differed_until_s = replicas.differed_until_s
        progress(description=f"reading {len(keys):,} keys")
        quorum = min(REPLICAS, len(client.members()))
        for found in pool.map(lambda key: read_all_replicas(client, key, quorum), keys):
            recorder.add(found)
        left = replicas.wait(replicas.differing, replicas.elapsed_s + AFTER_READING_SECONDS)
        line.after_reading_s = replicas.elapsed_s if line.differed and not left else None
        line.left = len(left)
        line.examples = [
            f"{bucket}/{key}: {describe_difference(client, (bucket, key))}" for bucket, key in left[:EXAMPLES]
        ]
        if line.hints != 0:
            line.hints_left = replicas.wait(count_hints, replicas.elapsed_s + AFTER_READING_SECONDS)
    recorder.add(line)


def describe_difference(client: Client, key: Key) -> str:
    """Describe how the key's replicas differ, or return "" if they are in sync.

    Replicas that store only tombstones count as in sync, because they remove them at different times.
    """
    try:
        explained = client.explain(key[1], key[0], deadline_ms=DEADLINE_MS)
    except RequestError as error:
        return str(error)
    hints = [replica.hint for replica in explained.replicas if replica.hint]
    if hints:
        return f"hints remain for {', '.join(hints)}"
    owners = [replica for replica in explained.replicas if replica.node in explained.owners]
    unreachable = sum(not replica.reachable for replica in owners)
    if unreachable:
        return f"{unreachable} of {len(owners)} owners are not reachable"
    digests = {replica.digest for replica in owners}
    if len(digests) == 1 or all(sibling.tombstone for replica in owners for sibling in replica.siblings):
        return ""
    return f"{len(digests)} different records"


def read_all_replicas(client: Client, key: Key, quorum: int) -> FinalValues | UnreadableKey:
    """Read a key with R = `quorum`, which should be N. Return UnreadableKey if every attempt fails."""
    for left in reversed(range(READ_ATTEMPTS)):
        try:
            found = client.get(key[1], bucket=key[0], r=quorum, deadline_ms=DEADLINE_MS)
            return FinalValues(*key, text_of(found))
        except RequestError as error:
            if not left:
                return UnreadableKey(*key, str(error))
            time.sleep(RETRY_SECONDS)
    raise AssertionError("the last attempt always returns")
