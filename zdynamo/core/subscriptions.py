"""The node's side of a watch: subscriptions that collect the keys of changed records, and the polls that fetch them.

A *notification* only names a key, which the client then reads. Whenever a notification may have been lost, the
subscription reports a *gap* instead, and the client compares all of its keys with the cluster.

The waiter for a lock has a subscription that lasts for one poll. A release is reported to only one waiter, so its cost
does not grow with their number. The report is a hint, which may be early or lost (`client/api/locking/fairness.py`).

Subscriptions live in memory. Only a layout change or a recovered partition visits all of them.
"""

from functools import cache, partial
from heapq import heappop, heappush
from operator import itemgetter

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply
from zdynamo.core.records.record import EMPTY, Record
from zdynamo.core.records.register import register_in, stamp_of
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.errors import Malformed
from zdynamo.protocol.client import UNSUBSCRIBE, Changes, Overloaded, PollChanges, Refused
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX, PREFIX_BYTES, group_partition, partition_of, storage_key

DIRTY_KEYS_MAX = 1_000  # Per subscription. A subscription that exceeds a limit drops its keys and reports a gap.
DIRTY_BYTES_MAX = 32 * 2**20  # Per node.
KEY_OVERHEAD_BYTES = 96  # The memory of a dirty key beyond its length.
RESPONSE_INTERVAL_MS = 20  # Notifications coalesce for this long after a response.
EARLY_INTERVAL_MS = 2  # Quiet subscriptions need not wait for that. All of them share one response per this interval.
WAIT_MS_MAX = 20_000  # Bounds how long a subscription outlives its token.
WAIT_STEPS = 5  # Waits end up to one step early, on a common grid, so that idle polls share turns and frames.
LAPSE_MS = 30_000  # A subscription ends this long after its last response, unless a poll is waiting.
RECOVERY_INTERVAL_MS = 250  # Recovered partitions are collected for this long before the subscriptions are visited.
RETRY_AFTER_MS = 5_000  # Suggested to a client that exceeds `watches_max`.
WAITERS_SHARE = 0.5  # Of `watches_max`. With more subscriptions, waiters use their timers and leave room for watches.

SubscriptionId = tuple[bytes, bytes, bytes, bool]  # Watch ID, bucket, key or prefix, and whether it is a prefix.


class Subscription:
    """The changes that one watch has yet to fetch from this node. Invariant: `dirty` is empty during a gap."""

    __slots__ = (
        "answered_at_ms", "dirty", "due_ms", "has_gap", "id", "is_quiet", "poll", "sequence", "steps_back", "waiter",
    )  # fmt: skip

    def __init__(self, id: SubscriptionId) -> None:
        self.id = id
        self.dirty: dict[bytes, None] = {}  # An ordered set.
        self.has_gap = True
        self.sequence = 0  # Of the last response.
        self.answered_at_ms = 0
        self.is_quiet = True  # The last response had at most one key, so coalescing would save little.
        self.steps_back = 0  # Of the node's clock, as of the last response.
        self.poll: tuple[bytes, bytes] | None = None  # The connection and request ID of the waiting poll.
        self.due_ms = NEVER  # When to answer the waiting poll, or else to end the subscription.
        self.waiter: tuple[int, Reply] | None = None  # A waiter's ticket and report. Its gap keeps `dirty` empty.

    def partition(self, placement: Placement) -> int | None:
        """Return the partition of all watched keys, or None if they may be in any."""
        _, bucket, key, is_prefix = self.id
        locate = group_partition if is_prefix else partition_of
        return locate(bucket, key, placement.partitions, placement.grouped)


class SubscriptionIndex:
    """Finds the subscriptions of a key with one lookup per distinct prefix length in its bucket."""

    def __init__(self) -> None:
        # By bucket, prefix length and prefix. Exact keys have the length None, with which a slice is the whole key.
        self._buckets: dict[bytes, dict[int | None, dict[bytes, dict[Subscription, None]]]] = {}

    def add(self, subscription: Subscription) -> None:
        _, bucket, key, is_prefix = subscription.id
        table = self._buckets.setdefault(bucket, {}).setdefault(len(key) if is_prefix else None, {})
        table.setdefault(key, {})[subscription] = None

    def remove(self, subscription: Subscription) -> None:
        _, bucket, key, is_prefix = subscription.id
        tables, length = self._buckets[bucket], len(key) if is_prefix else None
        del tables[length][key][subscription]
        if not tables[length][key]:
            del tables[length][key]
        if not tables[length]:
            del tables[length]
        if not tables:
            del self._buckets[bucket]

    def matching(self, bucket: bytes, key: bytes) -> list[Subscription]:
        found: list[Subscription] = []
        if bucket in self._buckets:
            for length, table in self._buckets[bucket].items():
                found += table.get(key[:length], ())
        return found


class Subscriptions(Service):
    """Serves the polls of watches. Polls are not pending requests, so they affect neither admission nor shutdown."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._by_id: dict[SubscriptionId, Subscription] = {}
        self._index = SubscriptionIndex()
        self._dirty_bytes = 0
        self._due: dict[int, dict[Subscription, None]] = {}  # By due time.
        self._due_times: list[int] = []  # A heap of the keys of `_due`, which span at most `LAPSE_MS`.
        self._early_at_ms = 0  # When the next early response may be sent.
        self._reports: list[Effect] = []  # Responses to waiters, which the timer sends in the same turn.
        self._recovered: set[int] = set()  # Partitions whose gaps are yet to be reported.
        self._timer = context.timers.add(self._on_timer)
        self._recovery_timer = context.timers.add(self._report_recovered)

    def handlers(self) -> Handlers:
        return {PollChanges: self.on_poll}

    def statistics(self) -> dict[str, int]:
        return {"watch.subscriptions": len(self._by_id), "watch.dirty_bytes": self._dirty_bytes}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        """Report a gap if a new layout may have changed a key's owners or the way that its bucket is read."""
        if before is None or before.layout == placement.layout:
            return
        is_unchanged = cache(partial(before.view.layout.serves_like, placement.view.layout))
        for (_, bucket, _, _), subscription in self._by_id.items():
            if not is_unchanged(bucket.decode()):
                self._mark_gap(subscription)

    def on_poll(self, client: bytes, poll: PollChanges) -> list[Effect]:
        """Create, continue or end a subscription. The poll replaces an earlier one that is still waiting."""
        id = (poll.watch, poll.bucket.encode(), poll.key, poll.is_prefix)
        now_ms = self._step.now_ms
        if reason := _poll_error(poll, self._limits.key_bytes_max):
            self._counters["requests.refused"] += 1
            return [Reply(client, Refused.invalid(poll.request, reason))]
        if poll.holder > 0 and self._add_waiter(client, poll):
            return []
        subscription = self._by_id.get(id)
        if poll.wait_ms == UNSUBSCRIBE:
            if subscription:
                self._end(subscription)
            return [Reply(client, Changes(poll.request, 0, (), True, self._placement.layout, self._clock.wall_ms))]
        if _is_misdirected(poll, self._placement):
            return [Reply(client, Refused(poll.request, "this node does not own the key's group: poll its owners"))]
        if subscription is None:
            if len(self._by_id) >= self._limits.watches_max:
                self._counters["watch.refused"] += 1
                return [Reply(client, Overloaded(poll.request, RETRY_AFTER_MS))]
            subscription = self._begin(id)
            subscription.answered_at_ms = now_ms - RESPONSE_INTERVAL_MS
        elif poll.sequence != subscription.sequence:  # The client has missed a response.
            self._mark_gap(subscription)
        subscription.poll = client, poll.request
        due_ms = now_ms + poll.wait_ms
        self._schedule(subscription, due_ms - due_ms % (poll.wait_ms // WAIT_STEPS or 1))
        if subscription.dirty or subscription.has_gap:
            self._answer_soon(subscription)
        return []

    def on_changed(
        self, storage_key: bytes, before: Record = EMPTY, after: Record = EMPTY, *, is_deletion: bool = False
    ) -> None:
        """Mark a key whose local record was replaced or dropped."""
        key_at = PREFIX_BYTES + 1 + storage_key[PREFIX_BYTES]
        key = storage_key[key_at:]
        subscriptions = self._index.matching(storage_key[PREFIX_BYTES + 1 : key_at], key)
        if not subscriptions or _is_rewrite(before, after):
            return
        if is_deletion or (after.siblings and after.siblings[0].tombstone):
            self._report_release(subscriptions)
        size = len(key) + KEY_OVERHEAD_BYTES
        for subscription in subscriptions:
            if subscription.has_gap or key in subscription.dirty:
                continue
            if len(subscription.dirty) >= DIRTY_KEYS_MAX or self._dirty_bytes + size > DIRTY_BYTES_MAX:
                self._mark_gap(subscription)
            else:
                subscription.dirty[key] = None
                self._dirty_bytes += size
                self._answer_soon(subscription)

    def on_recovered(self, partition: int) -> None:
        """Note a partition that has recovered. Its records may have been set aside without a notification."""
        self._recovered.add(partition)
        self._recovery_timer.by(self._step.now_ms + RECOVERY_INTERVAL_MS)

    def _add_waiter(self, client: bytes, poll: PollChanges) -> bool:
        """Subscribe to a lock's release. Return False if there is no capacity, or this node has not seen the holder."""
        bucket = poll.bucket.encode()
        key = storage_key(bucket, poll.key, self._placement.partitions, self._placement.grouped)
        record = self._replica.load(key).record
        if stamp_of(record) < poll.holder or len(self._by_id) >= WAITERS_SHARE * self._limits.watches_max:
            return False
        id = (poll.request, bucket, poll.key, False)
        subscription = self._by_id.get(id) or self._begin(id)
        report = Changes(poll.request, 0, (poll.key,), False, self._placement.layout, self._clock.wall_ms)
        subscription.waiter = poll.ticket, Reply(client, report, after=0)  # A put is ordered after the release anyway.
        self._schedule(subscription, self._step.now_ms + min(poll.release_wait_ms, WAIT_MS_MAX))
        if record.siblings[0].tombstone:  # The release has overtaken the poll.
            self._report_release([subscription])
        return True

    def _report_release(self, subscriptions: list[Subscription]) -> None:
        """Wake the waiter that has the lowest ticket, if there is any."""
        if waiters := [(*each.waiter, each) for each in subscriptions if each.waiter]:
            _, report, subscription = min(waiters, key=itemgetter(0))
            self._reports.append(report)
            self._end(subscription)
            self._timer.by(self._step.now_ms)

    def _report_recovered(self) -> list[Effect]:
        recovered, self._recovered = self._recovered, set()
        for subscription in self._by_id.values():
            partition = subscription.partition(self._placement)
            if partition is None or partition in recovered:
                self._mark_gap(subscription)
        return []

    def _on_timer(self) -> list[Effect]:
        """Answer the polls that are due, and end the subscriptions that have lapsed. Replies follow the commit."""
        effects, self._reports = self._reports, []
        while self._due_times and self._due_times[0] <= self._step.now_ms:
            for subscription in self._due.pop(heappop(self._due_times)):
                subscription.due_ms = NEVER
                if subscription.poll:
                    effects.append(self._answer(subscription, *subscription.poll))
                else:
                    self._end(subscription)
        while self._due_times and not self._due[self._due_times[0]]:
            del self._due[heappop(self._due_times)]
        self._timer.set(self._due_times[0] if self._due_times else NEVER)
        return effects

    def _answer(self, subscription: Subscription, client: bytes, request: bytes) -> Reply:
        if subscription.steps_back != self._clock.steps_back:  # Expired values may have become visible again.
            self._clear(subscription)
            subscription.has_gap, subscription.steps_back = True, self._clock.steps_back
        keys, has_gap = tuple(subscription.dirty), subscription.has_gap
        self._counters["watch.notifications"] += len(keys)
        self._counters["watch.gaps"] += has_gap and subscription.sequence > 0
        self._clear(subscription)
        subscription.poll = None
        subscription.has_gap = False
        subscription.answered_at_ms = self._step.now_ms
        subscription.is_quiet = len(keys) <= 1
        subscription.sequence += 1
        self._schedule(subscription, self._step.now_ms + LAPSE_MS)
        changes = Changes(request, subscription.sequence, keys, has_gap, self._placement.layout, self._clock.wall_ms)
        return Reply(client, changes)

    def _begin(self, id: SubscriptionId) -> Subscription:
        subscription = Subscription(id)
        self._by_id[id] = subscription
        self._index.add(subscription)
        self._replica.observer = self
        return subscription

    def _end(self, subscription: Subscription) -> None:
        self._clear(subscription)
        self._unschedule(subscription)
        self._index.remove(subscription)
        del self._by_id[subscription.id]
        if not self._by_id:
            self._replica.observer = None

    def _mark_gap(self, subscription: Subscription) -> None:
        self._clear(subscription)
        subscription.has_gap = True
        self._answer_soon(subscription)

    def _clear(self, subscription: Subscription) -> None:
        self._dirty_bytes -= sum(map(len, subscription.dirty)) + KEY_OVERHEAD_BYTES * len(subscription.dirty)
        subscription.dirty = {}

    def _answer_soon(self, subscription: Subscription) -> None:
        due_ms = max(self._step.now_ms, subscription.answered_at_ms + RESPONSE_INTERVAL_MS)
        early_ms = max(self._step.now_ms, self._early_at_ms)
        if subscription.poll and subscription.is_quiet and early_ms < min(due_ms, subscription.due_ms):
            self._early_at_ms = early_ms + EARLY_INTERVAL_MS
            self._schedule(subscription, early_ms)
        elif subscription.poll and due_ms < subscription.due_ms:
            self._schedule(subscription, due_ms)

    def _schedule(self, subscription: Subscription, due_ms: int) -> None:
        self._unschedule(subscription)
        if due_ms not in self._due:
            self._due[due_ms] = {}
            heappush(self._due_times, due_ms)
            self._timer.by(due_ms)
        self._due[due_ms][subscription] = None
        subscription.due_ms = due_ms

    def _unschedule(self, subscription: Subscription) -> None:
        if subscription.due_ms != NEVER:
            del self._due[subscription.due_ms][subscription]


def _is_rewrite(before: Record, after: Record) -> bool:
    """Return True if a register keeps its value and expiry, or a deleted one is reaped. Neither may wake a watch.

    Reads cause such writes. A read during reaping also stores the register again, so reaping would never finish.
    """
    if not stamp_of(after if after.siblings else before):
        return False
    try:
        old, new = register_in(before), register_in(after)
    except Malformed:
        return False
    return (old.version, old.expires_ms) == (new.version, new.expires_ms)


def _is_misdirected(poll: PollChanges, placement: Placement) -> bool:
    """Return True if a client that is unaware of groups polls the wrong node. A refusal makes it read periodically."""
    bucket = poll.bucket.encode()
    if poll.is_prefix or bucket not in placement.grouped:
        return False
    partition = partition_of(bucket, poll.key, placement.partitions, placement.grouped)
    return placement.me not in placement.writers[partition]


def _poll_error(poll: PollChanges, key_bytes_max: int) -> str:
    if not 0 < len(poll.bucket.encode()) <= BUCKET_BYTES_MAX:
        return f"the bucket's name has {len(poll.bucket.encode())} bytes: use 1 to {BUCKET_BYTES_MAX}"
    name, bytes_min = ("prefix", 0) if poll.is_prefix else ("key", 1)
    if not bytes_min <= len(poll.key) <= key_bytes_max:
        return f"the {name} has {len(poll.key)} bytes: use {bytes_min} to {key_bytes_max}"
    if not UNSUBSCRIBE <= poll.wait_ms <= WAIT_MS_MAX:
        return f"wait_ms is {poll.wait_ms}: use 0 to {WAIT_MS_MAX}, or {UNSUBSCRIBE} to unsubscribe"
    return ""
