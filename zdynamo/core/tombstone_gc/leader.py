"""Purges dead (deleted or expired) records after proving that no version they supersede remains (paper 4.4).

An owner leads a *pass* over the dead records of one partition:

1. Every owner confirms that it stores exactly these records, and every other member of the layout confirms that it
   stores nothing under their keys. Each reports its *round*, a per-partition counter sent with every record.
2. All members advance to two rounds above the highest reported one. Every member persists each round before any member
   starts the next.
3. The owners remove the records that are unchanged. The leader removes its copies last.

A record that was read or created before a confirmation carries a round that is rejected after phase 2, so no superseded
version can be stored again. A record that is not confirmed is repaired on all owners and left to a later pass.
A pass also seals the buckets that are being dropped (`purge.py`).

A node leads passes over several partitions concurrently. Passes that start together advance together, so their messages
share frames and their rounds share an fsync.
"""

from collections.abc import Callable, Iterable
from typing import Literal

from msgspec import Struct

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Randomness, Send
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER, Timer
from zdynamo.core.tombstone_gc.pace import Pace, Work
from zdynamo.core.tombstone_gc.participant import BACKED_UP, RECOVERING, Item, Participant
from zdynamo.core.tombstone_gc.purge import Purge
from zdynamo.core.tombstone_gc.schedule import STEP_INTERVAL_MS, TombstoneSchedule, dead_records
from zdynamo.core.tombstone_gc.stripping import Stripper
from zdynamo.keyspace import is_bucket_prefix, partition_of_storage_key
from zdynamo.protocol.background import BeginRound, PassMessage, Reap, ReapAsk, Reaped, ReapHeld, RoundBegun
from zdynamo.protocol.cluster import NodeId

Heal = Callable[[bytes, int, Placement, Now], list[Effect]]  # Synchronizes all owners of a key, within a timeout.
Step = Literal["ask", "begin", "reap"]

PASSES_MAX = 32  # Maximum number of concurrent passes.
SCANS_MAX = 32  # Partitions scanned per step.
KEYS_PER_MS = 10  # Paces the scans, because each dead key creates work for all owners.
ENTRIES_PER_MS = 50
PAUSE_MS_MAX = 1_000  # Caps the pause after a pass, which is twice its duration and so adapts to slow disks.
ROUND_TRIPS = 4  # Per pass. Their time on distant links is no load, and does not count towards that duration.
TIMEOUT_MS = 5_000  # Minimum timeout of each step of a pass.
RESPONSES: dict[Step, type] = {"ask": ReapHeld, "begin": RoundBegun, "reap": Reaped}


class Pass(Struct, kw_only=True):
    """One attempt, led by this node, to purge a batch of a partition's deleted or expired records."""

    number: int
    partition: int
    owners: tuple[NodeId, ...]
    layout: int  # The pass fails if the layout number changes.
    items: tuple[Item, ...]
    rounds: dict[NodeId, int]  # The last round that each participant reported.
    began_ms: int
    waiting: set[NodeId]  # Participants that have not responded in this step.
    due_ms: int = NEVER
    step: Step = "ask"
    excluded: set[int] = set()  # Indexes in `items` of the records that a participant did not confirm or remove.
    target: int = 0  # The round in which the records are removed.
    begin: int = 0  # The round that the participants are advancing to.


class Reaper(Service):
    """Runs tombstone GC: leads at most one pass per partition, and participates in the passes of other nodes."""

    def __init__(
        self, context: NodeContext, timer: Timer, heal: Heal, on_peer_round: OnPeerRound, random: Randomness
    ) -> None:
        super().__init__(context)
        self._timer = timer
        timer.callback = self.on_timer
        self._heal = heal
        self._on_peer_round = on_peer_round
        fresh = self._replica.tombstones.dirty
        self._schedule = TombstoneSchedule(fresh, random, interval_ms=self._limits.reap_interval_ms)
        self._passes: dict[int, Pass] = {}  # By partition.
        self._number = random.getrandbits(48)
        self._scan_at_ms = 0  # The earliest time of the next scan.
        self.purge = Purge(context, self._sweep_now)
        self._participant = Participant(context, self.purge)
        self._stripper = Stripper(context)
        self._pace = Pace(context)
        self._handlers: Handlers = {
            ReapAsk: self._on_ask,
            ReapHeld: self._on_held,
            BeginRound: self._participant.begin_round,
            RoundBegun: self._on_round_begun,
            Reap: self._on_reap,
            Reaped: self._on_reaped,
        }

    def handlers(self) -> Handlers:
        return dict.fromkeys(self._handlers, self.on_message)

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        self._stripper.on_view_changed(placement)
        self._set_timer()

    def _sweep_now(self, partitions: Iterable[int], now: Now) -> None:
        for partition in partitions:
            sweep = self._schedule.of(partition)
            self._schedule.set(partition, min(now.monotonic_ms, sweep.due_ms if sweep else NEVER))
        self._set_timer()

    def _set_timer(self) -> None:
        """Set the timer to the earliest pending work."""
        due_ms = NEVER if self._is_full else max(self._schedule.next_due_ms, self._scan_at_ms)
        if self._passes:
            due_ms = min(due_ms, *(current.due_ms for current in self._passes.values()))
        self._timer.set(min(due_ms, self._schedule.fresh_due_ms, self._stripper.due_ms))

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        index = self._replica.tombstones
        return {"tombstones.waiting": index.queued if index.is_by_time else self._schedule.waiting}

    def in_progress(self) -> dict[str, int]:
        return {"passes": len(self._passes)}

    def on_timer(self, placement: Placement, now: Now) -> list[Effect]:
        if now.monotonic_ms >= self._stripper.due_ms:
            self._stripper.step(placement, now.monotonic_ms)
        effects = self._begin_passes(placement, now)
        self._set_timer()
        return effects

    def _begin_passes(self, placement: Placement, now: Now) -> list[Effect]:
        now_ms = now.monotonic_ms
        if now_ms >= self._schedule.fresh_due_ms:
            self._schedule.schedule_fresh(placement, now_ms)
        for late in [current for current in self._passes.values() if now_ms >= current.due_ms]:
            self._fail(late, f"{placement.names(sorted(late.waiting))} did not respond", placement, now)
        if now_ms < self._scan_at_ms:
            return []
        if delay_ms := self._pace.delay_ms(now_ms):
            self._scan_at_ms = now_ms + delay_ms
            return []
        effects: list[Effect] = []
        work, scans = Work(), 0
        while scans < SCANS_MAX and not work.is_at_limit and not self._is_full:
            partition = self._schedule.due(now_ms)
            if partition is None:
                break
            effects += self._begin_pass(partition, work, placement, now)
            scans += 1
        if scans:
            self._pace.charge(work, copies=placement.view.constants.n)
            pause_ms = STEP_INTERVAL_MS + work.keys // KEYS_PER_MS + work.entries // ENTRIES_PER_MS
            self._scan_at_ms = max(self._scan_at_ms, now_ms + pause_ms)
        return effects

    def pending_reason(self, key: bytes, now: Now) -> str:
        """Return a human-readable reason why the deleted or expired record under `key` has not been purged yet."""
        partition = partition_of_storage_key(key)
        if partition in self._passes:
            return "a reaping pass is in progress"
        sweep = self._schedule.of(partition)
        if sweep is None:
            return "not scanned yet"
        seconds = max(0, max(sweep.due_ms, self._scan_at_ms) - now.monotonic_ms + 999) // 1000
        return f"{sweep.reason}{'; ' if sweep.reason else ''}next pass in {seconds} s"

    def on_message(self, sender: NodeId, message: PassMessage, placement: Placement, now: Now) -> list[Effect]:
        """Handle a tombstone GC message: another node's request, or a response to this node's."""
        effects = self._handlers[type(message)](sender, message, placement, now)
        self._set_timer()
        return effects

    def _on_ask(self, sender: NodeId, message: ReapAsk, placement: Placement, now: Now) -> list[Effect]:
        events = self._on_peer_round(sender, message.partition, message.round, placement)
        response = self._participant.confirm(sender, message, placement, now)
        if response and self._schedule.of(message.partition) is not None:
            sweep = self._schedule.postpone(message.partition, placement, now.monotonic_ms)
            sweep.reason = f"{placement.name_of(sender)} is leading a reaping pass"
        return events + response

    def _on_held(self, sender: NodeId, message: ReapHeld, placement: Placement, now: Now) -> list[Effect]:
        events = self._on_peer_round(sender, message.partition, message.round, placement)
        current = self._expecting("ask", sender, message, placement, now)
        if current is None:
            return events
        current.waiting.remove(sender)
        current.rounds[sender] = message.round
        current.excluded |= {index for index in message.differs if 0 <= index < len(current.items)}
        return [] if current.waiting else self._finish_confirmation(current, placement, now)

    def _on_round_begun(self, sender: NodeId, message: RoundBegun, placement: Placement, now: Now) -> list[Effect]:
        current = self._expecting("begin", sender, message, placement, now)
        if current is None:
            return []
        if message.round < current.begin:  # A duplicate response to the previous step.
            return []
        current.waiting.remove(sender)
        current.rounds[sender] = message.round
        return [] if current.waiting else self._next_round(current, placement, now)

    def _on_reap(self, sender: NodeId, message: Reap, placement: Placement, now: Now) -> list[Effect]:
        self._stripper.on_reaped(now.monotonic_ms)
        return self._participant.reap(sender, message, placement, now)

    def _on_reaped(self, sender: NodeId, message: Reaped, placement: Placement, now: Now) -> list[Effect]:
        current = self._expecting("reap", sender, message, placement, now)
        if current is None:
            return []
        current.waiting.remove(sender)
        current.excluded |= {index for index in message.kept if 0 <= index < len(current.items)}
        return [] if current.waiting else self._finish_removal(current, placement, now)

    @property
    def _is_full(self) -> bool:
        return len(self._passes) >= PASSES_MAX

    def _begin_pass(self, partition: int, work: Work, placement: Placement, now: Now) -> list[Effect]:
        """Start purging the partition's next deleted or expired records, unless there are none or GC is blocked."""
        sweep = self._schedule.postpone(partition, placement, now.monotonic_ms)
        if partition in self._passes:
            return []
        obstacle = self._obstacle(partition, placement)
        if obstacle:
            sweep.reason = obstacle
            self._counters["reap.blocked"] += 1
            return []
        sweep.reason = ""
        items = dead_records(self._replica, partition, sweep, work, self._limits.receipt_ms)
        items += tuple((prefix, 0) for prefix in self.purge.prefixes_to_seal(partition, placement))
        if not items:
            self._schedule.reschedule(partition, placement, now.monotonic_ms, self._replica.safe_wall_ms)
            return []
        self._number += 1
        owners, me = placement.writers[partition], placement.me
        others = tuple(node for node in placement.layout_members if node != me)
        current = Pass(
            number=self._number,
            partition=partition,
            owners=owners,
            items=items,
            rounds={me: self._partitions[partition].round},
            layout=placement.layout,
            began_ms=now.monotonic_ms,
            waiting=set(others),
            excluded=self._participant.uncommitted(partition, items, placement),
        )
        self._passes[partition] = current
        self._counters["reap.passes"] += 1
        if not current.waiting:
            return self._finish_confirmation(current, placement, now)
        self._wait("ask", current, now)
        ask = ReapAsk(current.number, partition, placement.layout, current.rounds[me], items)
        return [Send(node, ask) for node in others]

    def _finish_confirmation(self, current: Pass, placement: Placement, now: Now) -> list[Effect]:
        """Repair the tombstones that some member did not confirm, and continue to purge the others."""
        sweep = self._schedule.of(current.partition)
        if sweep is not None:
            sweep.failed = False
        effects: list[Effect] = []
        timeout_ms = max(self._response_times.timeout_ms(current.owners, each, 0) for each in RESPONSES.values())
        for key, _ in (current.items[index] for index in sorted(current.excluded)):
            effects += [] if is_bucket_prefix(key) else self._heal(key, timeout_ms, placement, now)
        unconfirmed = len(current.excluded)
        current.items = tuple(item for index, item in enumerate(current.items) if index not in current.excluded)
        current.excluded = set()
        low, high = min(current.rounds.values()), max(current.rounds.values())
        if not current.items:
            return effects + self._end(current, f"{unconfirmed} records are being repaired", placement, now)
        if low + 1 < high:
            behind = sorted(node for node, round in current.rounds.items() if round + 1 < high)
            # The leader's own round may have been too low to show these nodes that they are stale.
            probe = ReapAsk(current.number, current.partition, placement.layout, high, ())
            effects += [Send(node, probe) for node in behind if node != placement.me]
            return effects + self._fail(current, f"{placement.names(behind)} is behind the others", placement, now)
        current.target = high + 2
        return effects + self._next_round(current, placement, now)

    def _next_round(self, current: Pass, placement: Placement, now: Now) -> list[Effect]:
        """Advance the members in the lowest GC round by one. Purge the records once all have reached the target."""
        partition, me = self._partitions[current.partition], placement.me
        while not current.waiting:
            current.rounds[me] = partition.round
            low = min(current.rounds.values())
            if low >= current.target:
                return self._remove(current, placement, now)
            current.begin = low + 1
            partition.begin_round(current.begin)
            current.waiting = {node for node, round in current.rounds.items() if round < current.begin and node != me}
        self._wait("begin", current, now)
        begin = BeginRound(current.number, current.partition, placement.layout, current.begin)
        return [Send(node, begin) for node in sorted(current.waiting)]

    def _remove(self, current: Pass, placement: Placement, now: Now) -> list[Effect]:
        for prefix in (key for key, _ in current.items if is_bucket_prefix(key)):
            self.purge.on_sealed(prefix)
        current.items = tuple(item for item in current.items if not is_bucket_prefix(item[0]))
        if not current.items:
            return self._end(current, "", placement, now)
        current.waiting = {owner for owner in current.owners if owner != placement.me}
        if not current.waiting:
            return self._finish_removal(current, placement, now)
        self._wait("reap", current, now)
        reap = Reap(current.number, current.partition, placement.layout, current.target, current.items)
        return [Send(owner, reap) for owner in current.owners if owner in current.waiting]

    def _finish_removal(self, current: Pass, placement: Placement, now: Now) -> list[Effect]:
        """End a tombstone GC pass by removing the local copy of each record that no other owner kept."""
        removed = tuple(item for index, item in enumerate(current.items) if index not in current.excluded)
        self._participant.remove(current.partition, removed)
        self._stripper.on_reaped(now.monotonic_ms)
        reason = f"{len(current.excluded)} records changed during the pass" if current.excluded else ""
        return self._end(current, reason, placement, now)

    def _wait(self, step: Step, current: Pass, now: Now) -> None:
        """Enter `step` and restart the timeout of the tombstone GC pass."""
        peers, response = sorted(current.waiting), RESPONSES[step]
        self._response_times.on_request(peers, response, current.number, now.monotonic_ms)
        current.step = step
        current.due_ms = now.monotonic_ms + self._response_times.timeout_ms(peers, response, TIMEOUT_MS)

    def _expecting(
        self, step: Step, sender: NodeId, message: ReapHeld | RoundBegun | Reaped, placement: Placement, now: Now
    ) -> Pass | None:
        """Return the tombstone GC pass that expects this response, or None. A blocked pass fails and yields None."""
        current = self._passes.get(message.partition)
        if not current or (current.number, current.step) != (message.request, step) or sender not in current.waiting:
            return None
        obstacle = self._obstacle(current.partition, placement)
        if obstacle or placement.layout != current.layout:
            self._fail(current, obstacle or "the layout changed", placement, now)
            return None
        if not isinstance(message, Reaped) and message.blocked:
            self._fail(current, f"{placement.name_of(sender)} {message.blocked}", placement, now)
            return None
        return current

    def _fail(self, current: Pass, reason: str, placement: Placement, now: Now) -> list[Effect]:
        self._counters["reap.blocked"] += 1
        sweep = self._schedule.of(current.partition)
        if sweep is not None:
            sweep.after, sweep.failed = b"", True
        return self._end(current, reason, placement, now)

    def _end(self, current: Pass, reason: str, placement: Placement, now: Now) -> list[Effect]:
        now_ms = now.monotonic_ms
        del self._passes[current.partition]
        busy_ms = now_ms - current.began_ms - ROUND_TRIPS * self._round_trips.distance_ms(placement.layout_members)
        self._scan_at_ms = max(self._scan_at_ms, now_ms + min(PAUSE_MS_MAX, 2 * busy_ms))
        sweep = self._schedule.of(current.partition)
        if sweep is not None:
            sweep.reason = reason
            self._schedule.reschedule(current.partition, placement, now_ms, self._replica.safe_wall_ms)
        return []

    def _obstacle(self, partition: int, placement: Placement) -> str:
        """Return the reason why this node cannot run tombstone GC on the partition now, or an empty string."""
        owners = placement.writers[partition] if partition < len(placement.writers) else ()
        if placement.me not in owners:
            return "this node does not own the partition"
        if partition in placement.changing:
            return "the partition is being rebalanced"
        if self._replica.is_cleanup_paused:
            return f"{placement.name_of(placement.me)} {BACKED_UP}"
        down = placement.names(node for node in placement.layout_members if placement.is_down(node))
        if down:
            return f"{down} is down" if "," not in down else f"{down} are down"
        return "" if self._partitions[partition].is_settled else f"{placement.name_of(placement.me)} {RECOVERING}"
