"""Finds the buckets that have records on this node, and estimates their numbers of keys and their sizes.

Writes maintain no index of buckets. A scan instead visits each bucket's key range in each partition, so it finds even a
bucket with one key. It counts a bucket's records in whole partitions until the sample is large enough, and from then on
skips the bucket with one seek per partition. Keys are hashed to partitions, so the sample is random. An index would
cost time in every write, and would need its own migration and repair.

The partitions of a grouped bucket are no random sample, because one group may have most of its keys. Such a bucket is
counted in every partition, but after its first large one only up to `GROUPED_RECORDS`. A partition's Merkle tree has
the number of all its keys, and the buckets whose counts were *truncated* share those that the scan has not explained.
"""

from msgspec import Struct

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_stored
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import BucketsMeasured, BucketUsage, MeasureBuckets, Refused
from zdynamo.protocol.keyspace import DEFAULT_BUCKET, PREFIX_BYTES, RECORDS_BUCKET, bucket_range, partition_range

SAMPLE_RECORDS = 1_000  # Per bucket, for a standard error of 3%. A smaller bucket is counted exactly.
SAMPLE_RECORDS_MIN = 32  # Per bucket, however many buckets there are and however large their values.
SAMPLE_BYTES = 4 * 2**20  # Per bucket.
ALL_SAMPLES_RECORDS = 20_000  # Shared by all buckets.
GROUPED_RECORDS = 500  # Per partition of a grouped bucket. Further keys are estimated.
BUCKETS_FOUND_MAX = 50_000  # A scan that finds more buckets fails.
SLICE_BYTES = 2**18  # The budget of one slice, which takes a millisecond or two.
STEP_BYTES = 256  # Charged for each record and seek, in addition to the data.
BLOCK_BYTES = 4_096  # The most data that a seek is charged for, because it reads one block however far it skips.
PAUSE_MS = 1  # The interval between slices.
TOO_MANY = f"a node stores more than {BUCKETS_FOUND_MAX} buckets, which is too many to list"


class Sample(Struct, gc=False):
    """The records of one bucket that a scan has counted."""

    end: bytes  # The end of the bucket's key range, without the partition prefix.
    records: int = 0  # Including deleted and expired keys.
    read_bytes: int = 0
    keys: int = 0
    size_bytes: int = 0
    partitions: int = 0  # The number of partitions in the sample, or 0 until it is complete.
    skip_bytes: int = 0  # The cost of skipping the bucket in one partition, or 0 until the sample is complete.
    earlier_records: int = 0  # The value of `records` before the current partition.
    largest: int = 0  # The most records counted in one partition.


class UsageScan:
    """A scan of some partitions, which can be interrupted after any record."""

    def __init__(self, replica: Replica, partitions: list[int]) -> None:
        self.searched: list[int] = []  # The partitions that were readable throughout their scan.
        self.recovering: list[int] = []  # Those of them that may lack writes.
        self.samples: dict[bytes, Sample] = {}  # By length-prefixed bucket name.
        self._replica = replica
        self._remaining = partitions[::-1]
        self._position = b""  # The next storage key to visit, or empty between partitions.
        self._was_settled = False  # The state of the current partition when its scan began.
        self._growing: dict[bytes, Sample] = {}  # The samples that the current partition has added to.
        self._truncated: list[Sample] = []  # Those of them that have further records in that partition.
        self._explained_keys = 0.0  # The keys of that partition that were counted, or are expected in skipped buckets.

    def advance(self, placement: Placement) -> bool:
        """Scan one slice. Return True if the scan is complete."""
        seek, budget = self._replica.store.seeker(), SLICE_BYTES
        while self._remaining and budget > 0 and len(self.samples) <= BUCKETS_FOUND_MAX:
            partition = self._replica.partitions[self._remaining[-1]]
            may_hide_bucket = partition.lacks_writes and not all(each.sloppy for each in self._replica.buckets.rules)
            if partition.number not in placement.read_here or partition.is_stale or may_hide_bucket:
                self._remaining.pop()
                self._position = b""
                continue
            start, end = partition_range(partition.number)
            if not self._position:
                self._position = bucket_range(partition.number, RECORDS_BUCKET.encode())[1]  # It is the first bucket.
                self._was_settled = partition.is_settled
                self._truncated = []
                self._explained_keys = 0
            while budget > 0 and (key := seek(self._position)) is not None and key < end:
                name = key[PREFIX_BYTES : PREFIX_BYTES + 1 + key[PREFIX_BYTES]]
                sample = self.samples.get(name)
                if sample is not None and sample.skip_bytes:
                    self._position, budget = start + sample.end, budget - sample.skip_bytes
                    self._explained_keys += sample.keys / sample.partitions
                else:
                    budget = self._count(name, key, budget, is_grouped=name[1:] in placement.grouped)
            if budget > 0:
                self._estimate_truncated(partition)
                self._finish_partition(placement.grouped, is_settled=self._was_settled and partition.is_settled)
            budget -= STEP_BYTES
        return not self._remaining or len(self.samples) > BUCKETS_FOUND_MAX

    def estimates(self) -> dict[str, tuple[int, int]]:
        """Return the keys and bytes of each bucket in the searched partitions, except buckets known to have no key."""
        estimates = {}
        for name, sample in self.samples.items():
            if sample.keys or sample.partitions:
                scale = len(self.searched) / sample.partitions if sample.partitions else 1
                usage = round(sample.keys * scale), round(sample.size_bytes * scale)
                estimates[name[1:].decode(errors="replace")] = usage
        return estimates

    def _count(self, name: bytes, first: bytes, budget: int, *, is_grouped: bool) -> int:
        """Count a bucket's records in the current partition from the key `first` on. Return the remaining budget."""
        end = name[:-1] + bytes((name[-1] + 1,))  # UTF-8 never contains the byte 0xff.
        sample = self._growing[name] = self.samples.setdefault(name, Sample(end))
        is_dead, wall_ms = self._replica.buckets.type_of_key(first).is_dead, self._replica.clock.wall_ms
        self._position = first[:PREFIX_BYTES] + end
        tree = self._replica.partitions.of(first).tree
        has_total = tree is not None and tree.scanned_to is None
        is_limited = is_grouped and has_total and sample.largest > GROUPED_RECORDS
        for key, stored in self._replica.store.scan(first, self._position):
            if is_limited and sample.records - sample.earlier_records >= GROUPED_RECORDS:
                self._truncated.append(sample)
                break
            if budget <= 0:
                self._position = key
                break
            size = len(key) + len(stored)
            sample.records += 1
            sample.read_bytes += size
            budget -= size + STEP_BYTES
            if not is_dead(decode_stored(stored[BIRTH_BYTES:]), wall_ms):
                self._explained_keys += 1
                sample.keys += 1
                sample.size_bytes += size
        return budget - STEP_BYTES

    def _estimate_truncated(self, partition: Partition) -> None:
        """Share a partition's unexplained keys among its truncated buckets, in proportion to their largest counts."""
        unexplained = max(0, partition.tree.records - self._explained_keys) if partition.tree else 0
        weights = sum(sample.largest for sample in self._truncated)
        for sample in self._truncated:
            mean_bytes = sample.size_bytes / sample.keys if sample.keys else sample.read_bytes / sample.records
            keys = max(1, round(unexplained * sample.largest / weights))  # A bucket that may have a key must be listed.
            sample.keys += keys
            sample.size_bytes += round(keys * mean_bytes)

    def _finish_partition(self, grouped: frozenset[bytes], *, is_settled: bool) -> None:
        """Record that the current partition was searched, and complete the samples that are large enough."""
        self.searched.append(self._remaining.pop())
        if not is_settled:
            self.recovering.append(self.searched[-1])
        wanted = min(SAMPLE_RECORDS, ALL_SAMPLES_RECORDS // max(1, len(self.samples)))
        for name, sample in self._growing.items():
            sample.largest = max(sample.largest, sample.records - sample.earlier_records)
            sample.earlier_records = sample.records
            if name[1:] in grouped:
                continue
            if sample.records >= SAMPLE_RECORDS_MIN and (sample.records >= wanted or sample.read_bytes >= SAMPLE_BYTES):
                sample.partitions = len(self.searched)
                sample.skip_bytes = STEP_BYTES + min(BLOCK_BYTES, sample.read_bytes // sample.partitions)
        self._position, self._growing = b"", {}


class BucketUsages(Service):
    """Serves `MeasureBuckets`. Scans run one at a time, and each serves the clients that asked before it began."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self._advance)
        self._scan: UsageScan | None = None  # The scan in progress, which has the number `_finished + 1`.
        self._result: UsageScan | None = None  # The scan with the number `_finished`.
        self._finished = 0
        self._wanted = 0  # The number of the last scan that a client waits for.

    def handlers(self) -> Handlers:
        return {MeasureBuckets: self.on_measure}

    def on_measure(self, client: bytes, request: MeasureBuckets) -> list[Effect]:
        """Reply with the result of the requested scan or a later one, or else with the number of the scan to poll."""
        if self._placement.forming:
            return [Reply(client, Refused(request.request, self._placement.forming, retry=True))]
        if self._result and 0 < request.scan <= self._finished:
            return [Reply(client, self._response(request, self._result))]
        unstarted = self._finished + (2 if self._scan else 1)  # A scan in progress may have missed a recent write.
        number = request.scan if 0 < request.scan < unstarted else unstarted
        self._wanted = max(self._wanted, number)
        self._timer.by(self._step.now_ms + PAUSE_MS)
        return [Reply(client, BucketsMeasured(request.request, number, done=False))]

    def _advance(self) -> list[Effect]:
        self._scan = self._scan or UsageScan(self._replica, _scan_order(self._placement))
        if self._scan.advance(self._placement):
            self._scan, self._result, self._finished = None, self._scan, self._finished + 1
        if self._finished < self._wanted:
            self._timer.set(self._step.now_ms + PAUSE_MS)
        return []

    def _response(self, request: MeasureBuckets, scan: UsageScan) -> BucketsMeasured | Refused:
        if len(scan.samples) > BUCKETS_FOUND_MAX:
            return Refused(request.request, TOO_MANY)
        usage = dict.fromkeys((DEFAULT_BUCKET, *(each.name for each in self._buckets.table)), (0, 0)) | scan.estimates()
        names = usage.keys() if request.only is None else usage.keys() & request.only
        buckets = tuple(BucketUsage(name, *usage[name]) for name in sorted(names))
        searched, recovering = tuple(scan.searched), tuple(scan.recovering)
        return BucketsMeasured(request.request, self._finished, True, buckets, searched, recovering, self._limits.r)


def _scan_order(placement: Placement) -> list[int]:
    """Return this node's partitions. Members start at different ones, so that their samples are independent."""
    partitions = sorted(placement.read_here)
    first = len(partitions) * sum(member < placement.me for member in placement.members) // len(placement.members)
    return partitions[first:] + partitions[:first]
