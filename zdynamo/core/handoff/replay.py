"""Replays hints to their owner once it is reachable again (paper 4.6, hinted handoff).

Each target has a window of records in flight, sent in storage key order. A hint is removed when the target has durably
stored the current local record. A fallback drops its copy with the last hint. If a target no longer owns the key or was
removed, its hint is retargeted to the current owners.

Only a target that is seen alive is sent hints, and its replay starts again each time that it returns.
"""

from itertools import islice

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from zdynamo.core.background.throttle import RECORD_BYTES, Account
from zdynamo.core.background.timing import RETRY_MS, SCAN_PAUSE_MS, TIMEOUT_MS
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, LogEvent
from zdynamo.core.pending import Operation
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER, Timer
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplayHint, ReplicaStored
from zdynamo.protocol.statistics import HintsHeld

WINDOW = 64  # Records in flight per target. `RoundTrips.window` multiplies this for a distant target.
WINDOW_BYTES = 2**20  # Bytes in flight per target. The last record may exceed it.
SLOW_BYTES_PER_MS = 5  # The slowest link for which the timeout of a hint allows.
SCAN_MAX = 400  # Hints examined per step, including those with nothing to send.


class Replay(Struct):
    """The progress of replaying one target's hints."""

    after: bytes = b""  # The last storage key visited. Empty at the start of a replay.
    in_flight: int = 0
    bytes_in_flight: int = 0
    paused_until_ms: int = 0
    began_ms: int = 0  # When the current scan began.


class ReplayedHint(Operation):
    """A hinted record in flight to its owner."""

    answer_type = ReplicaStored

    def __init__(self, target: NodeId, key: bytes, digest: int, size: int, due_ms: int, replay: Replay) -> None:
        super().__init__((target,))
        self.target = target
        self.key = key
        self.digest = digest  # of the record as it was sent
        self.size = size
        self.due_ms = due_ms
        self.replay = replay  # May no longer be the target's current replay.


class Handoff(Service):
    """Delivers this node's hints to their targets."""

    def __init__(self, context: NodeContext, timer: Timer) -> None:
        super().__init__(context)
        self._account = Account(context.throttle)
        self._hints = context.replica.hints
        self._timer = timer
        timer.callback = self.on_timer
        self._replays: dict[NodeId, Replay] = {}
        self._pending_since_ms: dict[NodeId, int] = {}  # Since when each target has had hints at every check.
        self._retarget_cursor: tuple[NodeId, bytes] | None = None  # None if no scan is needed.
        self._needs_rescan = False  # The current scan has passed a hint that it could not retarget.

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        """Schedule a replay, since a target may be back. After a layout change, also recheck every hint's target."""
        if before is None or before.layout != placement.layout:
            self._retarget_cursor = "", b""
        self._replays = {target: replay for target, replay in self._replays.items() if self._is_alive(target)}
        self._update_ages()
        self._timer.set(self._step.now_ms if self._hints.backlogs else NEVER)

    def on_timer(self) -> list[Effect]:
        """Redirect hints whose target no longer owns the key, and send more hints to each reachable target."""
        self._update_ages()
        if not self._hints.backlogs:
            return []
        pause_ms = self._account.pause_ms(self._step.now_ms)
        self._timer.set(self._step.now_ms + (pause_ms or RETRY_MS))
        if pause_ms:
            return []
        effects: list[Effect] = []
        if self._retarget_cursor is None and not self._hints.backlogs.keys() <= self._placement.members.keys():
            self._retarget_cursor = "", b""
        if self._retarget_cursor is not None:
            self._retarget_batch()
        for target in list(self._hints.backlogs):
            if not self._is_alive(target) or target in self._peer_timeouts.lost or not self._has_handshake(target):
                continue
            replay = self._replays.setdefault(target, Replay())
            if self._step.now_ms >= replay.paused_until_ms:
                effects += self._fill_window(target, replay)
            else:
                self._timer.by(replay.paused_until_ms)
        return effects

    def on_response(self, replica: NodeId, message: ReplicaStored, operation: ReplayedHint) -> list[Effect]:
        """Remove a hint that its target has stored durably, unless the record changed or a backup needs it."""
        if self._replica.is_cleanup_paused:
            return self.on_failure(replica, operation)  # The hint is sent again later.
        if replica != operation.target:
            return []
        self._finish(operation)
        key, target = operation.key, operation.target
        if xxh3_64_intdigest(self._replica.fetch(key)) == operation.digest:  # Otherwise it changed and is resent.
            self._counters["hints.replayed"] += self._hints.remove(target, key)
            partition = self._partitions.of(key)
            if not (partition.owned or partition.left_over or self._hints.targets_of(key)):
                self._replica.drop(key)
        self._timer.by(self._step.now_ms)
        if target in self._hints.backlogs:
            return []
        self._replays.pop(target, None)
        self._update_ages()
        return [LogEvent("hints.replayed", {"member": self._placement.name_of(target)})]

    def on_failure(self, replica: NodeId, operation: ReplayedHint, *, unavailable: bool = False) -> list[Effect]:
        """Keep the hint, and pause the replay to its target."""
        if replica != operation.target:
            return []
        self._finish(operation)
        operation.replay.paused_until_ms = self._step.now_ms + RETRY_MS
        return []

    def on_timeout(self, operation: ReplayedHint) -> list[Effect]:
        """Keep the hint, and continue the replay. The timeout has already spaced the attempts."""
        self._finish(operation)
        self._timer.by(self._step.now_ms)
        return []

    def describe(self) -> tuple[HintsHeld, ...]:
        """Return the count, size and age of the hints for each target."""
        self._update_ages()
        return tuple(
            HintsHeld(target, hints.count, hints.bytes, self._step.now_ms - self._pending_since_ms[target])
            for target, hints in sorted(self._hints.backlogs.items())
        )

    def _is_alive(self, target: NodeId) -> bool:
        return not self._placement.is_down(target) and target not in self._placement.suspects

    def _update_ages(self) -> None:
        since_ms = self._pending_since_ms
        self._pending_since_ms = {target: since_ms.get(target, self._step.now_ms) for target in self._hints.backlogs}

    def _retarget_batch(self) -> None:
        """Scan the next batch of hints, and retarget those whose target no longer owns the key."""
        assert self._retarget_cursor is not None
        first, after = self._retarget_cursor
        scanned = 0
        for target in sorted(target for target in self._hints.backlogs if target >= first):
            for key in list(islice(self._hints.keys(target, after if target == first else b""), SCAN_MAX)):
                self._retarget_cursor = target, key
                owners = self._placement.without_removed(self._placement.writers_of(key))
                if target not in owners and not self._retarget(owners, target, key):
                    self._needs_rescan = True
                scanned += 1
            if scanned >= SCAN_MAX:
                self._timer.by(self._step.now_ms + SCAN_PAUSE_MS)
                return
        self._retarget_cursor = ("", b"") if self._needs_rescan else None
        self._needs_rescan = False

    def _retarget(self, owners: list[NodeId], before: NodeId, key: bytes) -> bool:
        """Retarget a hint to the owners. Return False and keep the hint if there is no owner.

        The limits do not apply, because the record is stored already, and full backlogs could wait for each other.
        """
        if not owners:
            return False
        size = len(self._replica.fetch(key))
        for owner in owners:
            if owner != self._placement.me:
                self._hints.add(owner, key, size)
            if before not in self._placement.members and self._hints.is_full(owner):
                self._hints.full_heirs.setdefault(before, set()).add(owner)
        self._hints.remove(before, key)
        return True

    def _fill_window(self, target: NodeId, replay: Replay) -> list[Effect]:
        """Send hints until the window is full. A complete scan restarts, at most once in `RETRY_MS`."""
        effects: list[Effect] = []
        if not replay.after:
            replay.began_ms = self._step.now_ms
        window = WINDOW * self._round_trips.window([target])
        for scanned, key in enumerate(self._hints.keys(target, replay.after)):
            if replay.in_flight >= window or replay.bytes_in_flight >= WINDOW_BYTES:
                return effects
            if scanned == SCAN_MAX:
                self._timer.by(self._step.now_ms + SCAN_PAUSE_MS)
                return effects
            replay.after = key
            if target not in self._placement.writers_of(key):
                self._retarget_cursor = self._retarget_cursor or ("", b"")  # A restarted scan might never end.
                continue
            record = self._replica.fetch(key)
            if record:
                effects += self._send(target, key, record, replay)
            elif self._partitions.of(key).is_settled:  # Otherwise the record may return from quarantine.
                self._hints.remove(target, key)
        if not replay.in_flight:
            replay.after = b""
            replay.paused_until_ms = replay.began_ms + RETRY_MS
            self._timer.by(max(replay.paused_until_ms, self._step.now_ms + SCAN_PAUSE_MS))
        return effects

    def _send(self, target: NodeId, key: bytes, record: bytes, replay: Replay) -> list[Effect]:
        """Send a hint. A few lost ones are soon sent again, but a backlog may need long to cross a slow link."""
        transfer_ms = min(TIMEOUT_MS, self._hints.backlogs[target].bytes // SLOW_BYTES_PER_MS)
        timeout_ms = self._response_times.timeout_ms([target], ReplicaStored, max(RETRY_MS, transfer_ms))
        due_ms = self._step.now_ms + timeout_ms
        operation = ReplayedHint(target, key, xxh3_64_intdigest(record), len(record), due_ms, replay)
        self._pending.add(operation, self)
        self._pending.mark_answered(operation)  # no client waits for it
        self._account.spend(RECORD_BYTES + len(record))
        replay.in_flight += 1
        replay.bytes_in_flight += operation.size
        request = ReplayHint(operation.number, timeout_ms, self._partitions.of(key).round, key, record)
        return self._response_times.send([target], request, ReplicaStored)

    def _finish(self, operation: ReplayedHint) -> None:
        self._pending.drop(operation)
        operation.replay.in_flight -= 1
        operation.replay.bytes_in_flight -= operation.size
