"""Translation of a client's put, delete or touch (TTL extension) into a quorum write.

A touch, a delete without a context, and a put that has a condition or keeps the TTL first read from R replicas.
"""

from functools import partial

from msgspec.structs import replace

from zdynamo.core.buckets.types import BucketType, type_of
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.get import Continuation, ReadResult, Reads, read_before
from zdynamo.core.coordinator.overwrite import Overwrite, Overwrites, call_start_ms
from zdynamo.core.coordinator.put import NO_DOT, WriteEntry, Writes
from zdynamo.core.coordinator.quorum import Quorum, quorum_of
from zdynamo.core.events import Effect, Now
from zdynamo.core.pending import Origin, answer
from zdynamo.core.records import record as records
from zdynamo.core.records.context import context_after, decode_context, encode_context
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.lifetimes import end_of
from zdynamo.core.records.record import EMPTY, NOTHING_SEEN, Record, Sibling, VersionVector, covers
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.protocol.client import (
    DISK_FULL,
    KEEP_TTL,
    ConditionFailed,
    Delete,
    Done,
    Modify,
    OutcomeUnknown,
    Put,
    Refused,
    Touch,
)
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.peer import ReplicaStored
from zdynamo.protocol.traces import is_sampled

BATCHED_VALUE_BYTES_MAX = 2**14  # Larger values do not benefit from batching.
NO_EXPIRY = "the bucket has no expiry: specify a TTL, or 0 to never expire"
NEARLY_FULL = f"the disk is nearly full {DISK_FULL}: free disk space"
NEW_DATA_TYPE = "the bucket has just become a counter, set or map bucket: retry"
STALE_READ = "tombstones were reaped while the key was being read: retry"


class PlainWrites(Service):
    """The puts, deletes and touches that this node coordinates."""

    def __init__(self, context: NodeContext, reads: Reads, writes: Writes) -> None:
        super().__init__(context)
        self._reads = reads
        self._writes = writes
        self.overwrites = Overwrites(context, writes)

    def begin(
        self,
        origin: Origin,
        message: Put | Delete | Touch,
        key: bytes,
        partition: int,
        due_ms: int,
        placement: Placement,
        now: Now,
        *,
        may_be_stored: bool = False,
    ) -> list[Effect]:
        """Coordinate a write request on this node. `may_be_stored` refers to an earlier, forwarded attempt."""
        try:
            seen = decode_context(message.context, key) if message.context else None
        except Malformed as error:
            return answer(origin, Refused(message.request, str(error)))
        bucket = self._buckets.of(message.bucket)
        quorum = quorum_of(message.w or bucket.w, (type(message) is Put and message.pw) or bucket.pw)
        entry = WriteEntry(origin, message.request, key, partition, due_ms, quorum, type_of(bucket), may_be_stored)
        entry.is_retry = message.attempt > 1
        if isinstance(message, Put):
            return self._put(entry, message, seen, bucket, placement, now)
        if isinstance(message, Touch):
            return self._touch(entry, message, seen, bucket, placement, now)
        return self._delete(entry, message, seen, bucket, placement, now)

    def _put(
        self,
        entry: WriteEntry,
        message: Put,
        seen: VersionVector | None,
        bucket: Bucket,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        self._counters["puts"] += 1
        request = message.request
        if self._replica.store.disk_space != "enough":
            return entry.reject(Refused(request, NEARLY_FULL, retry=True))
        if reason := self._buckets.put_refusal(message.bucket, now.monotonic_ms):
            return entry.reject(Refused(request, reason))
        gone = (request,) if entry.is_retry else ()  # An earlier attempt may have left an undiscovered twin.
        expires_ms = expiry_of(message, bucket, self._clock)
        entry.draft = Sibling(NO_DOT, 0, expires_ms, False, message.content_type, message.value, request, gone)
        started_at_ms = call_start_ms(message, self._clock.wall_ms) if entry.is_retry else 0
        if message.condition or message.ttl_ms == KEEP_TTL:
            continuation = partial(self._put_if, entry, message, seen or NOTHING_SEEN, started_at_ms)
            return self._read_first(entry, max(bucket.r, bucket.pr), continuation, placement, now)
        if not entry.is_retry:
            is_traced = message.trace and is_sampled(message.trace)
            entry.is_batchable = len(message.value) <= BATCHED_VALUE_BYTES_MAX and not is_traced
        if seen is not None:
            return self._write(entry, seen, placement, now)
        return self.overwrites.begin(entry, None, placement, now, started_at_ms)

    def _write(self, entry: WriteEntry, seen: VersionVector, placement: Placement, now: Now) -> list[Effect]:
        """Write the entry's value or tombstone with the context `seen`."""
        writes = self.overwrites if entry.bucket_type.discards_conflicts else self._writes
        return writes.begin(entry, seen, placement, now)

    def _put_if(
        self,
        entry: WriteEntry,
        message: Put,
        seen: VersionVector,
        started_at_ms: int,
        read: ReadResult,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Overwrite the merge of the read result and the current local copy, if it satisfies the condition.

        A put that keeps the TTL and has a context requires a value, so that it cannot revive one that has just expired.
        """
        record = records.merge(read.record, self._replica.load(entry.key).record)
        if attempt := records.written_by(record, entry.request):
            entry.context = context_after(record, attempt, seen, entry.request)
            return self._write_back(entry, record, read.reaping_round, placement, now)
        wall_ms, condition = self._clock.wall_ms, message.condition
        is_met = not condition or is_satisfied(condition, record, seen, entry.draft, wall_ms, entry.bucket_type)
        if message.ttl_ms == KEEP_TTL:
            expiries = [value.expires_ms for value in entry.bucket_type.visible(record, wall_ms)]
            entry.draft = replace(entry.draft, expires_ms=max(expiries, key=end_of, default=entry.draft.expires_ms))
            is_met &= bool(expiries) or not message.context
        if is_met and message.context and not condition:  # The values outside the context remain as siblings.
            return self._write(entry, seen, placement, now)
        if is_met and entry.is_retry and not condition:  # The read may include values that are later than the call.
            return self.overwrites.begin(entry, None, placement, now, started_at_ms)
        if is_met:
            entry.draft = records.carrying(entry.draft, record.siblings)
            return self._write(entry, records.join(seen, record.clock), placement, now)
        self._counters["conditions.failed"] += 1
        if entry.is_retry:  # An earlier attempt may have succeeded and then been overwritten.
            return answer(entry.origin, OutcomeUnknown(entry.request, entry.quorum.needed, 0))
        return answer(entry.origin, ConditionFailed(entry.request, encode_context(record.clock, entry.key)))

    def _delete(
        self,
        entry: WriteEntry,
        message: Delete,
        seen: VersionVector | None,
        bucket: Bucket,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Write a tombstone over the versions in the context or, without a context, those read from R replicas."""
        self._counters["deletes"] += 1
        entry.draft = Sibling(NO_DOT, 0, 0, True, "", b"", message.request, (message.request,))
        if seen is not None:
            return self._write(entry, seen, placement, now)
        continuation = partial(self._delete_read, entry)
        return self._read_first(entry, max(message.r or bucket.r, bucket.pr), continuation, placement, now)

    def _delete_read(self, entry: WriteEntry, read: ReadResult, placement: Placement, now: Now) -> list[Effect]:
        """Write a tombstone over the versions that were read.

        A first attempt leaves an absent key alone. A retry always writes its tombstone, which stops a delayed earlier
        attempt from deleting a later value.
        """
        record = read.record
        if not record.siblings and not entry.is_retry:
            return answer(entry.origin, Done(entry.request, b"", changed=False))
        if attempt := records.written_by(record, entry.request):
            entry.context = context_after(record, attempt, NOTHING_SEEN, entry.request)
            return self._write_back(entry, record, read.reaping_round, placement, now)
        entry.changed = not entry.bucket_type.is_dead(record, self._clock.wall_ms)
        # Expired values, and values that the last write hides, still need a tombstone.
        if records.is_deleted(record) and not entry.is_retry:
            entry.context = record.clock
            return self._write_back(entry, record, read.reaping_round, placement, now)
        entry.draft = records.carrying(entry.draft, record.siblings)
        return self._write(entry, record.clock, placement, now)

    def _touch(
        self,
        entry: WriteEntry,
        message: Touch,
        seen: VersionVector | None,
        bucket: Bucket,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Read from R replicas and extend the TTL on W. The siblings keep their dots, so contexts remain valid."""
        self._counters["touches"] += 1
        if self._replica.store.disk_space != "enough":
            return entry.reject(Refused(message.request, NEARLY_FULL, retry=True))
        if message.ttl_ms < 0 and not bucket.expiry_ms:
            return entry.reject(Refused(message.request, NO_EXPIRY))
        entry.draft = Sibling(NO_DOT, 0, 0, False, "", b"", message.request)  # Only for comparing request IDs.
        entry.on_concurrent = _mark_unchanged
        continuation = partial(self._extend_ttl, entry, expiry_of(message, bucket, self._clock), seen)
        return self._read_first(entry, max(message.r or bucket.r, bucket.pr), continuation, placement, now)

    def _extend_ttl(
        self,
        entry: WriteEntry,
        expires_ms: int,
        seen: VersionVector | None,
        read: ReadResult,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Extend the TTL of the values read. Skip later writes, and values that may have expired on any node."""
        record, wall_ms = read.record, self._clock.wall_ms + self._clock.skew_ms
        has_changed = seen is not None and not all(covers(seen, sibling.dot) for sibling in record.siblings)
        is_delayed = any(records.is_later(sibling, entry.draft) for sibling in record.siblings)
        if has_changed or is_delayed or entry.bucket_type.is_dead(record, wall_ms):
            return answer(entry.origin, Done(entry.request, b"", changed=False))
        local = self._replica.load(entry.key).record
        entry.changed = all(covers(record.clock, sibling.dot) for sibling in local.siblings)
        extended = records.extend_ttl(record, entry.bucket_type.candidates(record), expires_ms, wall_ms)
        return self._write_back(entry, extended, read.reaping_round, placement, now)

    def _read_first(
        self, entry: WriteEntry, r: int, continuation: Continuation, placement: Placement, now: Now
    ) -> list[Effect]:
        """Read the key before a write. Fallbacks and recovering owners do not count, as they may lack writes."""
        read = read_before(entry, Quorum(r, r), partial(self._on_read, entry, continuation))
        return self._reads.begin(read, placement, now)

    def _on_read(
        self, entry: WriteEntry, continuation: Continuation, read: ReadResult, placement: Placement, now: Now
    ) -> list[Effect]:
        if self._buckets.type_of_key(entry.key).data_type:
            return entry.reject(Refused(entry.request, NEW_DATA_TYPE, retry=True))
        return continuation(read, placement, now)

    def _write_back(
        self, entry: WriteEntry, record: Record, reaping_round: int, placement: Placement, now: Now
    ) -> list[Effect]:
        """Replicate a record that was read to W replicas, unless a tombstone may have been purged since the read."""
        if self._partitions[entry.partition].is_stale_round(reaping_round):
            return entry.reject(Refused(entry.request, STALE_READ, retry=True))
        entry.on_concurrent = entry.on_concurrent or partial(self.overwrites.on_concurrent, Overwrite())
        return self._writes.replicate(entry, partial(self._merge, entry, record), placement, now, reaping_round)

    def _merge(self, entry: WriteEntry, record: Record) -> bytes:
        """Merge a record into the local copy, and return the encoded result."""
        local = self._replica.load(entry.key)
        merged = records.merge(local.record, record)
        entry.version_vector = merged.clock
        return self._replica.stage(entry.key, local.birth, merged, local)


def _mark_unchanged(entry: WriteEntry, report: ReplicaStored) -> None:
    """Report that a touch has encountered another write."""
    entry.changed = False


def expiry_of(message: Put | Touch | Modify, bucket: Bucket, clock: HybridClock) -> int:
    """Return the wall time at which the written value expires, or 0 if it never does."""
    ttl_ms = bucket.expiry_ms if message.ttl_ms < 0 else message.ttl_ms
    return clock.latest_wall_ms + ttl_ms if ttl_ms else 0


def is_satisfied(
    condition: str, record: Record, seen: VersionVector, draft: Sibling, wall_ms: int, bucket_type: BucketType
) -> bool:
    """Return True if a put's condition holds for the record merged from R replicas.

    *absent* requires that no value is visible. *unchanged* requires that `seen` covers every sibling, and fails if the
    record that the writer saw has been purged. Both fail for a delayed attempt whose client has written again since.
    The check is optimistic: two concurrent puts may both pass.
    """
    if any(records.is_later(old, draft) for old in record.siblings):
        return False
    if condition == "absent":
        return bucket_type.is_dead(record, wall_ms)
    if record == EMPTY:
        return seen == NOTHING_SEEN
    return all(covers(seen, old.dot) for old in record.siblings)
