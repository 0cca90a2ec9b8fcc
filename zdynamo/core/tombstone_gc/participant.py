"""A node's part in the passes that owners lead: it says what it holds, begins rounds, and removes.

A fallback owns nothing of the partition, but may hold for an owner what a dead record covers. It says so, or that it
holds nothing, and begins the rounds like an owner, so that it takes nothing older afterwards.

What it has said holds for the process that said it, up to a round that it has on its disk: if the process ends before
that, the pass ends too.
"""

from typing import NamedTuple

import xxhash

from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.records.record import decode_record
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import lies_in
from zdynamo.protocol.background import BeginRound, Reap, ReapAsk, Reaped, ReapHeld, RoundBegun
from zdynamo.protocol.cluster import NodeId

KEYS_MAX = 256  # of one pass
PASSES_MAX = 256  # of one leader that are remembered; it leads far fewer at a time
OLD_COPY = "holds an old copy"  # each said as a predicate
RECOVERING = "is recovering"
OTHER_LAYOUT = "sees another layout"
BACKED_UP = "is being backed up"
RESTARTED = "has lost the thread of this pass"

Item = tuple[bytes, int]  # storage key, digest of the record


class Part(NamedTuple):
    """What this node takes part in."""

    request: int
    hints_taken: int  # `Hints.taken` of the partition when it spoke: what it holds since then, it has not spoken of


class Participant:
    """What this node knows of the passes of others: in which one of each leader it takes part, in each partition."""

    def __init__(self, replica: Replica, counters: dict[str, int]) -> None:
        self._replica = replica
        self._counters = counters
        self._passes: dict[NodeId, dict[int, Part]] = {}  # leader -> partition, the latest last

    def asked(self, sender: NodeId, message: ReapAsk, placement: Placement, now: Now) -> list[Effect]:
        number, items = message.partition, message.items
        if not leads(sender, number, placement) or len(items) > KEYS_MAX:
            return []
        partition = self._replica.partitions[number]
        if message.layout != placement.layout:
            return [Send(sender, ReapHeld(message.request, number, partition.round, OTHER_LAYOUT, ()))]
        blocked = OLD_COPY if partition.round + 1 < message.round else "" if partition.is_settled else RECOVERING
        differs: tuple[int, ...] = ()
        passes = self._passes.setdefault(sender, {})
        passes.pop(number, None)
        if not blocked:
            passes[number] = Part(message.request, self._replica.hints.taken[number])
            if len(passes) > PASSES_MAX:
                del passes[next(iter(passes))]
            agrees = self.holds if placement.me in placement.writers[number] else self._holds_nothing
            differs = tuple(place for place, item in enumerate(items) if not agrees(number, item))
        return [Send(sender, ReapHeld(message.request, number, partition.round, blocked, differs))]

    def begin_round(self, sender: NodeId, message: BeginRound, placement: Placement, now: Now) -> list[Effect]:
        number = message.partition
        if not leads(sender, number, placement):
            return []
        partition = self._replica.partitions[number]
        blocked = self._against(sender, message, placement)
        if not blocked and partition.round + 1 < message.round:
            blocked = OLD_COPY
        if not blocked:
            partition.begin_round(message.round)
        return [Send(sender, RoundBegun(message.request, number, partition.round, blocked))]

    def reap(self, sender: NodeId, message: Reap, placement: Placement, now: Now) -> list[Effect]:
        number, items = message.partition, message.items
        if not leads(sender, number, placement) or len(items) > KEYS_MAX:
            return []
        kept = tuple(range(len(items)))
        begun = self._replica.partitions[number].round >= message.round
        if begun and not self._against(sender, message, placement):
            kept = self.remove(number, items)
        return [Send(sender, Reaped(message.request, number, kept))]

    def remove(self, number: int, items: tuple[Item, ...]) -> tuple[int, ...]:
        """Stage the removal of what is held like that and dead. Returns the places of what is still there."""
        kept = []
        for place, item in enumerate(items):
            if self.holds(number, item):
                self._replica.drop(item[0])
                self._counters["tombstones.reaped"] += 1
            elif not lies_in(number, item[0]) or self._replica.fetch(item[0]):
                kept.append(place)
        return tuple(kept)

    def holds(self, number: int, item: Item) -> bool:
        """Whether this node holds exactly that record, and it is dead by everybody's clock."""
        key, digest = item
        if not lies_in(number, key):
            return False
        encoded = self._replica.fetch(key)
        if not encoded or xxhash.xxh3_64_intdigest(encoded) != digest:
            return False
        return self._replica.is_dead(key, decode_record(encoded), at_ms=self._replica.safe_wall_ms)

    def _against(self, sender: NodeId, message: BeginRound | Reap, placement: Placement) -> str:
        number = message.partition
        passes, partition = self._passes.get(sender, {}), self._replica.partitions[number]
        if message.layout != placement.layout:
            return OTHER_LAYOUT
        if self._replica.keeps_all:
            return BACKED_UP
        if not partition.is_settled:
            passes.pop(number, None)
            return RECOVERING
        return "" if passes.get(number) == Part(message.request, self._replica.hints.taken[number]) else RESTARTED

    def _holds_nothing(self, number: int, item: Item) -> bool:
        """What a fallback holds for an owner may be what the dead record covers."""
        return lies_in(number, item[0]) and not self._replica.fetch(item[0])


def leads(sender: NodeId, number: int, placement: Placement) -> bool:
    """Whether that node may lead a pass of the partition in which this node takes part."""
    if not 0 <= number < len(placement.writers) or sender == placement.me:
        return False
    return sender in placement.writers[number] and placement.me in placement.layout_members
