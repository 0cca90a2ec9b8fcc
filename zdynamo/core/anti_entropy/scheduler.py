"""Schedules anti-entropy, which synchronizes replicas even for keys that are never read (paper 4.7).

In each pair of owners, the one with the lower ID periodically requests the Merkle roots of their co-owned partitions.
Usually a single digest shows that they are in sync. Differing partitions are compared a few at a time. Recovering
partitions are left to partition transfers, and those with an incomplete tree to a later comparison. During a repair
session, this node queries every other owner regardless of ID.
"""

from collections import deque
from collections.abc import Iterator

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from zdynamo.core.anti_entropy.exchange import DOWN, INVALID_RESPONSE, NOT_BUILT, RECOVERING, TIMEOUT_MS
from zdynamo.core.anti_entropy.hashes import ALL, co_owned, decode_roots, hashes_for, is_co_owned, root_of, roots_of
from zdynamo.core.anti_entropy.record_exchange import RecordExchange
from zdynamo.core.anti_entropy.repair_sessions import Comparison, RepairSessions, partition_error
from zdynamo.core.anti_entropy.runner import Exchanges
from zdynamo.core.background.throttle import SCAN_DISCOUNT, Account
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.core.replica.merkle import BUILDING, UNKNOWN
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tasks.task import NO_RESPONSE
from zdynamo.core.timers import NEVER
from zdynamo.protocol.background import CompareHashes, CompareKeys, Hashes, LeafKeys, RecordsSwapped, SwapRecords
from zdynamo.protocol.client import RebuildProgress, RebuildTrees, Refused, Repair
from zdynamo.protocol.cluster import NodeId

BUILD_PAUSE_MS = 1  # Minimum pause between slices of tree building.
SESSION_INTERVAL_MS = 1_000  # Maximum interval between root comparisons during a repair session.


class Pair(Struct):
    """The anti-entropy state for one peer."""

    co_owned: tuple[int, ...]  # the partitions that both own
    initiates: bool  # True if this node initiates the periodic comparisons.
    due_ms: int  # The time of the next root comparison.
    queue: deque[int]  # Partitions whose roots differed and that await an exchange.
    in_sync_at_ms: int = -1  # When the last comparison that found no difference began, or -1.
    request: int | None = None  # The number of the root request in flight.
    sent_at_ms: int = 0
    timeout_ms: int = 0


class AntiEntropy(Service):
    """Builds Merkle trees, compares roots with the other owners, and starts and serves exchanges."""

    def __init__(self, context: NodeContext, on_peer_round: OnPeerRound, first_number: int) -> None:
        super().__init__(context)
        self._trees = context.replica.trees
        self._timer = context.timers.add(self.on_timer)
        self._interval_ms = context.limits.repair_interval_ms  # If zero, roots are compared only during repairs.
        self._on_peer_round = on_peer_round
        self._numbers = iter(range(first_number, 2**64))  # Request numbers. Python 3.14 cannot copy a `count`.
        self._account = Account(context.throttle)
        self._build_account = Account(context.throttle)
        self._records = RecordExchange(self._replica, self._account, self._counters)
        self._sessions = RepairSessions(first_number)
        self._exchanges = Exchanges(context, self._records, self._sessions, self._numbers)
        self._owned = 0  # partitions
        self._pairs: dict[NodeId, Pair] = {}  # The most recently served peer is last.
        self._build_due_ms = 0

    def handlers(self) -> Handlers:
        return {
            CompareHashes: self.on_compare_hashes,
            CompareKeys: self.on_compare_keys,
            SwapRecords: self.on_swap_records,
            Hashes: self.on_hashes,
            LeafKeys: self.on_response,
            RecordsSwapped: self.on_response,
            Repair: self.on_repair,
            RebuildTrees: self.on_rebuild_trees,
        }

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        """Recompute the partitions co-owned with each peer after a ring change, and abort impossible exchanges."""
        if before is None or before.layout != placement.layout:
            me = placement.me
            due_ms = self._step.now_ms + self._interval_ms
            owned = [number for number, owners in enumerate(placement.writers) if me in owners]
            self._owned = len(owned)
            peers = sorted({owner for number in owned for owner in placement.writers[number]} - {me})
            self._pairs = {
                peer: Pair(co_owned(placement, peer), self._interval_ms > 0 and me < peer, due_ms, deque())
                for peer in peers
            }
        self._exchanges.on_view(placement, before)
        self._set_timer()

    def on_timer(self) -> list[Effect]:
        """Build a slice of the trees, expire requests, and advance the comparisons that are due."""
        now_ms = self._step.now_ms
        if self._trees.waiting and now_ms >= self._build_due_ms:
            self._build_account.spend(self._trees.build() // SCAN_DISCOUNT)
            self._build_due_ms = now_ms + max(BUILD_PAUSE_MS, self._build_account.pause_ms(now_ms))
        for peer, pair in self._pairs.items():
            if pair.request is not None and now_ms >= pair.sent_at_ms + pair.timeout_ms:
                self._fail_roots(peer, pair, NO_RESPONSE)
        effects = self._exchanges.on_timer()
        return self._start_exchanges(effects + self._request_roots())

    def on_compare_hashes(self, sender: NodeId, message: CompareHashes) -> list[Effect]:
        effects = self._on_peer_round(sender, message.partition, message.round)
        if message.rebuild:
            self._timer.by(self._step.now_ms)
            return effects + self._exchanges.rebuild_suspect_tree(sender, message.partition)
        hashes = hashes_for(sender, message, self._placement, self._partitions)
        return effects if hashes is None else [*effects, Send(sender, hashes)]

    def on_compare_keys(self, sender: NodeId, message: CompareKeys) -> list[Effect]:
        effects = self._on_peer_round(sender, message.partition, message.round)
        keys = self._records.keys_for(message) if self._can_exchange(sender, message) else None
        return effects if keys is None else [*effects, Send(sender, keys)]

    def on_swap_records(self, sender: NodeId, message: SwapRecords) -> list[Effect]:
        effects = self._on_peer_round(sender, message.partition, message.round)
        if not message.records or not self._can_exchange(sender, message):
            return effects
        return [*effects, Send(sender, self._records.swap(message, self._placement))]

    def _can_exchange(self, sender: NodeId, message: CompareKeys | SwapRecords) -> bool:
        """Return False unless both nodes own the partition and it is not recovering on this node."""
        return (
            is_co_owned(sender, message.partition, self._placement) and self._partitions[message.partition].is_settled
        )

    def on_hashes(self, sender: NodeId, message: Hashes) -> list[Effect]:
        if message.partition != ALL:
            return self.on_response(sender, message)
        pair = self._pairs.get(sender)
        if pair is None or pair.request != message.request:
            return []
        self._compare_roots(sender, pair, message)
        return self._start_exchanges([])

    def on_response(self, sender: NodeId, message: Hashes | LeafKeys | RecordsSwapped) -> list[Effect]:
        """Handle a peer's response within an exchange."""
        effects = self._on_peer_round(sender, message.partition, message.round)
        effects += self._exchanges.on_response(sender, message)
        return self._start_exchanges(effects)

    def on_repair(self, client: bytes, request: Repair) -> list[Effect]:
        """Start a repair session or report its progress."""
        comparisons = [(peer, number) for peer, pair in self._pairs.items() for number in pair.co_owned]
        delay = self._trees_notice() if self._trees.waiting else ""
        response = self._sessions.on_request(request, self._placement, comparisons, delay, self._step.now_ms)
        if not request.run:
            for pair in self._pairs.values():
                pair.due_ms = self._step.now_ms
            self._set_timer()
        return [Reply(client, response)]

    def on_rebuild_trees(self, client: bytes, request: RebuildTrees) -> list[Effect]:
        """Start to rebuild Merkle trees, or report how many are complete."""
        if reason := partition_error(request.partition, self._placement):
            return [Reply(client, Refused.invalid(request.request, reason))]
        trees = {number: tree for number, tree in self._partitions.trees.items() if request.partition in (ALL, number)}
        if request.start:
            for number, tree in trees.items():
                self._trees.rebuild(number, tree)
            self._timer.by(self._step.now_ms)
        built = sum(tree.scanned_to is None for tree in trees.values())
        return [Reply(client, RebuildProgress(request.request, built, len(trees)))]

    def statistics(self) -> dict[str, int]:
        """Return the gauges of tree building and comparisons."""
        trees = {"trees.built": self._owned - self._trees.waiting, "trees.owned": self._owned}
        in_sync = [pair.in_sync_at_ms for pair in self._pairs.values() if pair.initiates]
        if in_sync:
            trees["compare.alike_ms"] = self._step.now_ms - min(in_sync) if min(in_sync) >= 0 else -1
        return trees | self._exchanges.statistics()

    def notices(self) -> Iterator[str]:
        """Yield operator notices about incomplete trees and known differences."""
        if self._trees.waiting:
            yield self._trees_notice()
        yield from self._exchanges.notices()

    def _trees_notice(self) -> str:
        built = self._owned - self._trees.waiting
        return f"building Merkle trees: {built} of {self._owned} partitions"

    def _request_roots(self) -> list[Effect]:
        """Request roots from each peer that is due and has no pending root request or queued partitions."""
        effects: list[Effect] = []
        is_repairing = bool(self._sessions.in_progress) and not self._trees.waiting
        interval_ms = self._interval_ms or SESSION_INTERVAL_MS
        if self._sessions.in_progress:
            interval_ms = min(interval_ms, SESSION_INTERVAL_MS)
        for peer, pair in self._pairs.items():
            if not (pair.initiates or is_repairing) or self._step.now_ms < pair.due_ms:
                continue
            pair.due_ms = self._step.now_ms + interval_ms
            if pair.queue or pair.request is not None:
                continue
            if self._placement.is_down(peer) or not self._has_handshake(peer):
                reason = DOWN if self._placement.is_down(peer) else NO_RESPONSE
                self._sessions.on_roots_failed(peer, self._step.now_ms, f"{self._placement.name_of(peer)} {reason}")
            elif self._owned > self._trees.waiting:
                pair.request = next(self._numbers)
                pair.sent_at_ms = self._step.now_ms
                pair.timeout_ms = self._response_times.timeout_ms([peer], Hashes, TIMEOUT_MS)
                digest = xxh3_64_intdigest(roots_of(self._partitions, pair.co_owned))
                request = CompareHashes(pair.request, self._placement.layout, ALL, digest)
                effects += self._response_times.send([peer], request, Hashes)
        return effects

    def _fail_roots(self, peer: NodeId, pair: Pair, reason: str) -> None:
        """Record a failed root request."""
        pair.request = None
        self._counters["compare.failed"] += 1
        self._sessions.on_roots_failed(peer, pair.sent_at_ms, f"{self._placement.name_of(peer)} {reason}")

    def _compare_roots(self, peer: NodeId, pair: Pair, message: Hashes) -> None:
        """Compare the peer's roots with the local ones, and queue the partitions that differ."""
        local_roots = [root_of(self._partitions[number]) for number in pair.co_owned]
        remote_roots = local_roots if message.same else decode_roots(message.hashes)
        if len(remote_roots) != len(local_roots):
            self._fail_roots(peer, pair, INVALID_RESPONSE)
            return
        pair.request = None
        requested = {comparison for session in self._sessions.in_progress for comparison in session.waiting}
        all_in_sync = True
        for number, local, remote in zip(pair.co_owned, local_roots, remote_roots, strict=True):
            comparison = (peer, number)
            failure = _root_failure(local, remote, peer, self._placement)
            in_sync = local == remote and not failure
            all_in_sync &= in_sync
            if in_sync:
                self._exchanges.on_in_sync(comparison)
            if local == BUILDING:  # a repair waits for the tree
                continue
            if in_sync or failure:
                self._sessions.on_compared(comparison, pair.sent_at_ms, failure=failure)
            elif comparison in requested or (pair.initiates and not self._exchanges.is_in_backoff(comparison)):
                pair.queue.append(number)
        if all_in_sync:
            pair.in_sync_at_ms = pair.sent_at_ms

    def _start_exchanges(self, effects: list[Effect]) -> list[Effect]:
        """Start exchanges for queued partitions, as far as the concurrency limit and the throttle allow."""
        pause_ms = 0
        while self._exchanges.has_capacity and any(pair.queue for pair in self._pairs.values()):
            pause_ms = self._account.pause_ms(self._step.now_ms)
            comparison = None if pause_ms else self._next_comparison()
            if comparison is None:  # Throttled, or every queued partition already has an exchange.
                break
            effects += self._exchanges.begin(comparison)
        self._set_timer(pause_ms)
        return effects

    def _next_comparison(self) -> Comparison | None:
        """Dequeue the next partition to compare, visiting the peers in round-robin order."""
        for peer, pair in list(self._pairs.items()):
            while pair.queue:
                comparison = peer, pair.queue.popleft()
                if not self._exchanges.includes(comparison):
                    self._pairs[peer] = self._pairs.pop(peer)
                    return comparison
        return None

    def _set_timer(self, pause_ms: int = 0) -> None:
        """Set the timer to the earliest pending work. `pause_ms` is the throttle's delay for queued partitions."""
        is_repairing = bool(self._sessions.in_progress) and not self._trees.waiting
        due_times = [pair.sent_at_ms + pair.timeout_ms for pair in self._pairs.values() if pair.request is not None]
        due_times += [pair.due_ms for pair in self._pairs.values() if pair.initiates or is_repairing]
        due_times.append(self._exchanges.next_due_ms)
        if self._trees.waiting:
            due_times.append(self._build_due_ms)
        if pause_ms:
            due_times.append(self._step.now_ms + pause_ms)
        self._timer.set(min(due_times, default=NEVER))


def _root_failure(local: int, remote: int, peer: NodeId, placement: Placement) -> str:
    """Return the reason why either root is unavailable, or an empty string."""
    root, node = (local, placement.me) if local in (UNKNOWN, BUILDING) else (remote, peer)
    if root not in (UNKNOWN, BUILDING):
        return ""
    return f"{placement.name_of(node)} {RECOVERING if root == UNKNOWN else NOT_BUILT}"
