"""Schedules anti-entropy, which synchronizes replicas even for keys that are never read (paper 4.7).

In each pair of owners, the one with the lower ID periodically requests the Merkle roots of their shared partitions.
Usually a single digest shows that they are in sync. Differing partitions are compared a few at a time. Recovering
partitions are left to partition transfers, and those with an incomplete tree to a later comparison. During a repair
session, this node queries every other owner regardless of ID.
"""

from collections import deque
from collections.abc import Iterator
from itertools import count

from msgspec import Struct

from zdynamo.core.anti_entropy.exchange import ANSWER_MS, DOWN, GARBLED, NOT_BUILT, RECOVERING, SILENT
from zdynamo.core.anti_entropy.hashes import (
    ALL,
    both_own,
    decode_roots,
    digest_of,
    hashes_for,
    root_of,
    roots_of,
    shared,
)
from zdynamo.core.anti_entropy.record_exchange import RecordExchange
from zdynamo.core.anti_entropy.repair_sessions import Place, RepairSessions
from zdynamo.core.anti_entropy.runner import Exchanges
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.replica.handlers import HeardRound
from zdynamo.core.replica.merkle import BUILDING, UNKNOWN
from zdynamo.core.ring.placement import Placement
from zdynamo.core.throttle import LOOKS
from zdynamo.core.timers import NEVER
from zdynamo.protocol.background import CompareHashes, CompareKeys, Hashes, LeafKeys, RecordsSwapped, SwapRecords
from zdynamo.protocol.client import Repair
from zdynamo.protocol.cluster import NodeId

BUILD_REST_MS = 1  # Minimum pause between slices of tree building.
SESSION_INTERVAL_MS = 1_000  # Maximum interval between root comparisons during a repair session.


class Pair(Struct):
    """The anti-entropy state for one peer."""

    shared: tuple[int, ...]  # the partitions that both own
    leads: bool  # True if this node initiates the periodic comparisons.
    due_ms: int  # The time of the next root comparison.
    queue: deque[int]  # Partitions whose roots differed and that await an exchange.
    alike_ms: int = -1  # When the last comparison that found no difference began, or -1.
    asked: int | None = None  # The number of the root request in flight.
    asked_ms: int = 0


class AntiEntropy(Service):
    """Builds Merkle trees, compares roots with the other owners, and starts and serves exchanges."""

    def __init__(self, context: NodeContext, heard_round: HeardRound, first_number: int) -> None:
        super().__init__(context)
        self._trees = context.replica.trees
        self._timer = context.timers.add(self.tick)
        self._interval_ms = context.limits.repair_interval_ms  # If zero, roots are compared only during repairs.
        self._heard_round = heard_round
        self._numbers = count(first_number)  # Request numbers.
        self._records = RecordExchange(self._replica, self._throttle, self._counters)
        self._sessions = RepairSessions(first_number)
        self._exchanges = Exchanges(context, self._records, self._sessions, self._numbers)
        self._layout = 0  # The layout number that `_pairs` was computed from.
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
        }

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        """Recompute the pairs after a layout change, and abort exchanges that cannot complete."""
        if placement.layout != self._layout:
            self._layout = placement.layout
            me, due_ms = placement.me, now.monotonic_ms + self._interval_ms
            owned = [at for at, owners in enumerate(placement.writers) if me in owners]
            self._owned = len(owned)
            peers = sorted({owner for at in owned for owner in placement.writers[at]} - {me})
            self._pairs = {
                peer: Pair(shared(placement, peer), self._interval_ms > 0 and me < peer, due_ms, deque())
                for peer in peers
            }
            self._exchanges.owners_changed(placement)
        self._exchanges.on_view(placement, before, now)
        self._plan(now)

    def tick(self, placement: Placement, now: Now) -> list[Effect]:
        """Build a slice of the trees, expire requests, and advance the comparisons that are due."""
        now_ms = now.monotonic_ms
        if self._trees.waiting and now_ms >= self._build_due_ms:
            self._throttle.spend(self._trees.build() // LOOKS)
            self._build_due_ms = now_ms + max(BUILD_REST_MS, self._throttle.pause_ms(now_ms))
        for peer, pair in self._pairs.items():
            if pair.asked is not None and now_ms >= pair.asked_ms + ANSWER_MS:
                self._missed(peer, pair, SILENT, placement)
        effects = self._exchanges.act(placement, now)
        return self._go_on(effects + self._ask_roots(placement, now), placement, now)

    def on_compare_hashes(self, sender: NodeId, message: CompareHashes, placement: Placement, now: Now) -> list[Effect]:
        effects = self._heard_round(sender, message.partition, message.round, placement)
        hashes = hashes_for(sender, message, placement, self._partitions)
        return effects if hashes is None else [*effects, Send(sender, hashes)]

    def on_compare_keys(self, sender: NodeId, message: CompareKeys, placement: Placement, now: Now) -> list[Effect]:
        effects = self._heard_round(sender, message.partition, message.round, placement)
        keys = self._records.keys_for(message) if self._can_exchange(sender, message, placement) else None
        return effects if keys is None else [*effects, Send(sender, keys)]

    def on_swap_records(self, sender: NodeId, message: SwapRecords, placement: Placement, now: Now) -> list[Effect]:
        effects = self._heard_round(sender, message.partition, message.round, placement)
        if not message.records or not self._can_exchange(sender, message, placement):
            return effects
        return [*effects, Send(sender, self._records.swapped(message, placement))]

    def _can_exchange(self, sender: NodeId, message: CompareKeys | SwapRecords, placement: Placement) -> bool:
        """Return False unless both nodes own the partition and it is not recovering on this node."""
        return both_own(sender, message.partition, placement) and self._partitions[message.partition].is_settled

    def on_hashes(self, sender: NodeId, message: Hashes, placement: Placement, now: Now) -> list[Effect]:
        if message.partition != ALL:
            return self.on_response(sender, message, placement, now)
        pair = self._pairs.get(sender)
        if pair is None or pair.asked != message.request:
            return []
        self._compare_roots(sender, pair, message, placement, now)
        return self._go_on([], placement, now)

    def on_response(
        self, sender: NodeId, message: Hashes | LeafKeys | RecordsSwapped, placement: Placement, now: Now
    ) -> list[Effect]:
        """Handle a peer's response within an exchange."""
        effects = self._heard_round(sender, message.partition, message.round, placement)
        effects += self._exchanges.answered(sender, message, placement, now)
        return self._go_on(effects, placement, now)

    def on_repair(self, client: bytes, request: Repair, placement: Placement, now: Now) -> list[Effect]:
        """Start a repair session or report its progress."""
        places = [(peer, number) for peer, pair in self._pairs.items() for number in pair.shared]
        waits = self._trees_notice() if self._trees.waiting else ""
        told = self._sessions.asked(client, request, placement, places, waits, now.monotonic_ms)
        if not request.run:
            for pair in self._pairs.values():
                pair.due_ms = now.monotonic_ms
            self._plan(now)
        return [told]

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        """Return the gauges of tree building and comparisons."""
        trees = {"trees.built": self._owned - self._trees.waiting, "trees.owned": self._owned}
        alike = [pair.alike_ms for pair in self._pairs.values() if pair.leads]
        if alike:
            trees["compare.alike_ms"] = now.monotonic_ms - min(alike) if min(alike) >= 0 else -1
        return trees | self._exchanges.statistics(placement, now)

    def notices(self, placement: Placement, now: Now) -> Iterator[str]:
        """Yield operator notices about incomplete trees and known differences."""
        if self._trees.waiting:
            yield self._trees_notice()
        yield from self._exchanges.notices(placement, now)

    def _trees_notice(self) -> str:
        built = self._owned - self._trees.waiting
        return f"the hash trees are being built: {built} of {self._owned} partitions"

    def _ask_roots(self, placement: Placement, now: Now) -> list[Effect]:
        """Request roots from each peer that is due and has no pending root request or queued partitions."""
        effects: list[Effect] = []
        wanted = bool(self._sessions.in_progress) and not self._trees.waiting
        interval_ms = self._interval_ms or SESSION_INTERVAL_MS
        if self._sessions.in_progress:
            interval_ms = min(interval_ms, SESSION_INTERVAL_MS)
        for peer, pair in self._pairs.items():
            if not (pair.leads or wanted) or now.monotonic_ms < pair.due_ms:
                continue
            pair.due_ms = now.monotonic_ms + interval_ms
            if pair.queue or pair.asked is not None:
                continue
            if placement.is_down(peer) or not self._has_handshake(peer):
                why = DOWN if placement.is_down(peer) else SILENT
                self._sessions.missed(peer, now.monotonic_ms, f"{placement.name_of(peer)} {why}")
            elif self._owned > self._trees.waiting:
                pair.asked, pair.asked_ms = next(self._numbers), now.monotonic_ms
                digest = digest_of(roots_of(self._partitions, pair.shared))
                effects.append(Send(peer, CompareHashes(pair.asked, placement.layout, ALL, digest)))
        return effects

    def _missed(self, peer: NodeId, pair: Pair, why: str, placement: Placement) -> None:
        """Record a failed root request."""
        pair.asked = None
        self._counters["compare.failed"] += 1
        self._sessions.missed(peer, pair.asked_ms, f"{placement.name_of(peer)} {why}")

    def _compare_roots(self, peer: NodeId, pair: Pair, message: Hashes, placement: Placement, now: Now) -> None:
        """Compare the peer's roots with the local ones, and queue the partitions that differ."""
        mine = [root_of(self._partitions[number]) for number in pair.shared]
        theirs = mine if message.same else decode_roots(message.hashes)
        if len(theirs) != len(mine):
            self._missed(peer, pair, GARBLED, placement)
            return
        pair.asked = None
        waited_for = {place for session in self._sessions.in_progress for place in session.waiting}
        all_alike = True
        for number, here, there in zip(pair.shared, mine, theirs, strict=True):
            place, lacking = (peer, number), _lacking(here, there, peer, placement)
            alike = here == there and not lacking
            all_alike &= alike
            if alike:
                self._exchanges.alike(place)
            if here == BUILDING:  # a repair waits for the tree
                continue
            if alike or lacking:
                self._sessions.compared_with(place, pair.asked_ms, why=lacking)
            elif place in waited_for or (pair.leads and not self._exchanges.is_quiet(place, now.monotonic_ms)):
                pair.queue.append(number)
        if all_alike:
            pair.alike_ms = pair.asked_ms

    def _go_on(self, effects: list[Effect], placement: Placement, now: Now) -> list[Effect]:
        """Start exchanges for queued partitions, as far as the concurrency limit and the throttle allow."""
        pause_ms = 0
        while self._exchanges.has_room and any(pair.queue for pair in self._pairs.values()):
            pause_ms = self._throttle.pause_ms(now.monotonic_ms)
            place = None if pause_ms else self._next_place()
            if place is None:  # Throttled, or every queued partition already has an exchange.
                break
            effects += self._exchanges.begin(place, placement, now)
        self._plan(now, pause_ms)
        return effects

    def _next_place(self) -> Place | None:
        """Dequeue the next partition to compare, visiting the peers in round-robin order."""
        for peer, pair in list(self._pairs.items()):
            while pair.queue:
                place = peer, pair.queue.popleft()
                if not self._exchanges.includes(place):
                    self._pairs[peer] = self._pairs.pop(peer)
                    return place
        return None

    def _plan(self, now: Now, pause_ms: int = 0) -> None:
        """Set the timer to the earliest pending work. `pause_ms` is the throttle's delay for queued partitions."""
        wanted = bool(self._sessions.in_progress) and not self._trees.waiting
        dues = [pair.asked_ms + ANSWER_MS for pair in self._pairs.values() if pair.asked is not None]
        dues += [pair.due_ms for pair in self._pairs.values() if pair.leads or wanted]
        dues.append(self._exchanges.next_due_ms)
        if self._trees.waiting:
            dues.append(self._build_due_ms)
        if pause_ms:
            dues.append(now.monotonic_ms + pause_ms)
        self._timer.set(min(dues, default=NEVER))


def _lacking(here: int, there: int, peer: NodeId, placement: Placement) -> str:
    """Return the reason why either root is unavailable, or an empty string."""
    root, node = (here, placement.me) if here in (UNKNOWN, BUILDING) else (there, peer)
    if root not in (UNKNOWN, BUILDING):
        return ""
    return f"{placement.name_of(node)} {RECOVERING if root == UNKNOWN else NOT_BUILT}"
