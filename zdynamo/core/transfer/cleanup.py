"""Hands off and drops the leftover records of partitions that this node no longer owns (see `ring/layout.py`).

A leftover may be the only copy, because a hint can arrive after the new owner has copied the partition. Each page of
records is therefore compared with the owners, and an owner with a different record receives this one to merge. A record
is dropped once W owners have stored it durably, or all owners if fewer than W remain.

An owner that leaves a partition without a successor performs the same handoff before reads move away from it, but keeps
its records at that stage.
"""

from collections.abc import Iterator

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.pending import Operation
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.ring.placement import Placement
from zdynamo.core.throttle import LOOKS, RECORD_BYTES
from zdynamo.core.timers import NEVER
from zdynamo.keyspace import lies_in, stretch
from zdynamo.protocol.background import CompareRecords, RecordsCompared
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplayHint, ReplicaStored

PAGE_RECORDS = 256
PAGE_BYTES = 2**20  # Record bytes per page. The last record may exceed it.
ANSWER_MS = 5_000  # Time for the owners to compare a page and store the missing records.
SOON_MS = 50  # Retry delay if an owner has a different layout.
AGAIN_MS = 1_000  # Retry delay if too few owners confirmed a page.


class Page(Struct):
    """A page of records being handed off, indexed by storage key."""

    number: int
    partition: Partition
    due_ms: int
    digests: dict[bytes, int]
    shown: dict[bytes, set[NodeId]]  # The owners that confirmed each record.
    taken: int  # The partition's `Hints.taken` when the page was read. If it changes, a record may have changed.
    waiting: set[NodeId]  # The owners that have not responded yet.


class Return(Operation):
    """A record in flight to an owner whose copy differs or is missing."""

    answer_type = ReplicaStored

    def __init__(self, page: Page, owner: NodeId, key: bytes, due_ms: int) -> None:
        super().__init__((owner,))
        self.page = page
        self.key = key
        self.due_ms = due_ms


class Leftovers(Service):
    """Hands off leftover records, one page of one partition at a time."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self.tick)
        self.pages_completed = 0
        self._numbers = 0
        self._page: Page | None = None
        self._returning = 0  # Records of the current page that are in flight.
        self._after: dict[int, bytes] = {}  # The last confirmed storage key of each partition.
        self._rests_until_ms: dict[int, int] = {}  # Retry times of partitions with an unconfirmed page.
        self._brought: set[int] = set()  # Partitions without a successor whose handoff is complete.
        self._layout = 0

    def handlers(self) -> Handlers:
        return {CompareRecords: self.on_compare, RecordsCompared: self.on_compared}

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        """Discard all progress if the layout has changed, and schedule any pending handoff."""
        if placement.layout != self._layout:
            self._layout, self._page = placement.layout, None
            self._after.clear()
            self._rests_until_ms.clear()
            self._brought.clear()
        self._timer.set(now.monotonic_ms if self.left() or self.to_bring(placement) else NEVER)

    def left(self) -> list[int]:
        """Return the partitions that this node does not own but may still have records of."""
        return [number for number, partition in self._partitions.items() if partition.left_over]

    def to_bring(self, placement: Placement) -> list[int]:
        """Return the partitions that this node leaves without a successor and has not yet handed off."""
        return [number for number in placement.given_up if number not in self._brought]

    def tick(self, placement: Placement, now: Now) -> list[Effect]:
        """Start the next page, or finish the current one if it has timed out."""
        now_ms = now.monotonic_ms
        if self._page is not None:
            if now_ms < self._page.due_ms:
                self._timer.set(self._page.due_ms)
                return []
            return self._end(self._page, placement, now)
        pause_ms = self._throttle.pause_ms(now_ms)
        if pause_ms:
            self._timer.set(now_ms + pause_ms)
            return []
        for number in (*self.to_bring(placement), *self.left()):
            partition = self._partitions[number]
            rests = now_ms < self._rests_until_ms.get(number, 0)
            if partition.is_settled and not rests and (effects := self._begin(partition, placement, now)):
                return effects
        waits = self.to_bring(placement) or self.left()
        self._timer.set(now_ms + AGAIN_MS if waits else NEVER)
        return []

    def on_compare(self, sender: NodeId, message: CompareRecords, placement: Placement, now: Now) -> list[Effect]:
        """As an owner, report which records differ here. Matching records are fsynced before the response."""
        number = message.partition
        if message.layout != placement.layout:
            return [Send(sender, RecordsCompared(message.request, placement.layout, ()))]
        if not 0 <= number < placement.partitions:
            return []
        if placement.me not in placement.writers[number] or len(message.items) > PAGE_RECORDS:
            return []
        self._store.want_sync()
        held = self._replica.copies([key for key, _ in message.items])
        is_sure = self._partitions[number].is_settled  # Otherwise the copy may be quarantined later.
        differs = tuple(
            at
            for at, (key, digest) in enumerate(message.items)
            if not is_sure or not lies_in(number, key) or _digest(held.get(key, b"")[BIRTH_BYTES:]) != digest
        )
        self._throttle.spend(len(message.items) * RECORD_BYTES // LOOKS)
        return [Send(sender, RecordsCompared(message.request, placement.layout, differs))]

    def on_compared(self, sender: NodeId, message: RecordsCompared, placement: Placement, now: Now) -> list[Effect]:
        """Record an owner's confirmations, and send it the records that differ."""
        page = self._page
        if page is None or page.number != message.request or sender not in page.waiting:
            return []
        if message.layout != placement.layout:  # The two layouts will converge shortly.
            self._page = None
            self._timer.by(now.monotonic_ms + SOON_MS)
            return []
        page.waiting.discard(sender)
        keys = list(page.digests)
        differs = {keys[at] for at in message.differs if 0 <= at < len(keys)}
        for key in keys:
            if key not in differs:
                page.shown[key].add(sender)
        effects = [self._return(page, sender, key, placement, now) for key in sorted(differs)]
        return effects or self._go_on(page, placement, now)

    def on_response(
        self, replica: NodeId, message: ReplicaStored, operation: Return, placement: Placement, now: Now
    ) -> list[Effect]:
        if replica in operation.waiting:
            operation.page.shown[operation.key].add(replica)
        return self.on_failure(replica, operation, placement, now)

    def on_failure(
        self, replica: NodeId, operation: Return, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """Finish the delivery of one record, whether or not the owner stored it."""
        self._pending.drop(operation)
        if operation.page is not self._page:
            return []
        self._returning -= 1
        return self._go_on(operation.page, placement, now)

    def on_timeout(self, operation: Return, placement: Placement, now: Now) -> list[Effect]:
        """Treat a timeout as a failed delivery."""
        return self.on_failure("", operation, placement, now)

    def _begin(self, partition: Partition, placement: Placement, now: Now) -> list[Effect]:
        """Send the next page's digests to the owners, unless no records remain or no owner is reachable."""
        number = partition.number
        digests: dict[bytes, int] = {}
        size, held = 0, False
        for key, stored in self._store.scan(*stretch(number, self._after.get(number, b""))):
            if len(digests) >= PAGE_RECORDS or size >= PAGE_BYTES:
                break
            if not partition.owned and self._replica.hints.targets_of(key):
                held = True  # Hinted handoff delivers this record first.
                continue
            digests[key] = _digest(stored[BIRTH_BYTES:])
            size += len(key) + len(stored)
        if not digests:
            self._ends_with(partition, held=held)
            return []
        owners = {owner for owner in _home(number, placement) if owner != placement.me}
        asked = {owner for owner in owners if not placement.is_down(owner) and self._has_handshake(owner)}
        if not asked:
            return []
        self._numbers += 1
        self._returning = 0
        self._page = Page(
            self._numbers,
            partition,
            now.monotonic_ms + ANSWER_MS,
            digests,
            {key: set() for key in digests},
            self._replica.hints.taken[number],
            asked,
        )
        self._timer.set(self._page.due_ms)
        self._throttle.spend(len(digests) * RECORD_BYTES // LOOKS)
        message = CompareRecords(self._numbers, number, placement.layout, tuple(digests.items()))
        return [Send(owner, message) for owner in sorted(asked)]

    def _ends_with(self, partition: Partition, *, held: bool) -> None:
        """Finish the scan of a partition. `held` is true if records were skipped because they have hints."""
        self._after.pop(partition.number, None)
        if partition.owned:
            self._brought.add(partition.number)
        elif not held and next(self._store.scan(*stretch(partition.number)), None) is None:
            partition.nothing_left()

    def _return(self, page: Page, owner: NodeId, key: bytes, placement: Placement, now: Now) -> Effect:
        operation = Return(page, owner, key, now.monotonic_ms + ANSWER_MS)
        record = self._replica.fetch(key)
        operation.size = len(record)
        self._pending.add(operation, self)
        self._pending.mark_answered(operation)
        self._returning += 1
        self._throttle.spend(RECORD_BYTES + len(record))
        self._counters["leftovers.returned"] += 1
        return Send(owner, ReplayHint(operation.number, ANSWER_MS, page.partition.round, key, record))

    def _go_on(self, page: Page, placement: Placement, now: Now) -> list[Effect]:
        return [] if page.waiting or self._returning else self._end(page, placement, now)

    def _end(self, page: Page, placement: Placement, now: Now) -> list[Effect]:
        """Drop the records that enough owners have stored. Retry the page later if any record remains unconfirmed."""
        self._page = None
        partition = page.partition
        owners, complete = sum(owner in placement.members for owner in _home(partition.number, placement)), True
        unchanged = page.taken == self._replica.hints.taken[partition.number]
        keeps = partition.owned or self._replica.keeps_all
        for key, digest in page.digests.items():
            if len(page.shown[key]) < min(self._buckets.of_key(key).w, max(owners, 1)):
                complete = False
            elif not keeps and (unchanged or self._is_as_before(key, digest)):
                self._replica.drop(key)
                self._counters["leftovers.dropped"] += 1
        if complete:
            self.pages_completed += 1
            self._after[partition.number] = next(reversed(page.digests))
        else:
            self._rests_until_ms[partition.number] = now.monotonic_ms + AGAIN_MS
        self._timer.set(now.monotonic_ms)
        return []

    def _is_as_before(self, key: bytes, digest: int) -> bool:
        """Return True if the record is unchanged and has no hints."""
        return _digest(self._replica.fetch(key)) == digest and not self._replica.hints.targets_of(key)

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        """Return the nonzero gauges of partitions that await handoff."""
        found = {
            "partitions.left_over": len(self.left()),
            "partitions.given_up": len(self.to_bring(placement)),
        }
        return {name: count for name, count in found.items() if count}

    def notices(self, placement: Placement, now: Now) -> Iterator[str]:
        """Yield an operator notice while leftover partitions remain."""
        if count := len(self.left()):
            yield f"brings home what is left here of {count} partitions that this node does not own"


def _home(partition: int, placement: Placement) -> tuple[NodeId, ...]:
    """Return the handoff targets: the owners that serve the partition's reads, or are about to."""
    if partition in placement.given_up:
        return placement.changing[partition]
    return placement.readers[partition]


def _digest(encoded: bytes) -> int:
    return xxh3_64_intdigest(encoded) if encoded else 0
