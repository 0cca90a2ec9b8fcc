"""Reaps dead (deleted or expired) records after proving that no version they supersede remains (paper 4.4).

An owner leads a *pass* over the dead records of one partition:

1. Every owner confirms that it stores exactly these records, and every other member of the layout confirms that it
   stores nothing under their keys. Each reports its reaping round.
2. All members advance to two rounds above the highest reported one. Every member persists each round before any member
   starts the next.
3. The owners remove the records that are unchanged. The leader removes its copies last.

A record that was read or created before a confirmation carries a round that is rejected after phase 2, so no superseded
version can be stored again. A record that is not confirmed is repaired on all owners and left to a later pass.

A node leads passes over several partitions concurrently. Passes that start together advance together, so their messages
share frames and their rounds share an fsync.
"""

from collections.abc import Callable
from typing import Literal

from msgspec import Struct

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Randomness, Send
from zdynamo.core.replica.handlers import HeardRound
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER, Timer
from zdynamo.core.tombstone_gc.participant import BACKED_UP, KEYS_MAX, RECOVERING, Item, Participant
from zdynamo.core.tombstone_gc.schedule import SOON_MS, TombstoneSchedule, Work, dead_records
from zdynamo.core.tombstone_gc.stripping import Stripper
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.background import BeginRound, Reap, ReapAsk, Reaped, ReapHeld, RoundBegun
from zdynamo.protocol.cluster import NodeId

Heal = Callable[[bytes, Placement, Now], list[Effect]]  # Synchronizes all owners of a storage key.
PassMessage = ReapAsk | ReapHeld | BeginRound | RoundBegun | Reap | Reaped
Step = Literal["ask", "begin", "reap"]

PASSES_MAX = 32  # Maximum number of concurrent passes.
KEYS_IN_PROGRESS_MAX = 2_048  # Total for all passes.
LOOKS_MAX = 32  # Partitions scanned per step.
KEYS_PER_MS = 10  # Paces the scans, because each dead key creates work for all owners.
ENTRIES_PER_MS = 50
SLOW_MS = 1_000  # Caps the pause after a pass, which is twice its duration and so adapts to slow disks.
ANSWER_MS = 5_000  # Timeout of each step of a pass.


class Pass(Struct, kw_only=True):
    """A pass that this node leads."""

    number: int
    partition: int
    owners: tuple[NodeId, ...]
    layout: int  # The pass fails if the layout number changes.
    items: tuple[Item, ...]
    rounds: dict[NodeId, int]  # The last round that each participant reported.
    began_ms: int
    due_ms: int
    waiting: set[NodeId]  # Participants that have not responded in this step.
    step: Step = "ask"
    places: set[int] = set()  # Indexes in `items` of the records that a participant did not confirm or remove.
    target: int = 0  # The round in which the records are removed.
    begin: int = 0  # The round that the participants are advancing to.


class Reaper(Service):
    """Leads reaping passes, at most one per partition, and participates in the passes of other nodes."""

    def __init__(
        self, context: NodeContext, timer: Timer, heal: Heal, heard_round: HeardRound, random: Randomness
    ) -> None:
        super().__init__(context)
        replica, counters, interval_ms = context.replica, context.counters, context.limits.reap_interval_ms
        self._timer = timer
        timer.callback = self.tick
        self._heal = heal
        self._heard_round = heard_round
        self._schedule = TombstoneSchedule(replica.tombstones.fresh, random, interval_ms=interval_ms)
        self._passes: dict[int, Pass] = {}  # By partition, in order of deadline.
        self._number = random.getrandbits(48)
        self._free_at_ms = 0  # The earliest time of the next scan.
        self._participant = Participant(replica, counters)
        self._stripper = Stripper(replica, counters)
        self._handlers: Handlers = {
            ReapAsk: self._asked,
            ReapHeld: self._held,
            BeginRound: self._participant.begin_round,
            RoundBegun: self._round_begun,
            Reap: self._participant.reap,
            Reaped: self._reaped,
        }

    def handlers(self) -> Handlers:
        return dict.fromkeys(self._handlers, self.on_message)

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        self._stripper.on_view_changed(placement)
        self.plan()

    def plan(self) -> None:
        """Set the timer to the earliest pending work."""
        due_ms = NEVER if self._full else max(self._schedule.next_due_ms, self._free_at_ms)
        if self._passes:
            due_ms = min(due_ms, next(iter(self._passes.values())).due_ms)
        self._timer.set(min(due_ms, self._schedule.fresh_due_ms, self._stripper.due_ms))

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        return {"tombstones.waiting": self._schedule.waiting}

    def in_progress(self) -> dict[str, int]:
        return {"passes": len(self._passes), "keys in passes": self._keys_in_progress}

    def tick(self, placement: Placement, now: Now) -> list[Effect]:
        if now.monotonic_ms >= self._stripper.due_ms:
            self._stripper.step(placement, now.monotonic_ms)
        effects = self._begin_passes(placement, now)
        self.plan()
        return effects

    def _begin_passes(self, placement: Placement, now: Now) -> list[Effect]:
        now_ms = now.monotonic_ms
        if now_ms >= self._schedule.fresh_due_ms:
            self._schedule.take_fresh(placement, now_ms)
        while self._passes and now_ms >= (first := next(iter(self._passes.values()))).due_ms:
            self._fail(first, f"{placement.names(sorted(first.waiting))} did not answer", placement, now)
        if now_ms < self._free_at_ms:
            return []
        effects: list[Effect] = []
        work, looks = Work(), 0
        while looks < LOOKS_MAX and not work.enough and not self._full:
            partition = self._schedule.due(now_ms)
            if partition is None:
                break
            effects += self._look(partition, work, placement, now)
            looks += 1
        if looks:
            rest_ms = SOON_MS + work.keys // KEYS_PER_MS + work.entries // ENTRIES_PER_MS
            self._free_at_ms = max(self._free_at_ms, now_ms + rest_ms)
        return effects

    def waits(self, key: bytes, now: Now) -> str:
        """Return a human-readable reason why the dead record under `key` has not been reaped yet."""
        partition = partition_of_storage_key(key)
        if partition in self._passes:
            return "being proven"
        sweep = self._schedule.of(partition)
        if sweep is None:
            return "not looked at yet"
        seconds = max(0, max(sweep.due_ms, self._free_at_ms) - now.monotonic_ms + 999) // 1000
        return f"{sweep.reason}{'; ' if sweep.reason else ''}next pass in {seconds} s"

    def on_message(self, sender: NodeId, message: PassMessage, placement: Placement, now: Now) -> list[Effect]:
        """Handle another leader's request, or a response in a pass that this node leads."""
        effects = self._handlers[type(message)](sender, message, placement, now)
        self.plan()
        return effects

    def _asked(self, sender: NodeId, message: ReapAsk, placement: Placement, now: Now) -> list[Effect]:
        heard = self._heard_round(sender, message.partition, message.round, placement)
        answer = self._participant.asked(sender, message, placement, now)
        if answer and self._schedule.of(message.partition) is not None:
            sweep = self._schedule.put_off(message.partition, placement, now.monotonic_ms)
            sweep.reason = f"{placement.name_of(sender)} has asked the owners for proof"
        return heard + answer

    def _held(self, sender: NodeId, message: ReapHeld, placement: Placement, now: Now) -> list[Effect]:
        heard = self._heard_round(sender, message.partition, message.round, placement)
        led = self._answered("ask", sender, message, placement, now)
        if led is None:
            return heard
        led.waiting.remove(sender)
        led.rounds[sender] = message.round
        led.places |= {place for place in message.differs if 0 <= place < len(led.items)}
        return [] if led.waiting else self._all_told(led, placement, now)

    def _round_begun(self, sender: NodeId, message: RoundBegun, placement: Placement, now: Now) -> list[Effect]:
        led = self._answered("begin", sender, message, placement, now)
        if led is None:
            return []
        if message.round < led.begin:  # A duplicate response to the previous step.
            return []
        led.waiting.remove(sender)
        led.rounds[sender] = message.round
        return [] if led.waiting else self._next_round(led, placement, now)

    def _reaped(self, sender: NodeId, message: Reaped, placement: Placement, now: Now) -> list[Effect]:
        led = self._answered("reap", sender, message, placement, now)
        if led is None:
            return []
        led.waiting.remove(sender)
        led.places |= {place for place in message.kept if 0 <= place < len(led.items)}
        return [] if led.waiting else self._all_reaped(led, placement, now)

    @property
    def _full(self) -> bool:
        return len(self._passes) >= PASSES_MAX or self._keys_in_progress > KEYS_IN_PROGRESS_MAX - KEYS_MAX

    @property
    def _keys_in_progress(self) -> int:
        return sum(len(led.items) for led in self._passes.values())

    def _look(self, partition: int, work: Work, placement: Placement, now: Now) -> list[Effect]:
        """Start a pass over the partition's next dead records, unless there are none or reaping is blocked."""
        sweep = self._schedule.put_off(partition, placement, now.monotonic_ms)
        if partition in self._passes:
            return []
        obstacle = self._obstacle(partition, placement)
        if obstacle:
            sweep.reason = obstacle
            self._counters["reap.blocked"] += 1
            return []
        sweep.reason = ""
        items = dead_records(self._replica, partition, sweep, work, self._replica.safe_wall_ms)
        if not items:
            self._schedule.rest(partition, placement, now.monotonic_ms, self._replica.safe_wall_ms)
            return []
        self._number += 1
        owners, me = placement.writers[partition], placement.me
        others = tuple(node for node in placement.layout_members if node != me)
        led = Pass(
            number=self._number,
            partition=partition,
            owners=owners,
            items=items,
            rounds={me: self._partitions[partition].round},
            layout=placement.layout,
            began_ms=now.monotonic_ms,
            due_ms=now.monotonic_ms + ANSWER_MS,
            waiting=set(others),
        )
        self._passes[partition] = led
        self._counters["reap.passes"] += 1
        if not led.waiting:
            return self._all_told(led, placement, now)
        ask = ReapAsk(led.number, partition, placement.layout, led.rounds[me], items)
        return [Send(node, ask) for node in others]

    def _all_told(self, led: Pass, placement: Placement, now: Now) -> list[Effect]:
        """Complete phase 1: repair the unconfirmed records, and continue with the others."""
        sweep = self._schedule.of(led.partition)
        if sweep is not None:
            sweep.failed = False
        effects: list[Effect] = []
        for place in sorted(led.places):
            effects += self._heal(led.items[place][0], placement, now)
        differ = len(led.places)
        led.items = tuple(item for place, item in enumerate(led.items) if place not in led.places)
        led.places = set()
        low, high = min(led.rounds.values()), max(led.rounds.values())
        if not led.items:
            return effects + self._end(led, f"{differ} records are being brought to all owners", placement, now)
        if low + 1 < high:
            behind = sorted(node for node, round in led.rounds.items() if round + 1 < high)
            # The leader's own round may have been too low to show these nodes that they are stale.
            told = ReapAsk(led.number, led.partition, placement.layout, high, ())
            effects += [Send(node, told) for node in behind if node != placement.me]
            return effects + self._fail(led, f"{placement.names(behind)} is behind the others", placement, now)
        led.target = high + 2
        return effects + self._next_round(led, placement, now)

    def _next_round(self, led: Pass, placement: Placement, now: Now) -> list[Effect]:
        """Advance the participants in the lowest round by one. Start the removal once all have reached the target."""
        partition, me = self._partitions[led.partition], placement.me
        while not led.waiting:
            led.rounds[me] = partition.round
            low = min(led.rounds.values())
            if low >= led.target:
                return self._remove(led, placement, now)
            led.begin = low + 1
            partition.begin_round(led.begin)
            led.waiting = {owner for owner, round in led.rounds.items() if round < led.begin and owner != me}
        self._wait("begin", led, now)
        begin = BeginRound(led.number, led.partition, placement.layout, led.begin)
        return [Send(node, begin) for node in sorted(led.waiting)]

    def _remove(self, led: Pass, placement: Placement, now: Now) -> list[Effect]:
        led.waiting = {owner for owner in led.owners if owner != placement.me}
        if not led.waiting:
            return self._all_reaped(led, placement, now)
        self._wait("reap", led, now)
        reap = Reap(led.number, led.partition, placement.layout, led.target, led.items)
        return [Send(owner, reap) for owner in led.owners if owner in led.waiting]

    def _all_reaped(self, led: Pass, placement: Placement, now: Now) -> list[Effect]:
        """Complete phase 3: remove the leader's copy of each record that no other owner kept."""
        gone = tuple(item for place, item in enumerate(led.items) if place not in led.places)
        self._participant.remove(led.partition, gone)
        reason = f"{len(led.places)} records have changed meanwhile" if led.places else ""
        return self._end(led, reason, placement, now)

    def _wait(self, step: Step, led: Pass, now: Now) -> None:
        """Enter `step` and restart the timeout of the pass."""
        led.step, led.due_ms = step, now.monotonic_ms + ANSWER_MS
        self._passes[led.partition] = self._passes.pop(led.partition)

    def _answered(
        self, step: Step, sender: NodeId, message: ReapHeld | RoundBegun | Reaped, placement: Placement, now: Now
    ) -> Pass | None:
        """Return the pass that expects this response, or None. If the pass is blocked, fail it and return None."""
        led = self._passes.get(message.partition)
        if led is None or led.number != message.request or led.step != step or sender not in led.waiting:
            return None
        obstacle = self._obstacle(led.partition, placement)
        if obstacle or placement.layout != led.layout:
            self._fail(led, obstacle or "there is another layout", placement, now)
            return None
        if not isinstance(message, Reaped) and message.blocked:
            self._fail(led, f"{placement.name_of(sender)} {message.blocked}", placement, now)
            return None
        return led

    def _fail(self, led: Pass, reason: str, placement: Placement, now: Now) -> list[Effect]:
        self._counters["reap.blocked"] += 1
        sweep = self._schedule.of(led.partition)
        if sweep is not None:
            sweep.after, sweep.failed = b"", True
        return self._end(led, reason, placement, now)

    def _end(self, led: Pass, reason: str, placement: Placement, now: Now) -> list[Effect]:
        now_ms = now.monotonic_ms
        del self._passes[led.partition]
        self._free_at_ms = max(self._free_at_ms, now_ms + min(SLOW_MS, 2 * (now_ms - led.began_ms)))
        sweep = self._schedule.of(led.partition)
        if sweep is not None:
            sweep.reason = reason
            self._schedule.rest(led.partition, placement, now_ms, self._replica.safe_wall_ms)
        return []

    def _obstacle(self, partition: int, placement: Placement) -> str:
        """Return the reason why this node cannot lead a pass over the partition now, or an empty string."""
        owners = placement.writers[partition] if partition < len(placement.writers) else ()
        if placement.me not in owners:
            return "this node does not own it"
        if partition in placement.changing:
            return "the partition changes hands"
        if self._replica.keeps_all:
            return f"{placement.name_of(placement.me)} {BACKED_UP}"
        down = placement.names(node for node in placement.layout_members if placement.is_down(node))
        if down:
            return f"{down} is down" if "," not in down else f"{down} are down"
        return "" if self._partitions[partition].is_settled else f"{placement.name_of(placement.me)} {RECOVERING}"
