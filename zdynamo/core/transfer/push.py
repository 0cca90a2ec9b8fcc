"""The steps with which a node pushes a page of its records to owners: read it, compare it, deliver the differences."""

from collections import Counter
from collections.abc import Iterable
from itertools import islice

from zdynamo.core.background.throttle import RECORD_BYTES, SCAN_DISCOUNT
from zdynamo.core.background.timing import TIMEOUT_MS
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import digest_of
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.tasks.job import UNNUMBERED, Job
from zdynamo.protocol.background import CompareRecords, RecordsCompared
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import partition_range
from zdynamo.protocol.peer import ReplayHint, ReplicaStored

PAGE_RECORDS = 256
PAGE_BYTES = 2**20  # Record bytes per page. The last record may exceed it.


class PushJob(Job):
    """A job that makes owners store this node's records durably."""

    delivered_counter: str  # Counts the records that the job sends.

    def _reachable(self, owners: Iterable[NodeId]) -> list[NodeId]:
        return sorted(owner for owner in self._placement.others_up(owners) if self._has_handshake(owner))

    def _read_page(
        self, partition: Partition, *, after: bytes, records_max: int = PAGE_RECORDS
    ) -> tuple[dict[bytes, int], bytes]:
        """Return the digests of the next records to push, and the last key read, which is empty if none remains."""
        digests: dict[bytes, int] = {}
        key = b""
        size = 0
        records = self._store.scan(*partition_range(partition.number, after))
        for key, stored in islice(records, records_max):
            if partition.owned or not self._replica.hints.targets_of(key):
                digests[key] = digest_of(stored[BIRTH_BYTES:])
            else:  # Hinted handoff delivers this record first.
                self._account.spend((RECORD_BYTES + len(stored)) // SCAN_DISCOUNT)
            size += len(key) + len(stored)
            if size >= PAGE_BYTES:
                break
        return digests, key

    async def _compare(
        self, owners: list[NodeId], partition: Partition, digests: dict[bytes, int], provisional: tuple[int, ...] = ()
    ) -> dict[NodeId, RecordsCompared]:
        self._account.spend(len(digests) * RECORD_BYTES // SCAN_DISCOUNT)
        items = tuple(digests.items())
        request = CompareRecords(
            UNNUMBERED, partition.number, self._placement.layout, items, partition.loss_at_ms, partition.intact_needed,
            provisional,
        )  # fmt: skip
        comparisons = self.send(owners, request, RecordsCompared)
        await self.wait_for_responses()
        return comparisons

    async def _deliver_differing(self, keys: list[bytes], comparisons: dict[NodeId, RecordsCompared]) -> Counter[bytes]:
        """Send each owner the records that differ there. Return how many owners have durably stored each record."""
        copies: Counter[bytes] = Counter()
        deliveries = []
        for owner, compared in comparisons.items():
            differs = set(compared.differs)
            for index, key in enumerate(keys):
                if index in differs:
                    deliveries.append((key, self._deliver(owner, key)))
                else:
                    copies[key] += 1
        await self.wait_for_responses()
        return copies + Counter(key for key, acknowledgement in deliveries if acknowledgement)

    def _deliver(self, owner: NodeId, key: bytes) -> dict[NodeId, ReplicaStored]:
        record = self._replica.fetch(key)
        self._account.spend(RECORD_BYTES + len(record))
        self._counters[self.delivered_counter] += 1
        timeout_ms = self._response_times.timeout_ms([owner], ReplicaStored, TIMEOUT_MS)
        request = ReplayHint(UNNUMBERED, timeout_ms, self._partitions.of(key).round, key, record)
        return self.send([owner], request, ReplicaStored, key=key, size=len(record))
