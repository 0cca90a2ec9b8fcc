"""Bringing what is held for a member to it when it is back (paper 4.6, hinted handoff).

A window of records is on its way to each target at a time, in the order of their storage keys. A hint ends when the
target has what is held here now, on its disk. The copy of a fallback goes with its last hint. What is held for who
does not own the key any more, or was removed, is held for all its owners instead.
"""

from collections.abc import Callable
from itertools import islice

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from zdynamo.core.coordinator.pending import Operation, Pending
from zdynamo.core.events import Effect, LogEvent, Now, Send
from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.throttle import RECORD_BYTES, Throttle
from zdynamo.core.timers import NEVER, Timer
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplayHint, ReplicaStored
from zdynamo.protocol.statistics import HintsHeld

WINDOW = 64  # records on their way to one target
WINDOW_BYTES = 2**20  # of those; the last may be larger
ANSWER_MS = 5_000  # that a target has for one
LOOKED_MAX = 400  # hints in a step for which there is nothing to send
LOOKED_REST_MS = 10  # after so many
AGAIN_MS = 1_000  # after a refusal, a silence, or a replay that left something


class Replay(Struct):
    """How far the hints for one target have been sent."""

    after: bytes = b""  # the storage key sent last; b"": it begins
    on_way: int = 0
    bytes_on_way: int = 0
    rest_until_ms: int = 0


class ReplayedHint(Operation):
    """A record on its way to its owner."""

    answer_type = ReplicaStored

    def __init__(self, target: NodeId, key: bytes, digest: int, size: int, due_ms: int, replay: Replay) -> None:
        super().__init__((target,))
        self.target = target
        self.key = key
        self.digest = digest  # of the record as it was sent
        self.size = size
        self.due_ms = due_ms
        self.replay = replay  # that it belongs to, which may not be the target's present one


class Handoff:
    """What this node hands over."""

    def __init__(
        self,
        replica: Replica,
        pending: Pending,
        throttle: Throttle,
        peer_timeouts: PeerTimeouts,
        counters: dict[str, int],
        timer: Timer,
        *,
        linked: Callable[[NodeId], bool],
    ) -> None:
        """`linked`: whether the present process of a peer has said Hello; before, it would not hear a record."""
        self._replica = replica
        self._hints = replica.hints
        self._pending = pending
        self._throttle = throttle
        self._peer_timeouts = peer_timeouts
        self._counters = counters
        self._timer = timer
        timer.callback = self.tick
        self._linked = linked
        self._replays: dict[NodeId, Replay] = {}
        self._held_since_ms: dict[NodeId, int] = {}  # without a break, as often as that is looked at
        self._layout = 0
        self._revised_to: tuple[NodeId, bytes] | None = None  # targets are looked at up to here; None: all are owners

    def view_changed(self, placement: Placement, now: Now) -> None:
        """Somebody may be back, or own what is held for it no more."""
        if placement.layout != self._layout:
            self._layout, self._revised_to = placement.layout, ("", b"")
        self._timer.set(now.monotonic_ms if self._hints.held else NEVER)

    def tick(self, placement: Placement, now: Now) -> list[Effect]:
        """Send what may be sent."""
        if not self._hints.held:
            return []
        self._look_for_how_long(now)
        pause_ms = self._throttle.pause_ms(now.monotonic_ms)
        self._timer.set(now.monotonic_ms + (pause_ms or AGAIN_MS))
        if pause_ms:
            return []
        effects: list[Effect] = []
        if self._revised_to is None and not self._hints.held.keys() <= placement.members.keys():
            self._revised_to = "", b""
        if self._revised_to is not None:
            self._revise(placement, now)
        for target in list(self._hints.held):
            if placement.is_down(target) or target in self._peer_timeouts.lost or not self._linked(target):
                continue
            replay = self._replays.setdefault(target, Replay())
            if now.monotonic_ms >= replay.rest_until_ms:
                effects += self._fill(target, replay, placement, now)
            else:
                self._timer.by(replay.rest_until_ms)
        return effects

    def on_response(
        self, replica: NodeId, message: ReplicaStored, operation: ReplayedHint, placement: Placement, now: Now
    ) -> list[Effect]:
        """The target has it on its disk."""
        if self._replica.keeps_all:
            return self.on_failure(replica, operation, placement, now)  # it will be sent once more
        if replica != operation.target:
            return []
        self._over(operation)
        key, target = operation.key, operation.target
        if xxh3_64_intdigest(self._replica.fetch(key)) == operation.digest:  # else it has been written over: once more
            self._counters["hints.replayed"] += self._hints.remove(target, key)
            partition = self._replica.partitions.of(key)
            if not (partition.owned or partition.left_over or self._hints.targets_of(key)):
                self._replica.drop(key)
        self._timer.by(now.monotonic_ms)
        if target in self._hints.held:
            return []
        self._replays.pop(target, None)
        return [LogEvent("hints.replayed", {"member": placement.name_of(target)})]

    def on_failure(
        self, replica: NodeId, operation: ReplayedHint, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """The target will not take it now."""
        if replica != operation.target:
            return []
        self._over(operation)
        operation.replay.rest_until_ms = now.monotonic_ms + AGAIN_MS
        return []

    def on_timeout(self, operation: ReplayedHint, placement: Placement, now: Now) -> list[Effect]:
        """The target is silent."""
        return self.on_failure(operation.target, operation, placement, now)

    def describe(self, now: Now) -> tuple[HintsHeld, ...]:
        """What is held, for people and scripts."""
        self._look_for_how_long(now)
        return tuple(
            HintsHeld(target, held.count, held.bytes, now.monotonic_ms - self._held_since_ms[target])
            for target, held in sorted(self._hints.held.items())
        )

    def _look_for_how_long(self, now: Now) -> None:
        since_ms = self._held_since_ms
        self._held_since_ms = {target: since_ms.get(target, now.monotonic_ms) for target in self._hints.held}

    def _revise(self, placement: Placement, now: Now) -> None:
        """Some of the hints, in order: those for who does not own the key any more."""
        assert self._revised_to is not None
        first, after = self._revised_to
        looked, waits = 0, False
        for target in sorted(target for target in self._hints.held if target >= first):
            for key in list(islice(self._hints.keys(target, after if target == first else b""), LOOKED_MAX)):
                self._revised_to = target, key
                owners = [owner for owner in placement.writers_of(key) if owner in placement.members]
                if target not in owners and not self._hold_for(owners, target, key, placement):
                    waits = True
                looked += 1
            if looked >= LOOKED_MAX:
                self._timer.by(now.monotonic_ms + LOOKED_REST_MS)
                return
        self._revised_to = ("", b"") if waits else None

    def _hold_for(self, owners: list[NodeId], before: NodeId, key: bytes, placement: Placement) -> bool:
        """Retarget a hint to the owners. Return False and keep the hint if there is no owner or no capacity."""
        others = [owner for owner in owners if owner != placement.me]
        if not owners or not all(self._hints.has_room(owner, key) for owner in others):
            return False
        size = len(self._replica.fetch(key))
        for owner in others:
            self._hints.add(owner, key, size)
        self._hints.remove(before, key)
        return True

    def _fill(self, target: NodeId, replay: Replay, placement: Placement, now: Now) -> list[Effect]:
        """As much as the window has room for; at the end of a replay that left something, a rest."""
        effects: list[Effect] = []
        for looked, key in enumerate(self._hints.keys(target, replay.after)):
            if replay.on_way >= WINDOW or replay.bytes_on_way >= WINDOW_BYTES:
                return effects
            if looked == LOOKED_MAX:
                self._timer.by(now.monotonic_ms + LOOKED_REST_MS)
                return effects
            replay.after = key
            if target not in placement.writers_of(key):
                self._revised_to = "", b""
                continue
            record = self._replica.fetch(key)
            if record:
                effects.append(self._send(target, key, record, replay, placement, now))
            elif self._replica.partitions.of(key).is_settled:  # else it may be in quarantine, and come back
                self._hints.remove(target, key)
        if not replay.on_way:
            replay.after = b""
            replay.rest_until_ms = now.monotonic_ms + AGAIN_MS
        return effects

    def _send(
        self, target: NodeId, key: bytes, record: bytes, replay: Replay, placement: Placement, now: Now
    ) -> Effect:
        due_ms = now.monotonic_ms + ANSWER_MS
        operation = ReplayedHint(target, key, xxh3_64_intdigest(record), len(record), due_ms, replay)
        self._pending.add(operation, self)
        self._pending.mark_answered(operation)  # no client waits for it
        self._throttle.spend(RECORD_BYTES + len(record))
        replay.on_way += 1
        replay.bytes_on_way += operation.size
        round = self._replica.partitions.of(key).round
        return Send(target, ReplayHint(operation.number, ANSWER_MS, round, key, record))

    def _over(self, operation: ReplayedHint) -> None:
        self._pending.drop(operation)
        operation.replay.on_way -= 1
        operation.replay.bytes_on_way -= operation.size
