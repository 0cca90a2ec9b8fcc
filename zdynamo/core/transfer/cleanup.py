"""Hands off and drops the leftover records of partitions that this node no longer owns (see `ring/layout.py`).

A leftover may be the only copy, because a hint can arrive after the new owner has copied the partition. Each page of
records is therefore compared with the owners, and an owner with a different record receives this one to merge. A record
is dropped once W owners have stored it durably, or all owners if fewer than W remain.

An owner that leaves a partition without a successor performs the same handoff before reads move away from it, but keeps
its records at that stage.
"""

from collections.abc import Iterator

from msgspec import Struct

from zdynamo.core.background.throttle import RECORD_BYTES, SCAN_DISCOUNT
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.pending import Operation
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import digest_of
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.core.transfer.countdown import Countdown
from zdynamo.keyspace import is_in_partition, partition_range
from zdynamo.protocol.background import CompareRecords, RecordsCompared
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplayHint, ReplicaStored

PAGE_RECORDS = 256
PAGE_BYTES = 2**20  # Record bytes per page. The last record may exceed it.
TIMEOUT_MS = 5_000  # Minimum time for the owners to compare a page, and then to store the missing records.
SCAN_PAUSE_MS = 10  # Pause after a step that has read `PAGE_RECORDS` records without finding any to hand off.
LAYOUT_RETRY_MS = 50  # Retry delay if an owner has a different layout.
RETRY_MS = 1_000  # Retry delay if too few owners confirmed a page.


class Page(Struct):
    """A page of records being handed off, indexed by storage key."""

    number: int
    partition: Partition
    due_ms: int
    digests: dict[bytes, int]
    confirmed_by: dict[bytes, set[NodeId]]  # The owners that confirmed each record.
    hint_count: (
        int  # The partition's `Hints.additions` when the page was read. If it changes, a record may have changed.
    )
    waiting: set[NodeId]  # The owners that have not responded yet.


class Delivery(Operation):
    """A record in flight to an owner whose copy differs or is missing."""

    answer_type = ReplicaStored

    def __init__(self, page: Page, owner: NodeId, key: bytes, due_ms: int) -> None:
        super().__init__((owner,))
        self.page = page
        self.key = key
        self.due_ms = due_ms


class PartitionCleanup(Service):
    """Hands off the records of partitions that this node no longer owns, one page at a time."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self.on_timer)
        self.pages_completed = 0
        self._countdown = Countdown("leftovers.remaining_ms")
        self._numbers = 0
        self._page: Page | None = None
        self._in_flight = 0  # Records of the current page that are in flight.
        self._skipped = 0  # The seeks, and the records with hints, in the current step.
        self._after: dict[int, bytes] = {}  # The last confirmed or skipped storage key of each partition.
        self._retry_at_ms: dict[int, int] = {}  # Retry times of partitions with an unconfirmed page.
        self._handed_off: set[int] = set()  # Partitions without a successor whose handoff is complete.

    def handlers(self) -> Handlers:
        return {CompareRecords: self.on_compare, RecordsCompared: self.on_compared}

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        """Discard all progress if the layout has changed, and schedule any pending handoff."""
        if before is None or before.layout != placement.layout:
            self._page = None
            self._after.clear()
            self._retry_at_ms.clear()
            self._handed_off.clear()
        self._timer.set(now.monotonic_ms if self._count_remaining(placement, now) else NEVER)

    def leftovers(self) -> list[int]:
        """Return the partitions that this node does not own but may still have records of."""
        return [number for number, partition in self._partitions.items() if partition.left_over]

    def pending_handoffs(self, placement: Placement) -> list[int]:
        """Return the partitions still to hand off because this node leaves them and no new owner replaces it."""
        return [number for number in placement.relinquished if number not in self._handed_off]

    def on_timer(self, placement: Placement, now: Now) -> list[Effect]:
        """Start the next page, or finish the current one if it has timed out."""
        now_ms = now.monotonic_ms
        if self._page is not None:
            if now_ms < self._page.due_ms:
                self._timer.set(self._page.due_ms)
                return []
            return self._finish_page(self._page, placement, now)
        pause_ms = self._throttle.pause_ms(now_ms)
        if pause_ms:
            self._timer.set(now_ms + pause_ms)
            return []
        self._skipped = 0
        self._count_remaining(placement, now)
        for number in (*self.pending_handoffs(placement), *self.leftovers()):
            partition = self._partitions[number]
            is_in_backoff = now_ms < self._retry_at_ms.get(number, 0)
            if partition.is_settled and not is_in_backoff and (effects := self._begin_page(partition, placement, now)):
                return effects
            if self._skipped >= PAGE_RECORDS:
                self._timer.set(now_ms + SCAN_PAUSE_MS)
                return []
        self._timer.set(now_ms + RETRY_MS if self._count_remaining(placement, now) else NEVER)
        return []

    def _count_remaining(self, placement: Placement, now: Now) -> int:
        """Return the number of partitions to hand off, and record it for the estimate of the remaining time."""
        remaining = len(self.pending_handoffs(placement)) + len(self.leftovers())
        self._countdown.update(remaining, now.monotonic_ms)
        return remaining

    def on_compare(self, sender: NodeId, message: CompareRecords, placement: Placement, now: Now) -> list[Effect]:
        """As an owner, report which records differ here. Matching records are fsynced before the response."""
        number = message.partition
        if message.layout != placement.layout:
            return [Send(sender, RecordsCompared(message.request, placement.layout, ()))]
        if not 0 <= number < placement.partitions:
            return []
        if placement.me not in placement.writers[number] or len(message.items) > PAGE_RECORDS:
            return []
        self._store.want_background_sync()
        local = self._replica.copies([key for key, _ in message.items])
        is_settled = self._partitions[number].is_settled  # Otherwise the copy may be quarantined later.
        differs = tuple(
            index
            for index, (key, digest) in enumerate(message.items)
            if not is_settled
            or not is_in_partition(number, key)
            or digest_of(local.get(key, b"")[BIRTH_BYTES:]) != digest
        )
        self._throttle.spend(len(message.items) * RECORD_BYTES // SCAN_DISCOUNT)
        return [Send(sender, RecordsCompared(message.request, placement.layout, differs))]

    def on_compared(self, sender: NodeId, message: RecordsCompared, placement: Placement, now: Now) -> list[Effect]:
        """Record an owner's confirmations, and send it the records that differ."""
        page = self._page
        if page is None or page.number != message.request or sender not in page.waiting:
            return []
        if message.layout != placement.layout:  # The two layouts will converge shortly.
            self._page = None
            self._timer.by(now.monotonic_ms + LAYOUT_RETRY_MS)
            return []
        page.waiting.discard(sender)
        keys = list(page.digests)
        differs = {keys[index] for index in message.differs if 0 <= index < len(keys)}
        for key in keys:
            if key not in differs:
                page.confirmed_by[key].add(sender)
        effects = [self._deliver(page, sender, key, now) for key in sorted(differs)]
        return effects or self._finish_if_done(page, placement, now)

    def on_response(
        self, replica: NodeId, message: ReplicaStored, operation: Delivery, placement: Placement, now: Now
    ) -> list[Effect]:
        if replica in operation.waiting:
            operation.page.confirmed_by[operation.key].add(replica)
        return self.on_failure(replica, operation, placement, now)

    def on_failure(
        self, replica: NodeId, operation: Delivery, placement: Placement, now: Now, *, unavailable: bool = False
    ) -> list[Effect]:
        """Finish the delivery of one record, whether or not the owner stored it."""
        self._pending.drop(operation)
        if operation.page is not self._page:
            return []
        self._in_flight -= 1
        return self._finish_if_done(operation.page, placement, now)

    def on_timeout(self, operation: Delivery, placement: Placement, now: Now) -> list[Effect]:
        """Treat a timeout as a failed delivery."""
        return self.on_failure("", operation, placement, now)

    def _begin_page(self, partition: Partition, placement: Placement, now: Now) -> list[Effect]:
        """Send the next page's digests to the owners, unless no records remain or no owner is reachable."""
        number = partition.number
        owners = {owner for owner in _targets(number, placement) if owner != placement.me}
        reachable = {owner for owner in owners if not placement.is_down(owner) and self._has_handshake(owner)}
        digests = self._read_page(partition, PAGE_RECORDS if reachable else 1)
        if not digests or not reachable:
            if digests or number not in self._after:  # Otherwise the scan continues after the skipped records.
                self._retry_at_ms[number] = now.monotonic_ms + RETRY_MS
            return []
        self._numbers += 1
        self._in_flight = 0
        self._page = Page(
            self._numbers,
            partition,
            now.monotonic_ms + self._response_times.timeout_ms(reachable, RecordsCompared, TIMEOUT_MS),
            digests,
            {key: set() for key in digests},
            self._replica.hints.additions[number],
            reachable,
        )
        self._timer.set(self._page.due_ms)
        self._response_times.on_request(sorted(reachable), RecordsCompared, self._numbers, now.monotonic_ms)
        self._throttle.spend(len(digests) * RECORD_BYTES // SCAN_DISCOUNT)
        message = CompareRecords(self._numbers, number, placement.layout, tuple(digests.items()))
        return [Send(owner, message) for owner in sorted(reachable)]

    def _read_page(self, partition: Partition, records_max: int) -> dict[bytes, int]:
        """Return the digests of the next records to hand off. Finish the partition if none remain."""
        number, size = partition.number, 0
        digests: dict[bytes, int] = {}
        self._skipped += 1
        for key, stored in self._store.scan(*partition_range(number, self._after.get(number, b""))):
            size += len(key) + len(stored)
            if partition.owned or not self._replica.hints.targets_of(key):
                digests[key] = digest_of(stored[BIRTH_BYTES:])
            else:  # Hinted handoff delivers this record first.
                self._skipped += 1
                self._throttle.spend((RECORD_BYTES + len(stored)) // SCAN_DISCOUNT)
                if not digests:
                    self._after[number] = key
            if len(digests) >= records_max or size >= PAGE_BYTES or self._skipped >= PAGE_RECORDS:
                self._skipped = self._skipped if digests else PAGE_RECORDS  # The step has done enough.
                return digests
        if not digests:
            self._finish_partition(partition)
        return digests

    def _finish_partition(self, partition: Partition) -> None:
        """Finish the scan of a partition. If records remain, such as those with hints, a later scan starts over."""
        self._after.pop(partition.number, None)
        if partition.owned:
            self._handed_off.add(partition.number)
        elif next(self._store.scan(*partition_range(partition.number)), None) is None:
            partition.clear_leftovers()

    def _deliver(self, page: Page, owner: NodeId, key: bytes, now: Now) -> Effect:
        timeout_ms = self._response_times.timeout_ms([owner], ReplicaStored, TIMEOUT_MS)
        operation = Delivery(page, owner, key, now.monotonic_ms + timeout_ms)
        page.due_ms = max(page.due_ms, operation.due_ms)
        record = self._replica.fetch(key)
        operation.size = len(record)
        self._pending.add(operation, self)
        self._response_times.on_request([owner], ReplicaStored, operation.number, now.monotonic_ms)
        self._pending.mark_answered(operation)
        self._in_flight += 1
        self._throttle.spend(RECORD_BYTES + len(record))
        self._counters["leftovers.returned"] += 1
        return Send(owner, ReplayHint(operation.number, timeout_ms, page.partition.round, key, record))

    def _finish_if_done(self, page: Page, placement: Placement, now: Now) -> list[Effect]:
        return [] if page.waiting or self._in_flight else self._finish_page(page, placement, now)

    def _finish_page(self, page: Page, placement: Placement, now: Now) -> list[Effect]:
        """Drop the records that enough owners have stored. Retry the page later if any record remains unconfirmed."""
        self._page = None
        partition = page.partition
        owners, complete = sum(owner in placement.members for owner in _targets(partition.number, placement)), True
        unchanged = page.hint_count == self._replica.hints.additions[partition.number]
        must_keep = partition.owned or self._replica.is_cleanup_paused
        for key, digest in page.digests.items():
            if len(page.confirmed_by[key]) < min(self._buckets.of_key(key).w, max(owners, 1)):
                complete = False
            elif not must_keep and (unchanged or self._is_unchanged(key, digest)):
                self._replica.drop(key)
                self._counters["leftovers.dropped"] += 1
        if complete:
            self.pages_completed += 1
            self._after[partition.number] = next(reversed(page.digests))
        else:
            self._retry_at_ms[partition.number] = now.monotonic_ms + RETRY_MS
        self._timer.set(now.monotonic_ms)
        return []

    def _is_unchanged(self, key: bytes, digest: int) -> bool:
        """Return True if the record is unchanged and has no hints."""
        return digest_of(self._replica.fetch(key)) == digest and not self._replica.hints.targets_of(key)

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        """Return the nonzero gauges of partitions that await handoff, and the remaining time."""
        gauges = {
            "partitions.left_over": len(self.leftovers()),
            "partitions.given_up": len(self.pending_handoffs(placement)),
        }
        nonzero = {name: count for name, count in gauges.items() if count}
        return nonzero | self._countdown.statistics(now.monotonic_ms) if nonzero else {}

    def notices(self, placement: Placement, now: Now) -> Iterator[str]:
        """Yield an operator notice while records remain in partitions that this node no longer owns."""
        if count := len(self.leftovers()):
            yield f"handing off leftover records of {count} partitions that this node does not own"


def _targets(partition: int, placement: Placement) -> tuple[NodeId, ...]:
    """Return the handoff targets: the owners that serve the partition's reads, or are about to."""
    if partition in placement.relinquished:
        return placement.changing[partition]
    return placement.readers[partition]
