"""Translation of a client's put, delete or touch into a quorum write.

A touch, a conditional put and a delete without a context first read from R replicas.
"""

from functools import partial

from zdynamo.core.buckets.catalog import LWW, Buckets
from zdynamo.core.coordinator.get import Read, ReadResult, Reads, Then
from zdynamo.core.coordinator.pending import Origin, Quorum, answer, quorum_of, turned_down
from zdynamo.core.coordinator.put import Writes
from zdynamo.core.coordinator.put_batch import BatchedPut, PutBatches
from zdynamo.core.coordinator.put_state import Write, context_after
from zdynamo.core.coordinator.retries import call_start_ms
from zdynamo.core.events import Effect, Now
from zdynamo.core.records.context import decode_context, encode_context
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.record import (
    NOTHING_SEEN,
    Clock,
    Condition,
    Record,
    Sibling,
    carrying,
    covers,
    holds,
    is_deleted,
    join,
    merge,
    prolonged,
    shown,
    written_by,
)
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.errors import Malformed
from zdynamo.protocol.client import ConditionFailed, Delete, Done, OutcomeUnknown, Put, Refused, Touch, WriteRequest
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.traces import is_sampled

NO_DOT = (0, 0, 0)
NO_EXPIRY = "its bucket has no expiry: say how long the value is to live, or 0 for ever"
NEARLY_FULL = "the disk is nearly full (storage.disk_free_min): free some room"


class Mutations:
    """The puts, deletes and touches that this node coordinates."""

    def __init__(
        self,
        replica: Replica,
        reads: Reads,
        writes: Writes,
        groups: PutBatches,
        *,
        buckets: Buckets,
        clock: HybridClock,
        counters: dict[str, int],
    ) -> None:
        self._replica = replica
        self._reads = reads
        self._writes = writes
        self._groups = groups
        self._buckets = buckets
        self._clock = clock
        self._counters = counters

    def begin(
        self,
        origin: Origin,
        message: WriteRequest,
        key: bytes,
        due_ms: int,
        placement: Placement,
        now: Now,
        *,
        unsure: bool = False,
    ) -> list[Effect]:
        """Coordinate a write request on this node. `unsure` means that an earlier attempt may have been stored."""
        seen = _seen(message, key)
        if isinstance(seen, Refused):
            return [answer(origin, seen)]
        if isinstance(message, Put):
            self._counters["puts"] += 1
            if self._joins_others(origin, message, key, due_ms, seen, placement, now):
                return []
        rules = self._buckets.of(message.bucket)
        before = self._groups.send(placement, now)  # Send earlier batched puts first, to preserve the order.
        lww, again = rules.conflict == LWW, message.attempt > 1
        operation = Write(origin, message.request, key, due_ms, lww=lww, again=again)
        operation.unsure = unsure
        if isinstance(message, Touch):
            self._counters["touches"] += 1
            return before + self._touch(operation, message, seen if message.context else None, rules, placement, now)
        if isinstance(message, Put):
            return before + self._put(operation, message, seen, rules, placement, now)
        self._counters["deletes"] += 1
        return before + self._delete(operation, message, seen, rules, placement, now)

    def _joins_others(
        self, origin: Origin, message: Put, key: bytes, due_ms: int, seen: Clock | None, placement: Placement, now: Now
    ) -> bool:
        """Add a put to one of this turn's batches. Return False if it must run individually."""
        if not self._groups.gathering or message.attempt > 1 or message.condition or is_sampled(message.trace):
            return False
        if self._replica.store.room != "enough" or self._buckets.against(message.bucket, now.monotonic_ms):
            return False
        rules = self._buckets.of(message.bucket)
        quorum, lww = quorum_of(message.w or rules.w, message.pw or rules.pw), rules.conflict == LWW
        put = BatchedPut(origin, key, due_ms, quorum, lww, seen, self._draft(message, rules))
        return self._groups.take(put, placement)

    def _draft(self, message: Put, rules: Bucket) -> Sibling:
        """Return the sibling for a put, without its dot and timestamp."""
        request = message.request
        gone = (request,) if message.attempt > 1 else ()  # An earlier attempt may have left an undiscovered twin.
        expires_ms = self._expires_ms(message, rules)
        return Sibling(NO_DOT, 0, expires_ms, False, message.content_type, message.value, request, gone)

    def _put(
        self, operation: Write, message: Put, seen: Clock | None, rules: Bucket, placement: Placement, now: Now
    ) -> list[Effect]:
        if self._replica.store.room != "enough":
            return turned_down(operation, Refused(message.request, NEARLY_FULL, retry=True))
        if against := self._buckets.against(message.bucket, now.monotonic_ms):
            return turned_down(operation, Refused(message.request, against))
        sibling = self._draft(message, rules)
        operation.want(quorum_of(message.w or rules.w, message.pw or rules.pw))
        if not message.condition:
            if operation.again and not message.context:
                operation.started_at_ms = call_start_ms(message, self._clock.wall_ms)
            return self._writes.begin(operation, sibling, seen, placement, now)
        then = partial(self._put_if, operation, message.condition, sibling, seen or NOTHING_SEEN)
        return self._read_first(operation, max(rules.r, rules.pr), then, placement, now)

    def _put_if(
        self,
        operation: Write,
        condition: Condition,
        sibling: Sibling,
        seen: Clock,
        read: ReadResult,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Overwrite the merge of the read result and the current local copy, if it satisfies the condition."""
        record = merge(read.record, self._replica.load(operation.key).record)
        held = written_by(record, operation.request)
        if held is not None:
            context = context_after(record, held, seen, operation.request)
            return self._settle(operation, record, context, read.round, placement, now)
        if holds(condition, record, seen, sibling, self._clock.wall_ms, lww=operation.lww):
            covering = carrying(sibling, record.siblings)
            return self._writes.begin(operation, covering, join(seen, record.clock), placement, now)
        self._counters["conditions.failed"] += 1
        if operation.again:  # An earlier attempt may have succeeded and then been overwritten.
            return [answer(operation.origin, OutcomeUnknown(operation.request, operation.needed, 0))]
        told = ConditionFailed(operation.request, encode_context(record.clock, operation.key))
        return [answer(operation.origin, told)]

    def _delete(
        self, operation: Write, message: Delete, seen: Clock | None, rules: Bucket, placement: Placement, now: Now
    ) -> list[Effect]:
        """Write a tombstone over the versions in the context or, without a context, those read from R replicas."""
        operation.want(quorum_of(message.w or rules.w, rules.pw))
        tombstone = Sibling(NO_DOT, 0, 0, True, "", b"", message.request, (message.request,))
        if message.context:
            return self._writes.begin(operation, tombstone, seen, placement, now)
        then = partial(self._delete_read, operation, tombstone)
        return self._read_first(operation, max(message.r or rules.r, rules.pr), then, placement, now)

    def _delete_read(
        self, operation: Write, tombstone: Sibling, read: ReadResult, placement: Placement, now: Now
    ) -> list[Effect]:
        """Write a tombstone over the versions that were read.

        A first attempt leaves an absent key alone. A retry always writes its tombstone, which stops a delayed earlier
        attempt from deleting a later value.
        """
        record, request = read.record, operation.request
        if not record.siblings and not operation.again:
            return [answer(operation.origin, Done(request, b"", changed=False))]
        held = written_by(record, request)
        operation.changed = held is not None or bool(shown(record, self._clock.wall_ms, lww=operation.lww))
        if held is not None:
            context = context_after(record, held, NOTHING_SEEN, request)
            return self._settle(operation, record, context, read.round, placement, now)
        # Expired values, and values that the last write hides, still need a tombstone.
        if is_deleted(record) and not operation.again:
            return self._settle(operation, record, record.clock, read.round, placement, now)
        covering = carrying(tombstone, record.siblings)
        return self._writes.begin(operation, covering, record.clock, placement, now)

    def _touch(
        self, operation: Write, message: Touch, seen: Clock | None, rules: Bucket, placement: Placement, now: Now
    ) -> list[Effect]:
        """Read from R replicas and extend the TTL on W. The siblings keep their dots, so contexts remain valid."""
        if self._replica.store.room != "enough":
            return turned_down(operation, Refused(message.request, NEARLY_FULL, retry=True))
        if message.ttl_ms < 0 and not rules.expiry_ms:
            return turned_down(operation, Refused(message.request, NO_EXPIRY))
        operation.want(quorum_of(message.w or rules.w, rules.pw))
        operation.prolongs = True
        then = partial(self._prolong, operation, self._expires_ms(message, rules), seen)
        return self._read_first(operation, max(message.r or rules.r, rules.pr), then, placement, now)

    def _prolong(
        self,
        operation: Write,
        expires_ms: int,
        seen: Clock | None,
        read: ReadResult,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Extend the TTL of the values read. Skip later writes, and values that may have expired on any node."""
        record, wall_ms = read.record, self._clock.wall_ms + self._clock.skew_ms
        is_other = seen is not None and not all(covers(seen, sibling.dot) for sibling in record.siblings)
        if is_other or not shown(record, wall_ms, lww=operation.lww):
            return [answer(operation.origin, Done(operation.request, b"", changed=False))]
        held = self._replica.load(operation.key).record
        operation.changed = all(covers(record.clock, sibling.dot) for sibling in held.siblings)
        longer = prolonged(record, expires_ms, wall_ms, lww=operation.lww)
        return self._settle(operation, longer, NOTHING_SEEN, read.round, placement, now)

    def _expires_ms(self, message: Put | Touch, rules: Bucket) -> int:
        """Return the wall time at which the value expires, or 0 if it never does."""
        ttl_ms = rules.expiry_ms if message.ttl_ms < 0 else message.ttl_ms
        return self._clock.latest_wall_ms + ttl_ms if ttl_ms else 0

    def _read_first(self, operation: Write, r: int, then: Then, placement: Placement, now: Now) -> list[Effect]:
        """Read the key and call `then`. Only settled owners count, so that no acknowledged write is missed."""
        read = Read(operation.origin, operation.request, operation.key, operation.due_ms)
        read.then, read.unsure = then, operation.unsure
        return self._reads.begin(read, Quorum(r, r), self._replica.own_answer(operation.key, placement), placement, now)

    def _settle(
        self, operation: Write, record: Record, context: Clock, round: int, placement: Placement, now: Now
    ) -> list[Effect]:
        """Replicate a record that was read to W replicas, unless a tombstone may have been reaped since the read."""
        if self._replica.partitions.of(operation.key).is_straggler(round):
            reason = "what was read is out of date by now: ask again"
            return turned_down(operation, Refused(operation.request, reason, retry=True))
        operation.context = context
        return self._writes.settle(operation, record, round, placement, now)


def _seen(message: WriteRequest, key: bytes) -> Clock | Refused | None:
    """Decode the request's context. Return None for a first attempt without one, which supersedes the local copy."""
    if not message.context:
        return None if message.attempt == 1 else NOTHING_SEEN
    try:
        return decode_context(message.context, key)
    except Malformed as error:
        return Refused(message.request, str(error))
