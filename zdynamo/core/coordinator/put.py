"""Quorum writes: generate a dot, store the record locally, replicate it, and respond at W copies (paper 4.5, 4.6).

A put without a context overwrites the versions that its coordinator has. Replicas report any other versions. If the
first W report some, the coordinator writes again to supersede them before it responds. `retries` limits the versions
that a retried put may overwrite.

An owner that is down or exceeds its replica timeout is replaced by a fallback, which stores the record with a hint. If
an owner fails after the client's response, the coordinator stores the hint itself.
"""

from zdynamo.core.coordinator.admission import RETRY_AFTER_MS
from zdynamo.core.coordinator.pending import Pending, answer, turned_down
from zdynamo.core.coordinator.preference_list import PreferenceList
from zdynamo.core.coordinator.put_state import Write, context_after, large
from zdynamo.core.coordinator.retries import is_superseded, predecessors
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.peers.timeouts import PeerTimeouts, timed_out
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.dots import Dots
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.record import (
    NOTHING_SEEN,
    Clock,
    Record,
    Sibling,
    covers,
    is_later,
    join,
    merge,
    with_dots,
    write,
    written_by,
)
from zdynamo.core.replica.replica import Replica, StoredRecord
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import Done, OutcomeUnknown, Overloaded, QuorumNotMet, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import DataAnswer, ReplicaStored, StoreHint, StoreReplica

OPERATION_BYTES = 512  # Approximate memory use of an operation, excluding its record.
FULL = "the disk is full: ask again, or another node"
MAY_NOT_HOLD = (
    "this node has lost what it knew of the key's partition, and has not heard from an owner since: ask another"
)


class Writes:
    """The writes that this node coordinates."""

    def __init__(
        self,
        replica: Replica,
        pending: Pending,
        preference_list: PreferenceList,
        *,
        dots: Dots,
        clock: HybridClock,
        limits: NodeLimits,
        peer_timeouts: PeerTimeouts,
        counters: dict[str, int],
    ) -> None:
        self._replica = replica
        self._pending = pending
        self._preference_list = preference_list
        self._dots = dots
        self._clock = clock
        self._limits = limits
        self._peer_timeouts = peer_timeouts
        self._counters = counters

    def begin(
        self, operation: Write, sibling: Sibling, seen: Clock | None, placement: Placement, now: Now
    ) -> list[Effect]:
        """Write a sibling over the versions that `seen` covers, or over all local versions if `seen` is None."""
        refusal: DataAnswer | None = self._choose(operation, placement)
        if refusal is not None:
            return turned_down(operation, refusal)
        copy = self._replica.load(operation.key)
        held = written_by(copy.record, operation.request) if copy.encoded else None
        operation.sibling = sibling
        operation.blind = operation.started_at_ms != 0 or (seen is None and held is None)
        if held is not None:
            operation.unsure = True
            operation.context = context_after(copy.record, held, seen or NOTHING_SEEN, operation.request)
            operation.clock = copy.record.clock
            if operation.blind:
                operation.plan_overwrite(copy.record.siblings, copy.record.clock)
            return self.send(operation, copy.encoded, placement, now)
        if operation.started_at_ms:
            earlier = predecessors(copy.record.siblings, operation.request, operation.started_at_ms)
            seen = with_dots(NOTHING_SEEN, (version.dot for version in earlier))
        if seen is None:
            seen = copy.record.clock
        elif operation.lww:
            self._note_conflict(operation, copy.record, seen)
            if not operation.again:
                seen = join(seen, copy.record.clock)
        limits = self._limits
        if len(copy.record.siblings) >= limits.siblings_max or len(copy.encoded) > limits.record_bytes_max:
            refusal = self._too_much(operation, copy, seen)
            if refusal is not None:
                return turned_down(operation, refusal)
        effects = self.send(operation, self._mint(operation, copy, seen), placement, now)
        if operation.siblings >= limits.siblings_warn or len(sibling.value) >= limits.value_warn_bytes:
            effects.append(large(operation, sibling))
        return effects

    def settle(self, operation: Write, record: Record, round: int, placement: Placement, now: Now) -> list[Effect]:
        """Replicate a record that was read in reaping round `round` to W replicas, without creating a version."""
        refusal = self._choose(operation, placement)
        if refusal is not None:
            return turned_down(operation, refusal)
        copy = self._replica.load(operation.key)
        settled = merge(copy.record, record)
        encoded = self._replica.stage(operation.key, copy.birth, settled, copy)
        operation.clock = settled.clock
        return self.send(operation, encoded, placement, now, round)

    def on_response(
        self, replica: NodeId, message: ReplicaStored, operation: Write, placement: Placement, now: Now
    ) -> list[Effect]:
        """Count an acknowledgement, and respond to the client once the quorum is reached."""
        if not self._pending.counted(operation, replica):
            return []
        took_ms = now.monotonic_ms - operation.began_ms
        if took_ms > self._peer_timeouts.quick_ms and replica not in operation.hints:
            self._peer_timeouts.answered(replica, took_ms)
        if operation.answered:
            self._pending.forget_if_over(operation)
            return []
        operation.count(replica)
        # In an lww bucket, a sibling with a future timestamp would hide the new sibling unless it is overwritten.
        is_hidden = message.has_future and operation.lww and operation.siblings > 0
        if message.beyond and (operation.blind or is_hidden):
            operation.plan_overwrite(message.siblings, Clock(message.beyond), is_hidden=is_hidden)
        elif message.beyond and operation.prolongs:
            operation.changed = False
        elif message.beyond and operation.lww:
            self._count_conflict(operation)
        return self._conclude(operation, placement, now)

    def on_failure(
        self, replica: NodeId, operation: Write, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """Stop waiting for a replica. If `gone` is set, use a fallback or store a hint locally."""
        if replica not in operation.waiting or (replica in operation.owing and not operation.answered):
            return []
        self._pending.gave_up(operation, replica)
        effects: list[Effect] = []
        for owner in operation.hints.get(replica, (replica,)) if gone else ():
            instead = [] if operation.answered else self._replace(owner, operation, placement, now)
            effects += instead
            if not instead:
                self._keep_hint(owner, operation, placement)
        if not operation.answered and operation.lost:
            return effects + self._give_up(operation)
        self._pending.forget_if_over(operation)
        return effects

    def ended(self, replica: NodeId) -> None:
        """Discard a replica's acknowledgements of unanswered writes, because it may have stopped and lost its disk."""
        for operation in self._pending.of_kind(Write):
            if not operation.answered and replica in operation.acknowledged:
                operation.take_back(replica)
                self._pending.asked(operation, replica)

    def ask_again(self, replica: NodeId, placement: Placement, now: Now) -> list[Effect]:
        """Resend the unanswered writes that are waiting for a replica, which may have restarted."""
        effects: list[Effect] = []
        for operation in self._pending.of_kind(Write):
            if replica in operation.waiting and not operation.answered:
                effects += self._ask_again(replica, operation, placement, now)
        return effects

    def outdated(self, replica: NodeId, operation: Write, placement: Placement, now: Now) -> list[Effect]:
        """Resend the current local copy, once, to a replica that refused the write for a stale reaping round.

        If this node was more than one round behind, its stale copy is now quarantined, so only its own writes are sent.
        """
        if replica not in operation.waiting or replica in operation.resent:
            return self.on_failure(replica, operation, placement, now)
        operation.resent += (replica,)
        return self._ask_again(replica, operation, placement, now)

    def begin_again(self, operation: Write, placement: Placement, now: Now) -> list[Effect]:
        """Restart a write under a new layout, because earlier acknowledgements do not count for the new owners."""
        self._pending.drop(operation)
        operation.answered, operation.unsure = False, True
        operation.forget_answers()
        operation.want(operation.quorum)
        held = self._replica.load(operation.key)
        refusal = self._choose(operation, placement)
        if refusal is not None or not operation.is_in(held.record):
            return [answer(operation.origin, OutcomeUnknown(operation.request, operation.needed, 0))]
        if len(operation.own_hints) == len(placement.writers_of(operation.key)):  # Not an owner; all owners are up.
            operation.got, operation.own_hints = 0, ()
        return self.send(operation, held.encoded, placement, now)

    def on_timeout(self, operation: Write, placement: Placement, now: Now) -> list[Effect]:
        """Replace unresponsive owners with fallbacks, or abandon the write at its deadline."""
        silent = [owner for owner in operation.owners if owner in operation.waiting]
        effects: list[Effect] = []
        if now.monotonic_ms >= operation.deadline_at_ms:
            for owner in silent:
                if owner in placement.suspects or owner in self._peer_timeouts.lost:
                    self._keep_hint(owner, operation, placement)
            effects = [] if operation.answered else self._give_up(operation)
            self._pending.drop(operation)
            return effects
        patient_ms = operation.began_ms + self._peer_timeouts.timeout_ms(silent, operation.size)
        if self._pending.waits(operation, patient_ms, operation.deadline_at_ms):
            return []
        effects = timed_out(silent, operation.began_ms, self._peer_timeouts, placement, now)
        for owner in silent if not operation.answered else ():
            if self._peer_timeouts.may_replace(suspect=owner in placement.suspects):
                effects += self._replace(owner, operation, placement, now)
        return effects

    def mint(self, copy: StoredRecord, seen: Clock, draft: Sibling) -> tuple[Record, Sibling]:
        """Give a draft its dot and time. Return the record after it supersedes `seen`, and the new sibling."""
        dot = self._dots.mint(copy.birth)
        if seen is not copy.record.clock and covers(seen, dot):
            dot = self._dots.mint(0)  # Only a forged context covers a new dot. It must not supersede this write.
        above = 0
        for held in copy.record.siblings:
            if held.time > above:
                above = held.time
        time = self._clock.next(above)
        if time <= above:  # A sibling with a future timestamp that survives this write must not outrank it.
            time = max([time, *(held.time + 1 for held in copy.record.siblings if not covers(seen, held.dot))])
        sibling = Sibling(
            dot, time, draft.expires_ms, draft.tombstone, draft.content_type, draft.value, draft.request, draft.gone
        )
        return write(copy.record, seen, sibling), sibling

    def _choose(self, operation: Write, placement: Placement) -> DataAnswer | None:
        """Select the write's replicas. Return an error response if the write cannot proceed, or else None."""
        if self._replica.store.room == "none":  # The disk may have filled up since the request arrived.
            return Refused(operation.request, FULL, retry=True)
        number = operation.key[0] << 8 | operation.key[1]
        owners, peers = placement.writers[number], placement.peers[number]
        if operation.needed > len(owners):
            operation.needed = len(owners)
        if number in placement.changing:
            return self._choose_both(operation, number, placement)
        bytes_to, most = self._pending.bytes_to, self._limits.peer_bytes_max
        if not peers or self._peer_timeouts.lost or any(bytes_to[peer] >= most for peer in peers):
            return self._choose_among(operation, owners, placement)
        operation.choose_all(placement.writers_up[number])
        return None

    def _choose_both(self, operation: Write, partition: int, placement: Placement) -> DataAnswer | None:
        """Select replicas from both the old and the new owners of a moving partition, with fallbacks as needed."""
        operation.coordinator = placement.me
        operation.sets = placement.readers[partition], placement.changing[partition]
        refusal = self._choose_among(operation, placement.writers[partition], placement)
        if refusal is None and operation.lost:
            down = placement.names_of_down(placement.writers[partition])
            got = 1 + len(operation.waiting)
            return QuorumNotMet(operation.request, operation.needed, min(got, operation.needed - 1), f"down: {down}")
        return refusal

    def _choose_among(self, operation: Write, owners: tuple[NodeId, ...], placement: Placement) -> DataAnswer | None:
        """Select the available owners and fallbacks for the rest. Return an error if they cannot form a quorum."""
        chosen = self._preference_list.write_targets(operation.key, placement)
        needed, primary, owning = operation.needed, min(operation.primary, len(owners)), placement.me in owners
        against = "" if owning else self._against_holding(operation.key, chosen.own_hints, placement)
        if against:
            return Refused(operation.request, against, retry=True)
        reached, by_owners = 1 + len(chosen.owners) + len(chosen.hints), owning + len(chosen.owners)
        if reached < needed or by_owners < primary:
            if chosen.behind:
                return Overloaded(operation.request, RETRY_AFTER_MS)
            needed, got = (needed, reached) if reached < needed else (primary, by_owners)
            return QuorumNotMet(operation.request, needed, got, f"down: {placement.names_of_down(owners)}")
        operation.owners, operation.hints, operation.own_hints = chosen.owners, chosen.hints, chosen.own_hints
        operation.primary, operation.by_owners = primary, int(owning)
        operation.waiting, operation.got = {*chosen.owners, *chosen.hints}, 1  # The local copy counts.
        return None

    def _against_holding(self, key: bytes, targets: tuple[NodeId, ...], placement: Placement) -> str:
        """Return the reason why this non-owner cannot store a hint for any of `targets`, or "" if it can."""
        if not any(self._replica.hints.has_room(target, key) for target in targets):
            return f"this node holds as much as it may for {placement.names(targets)}"
        return "" if self._replica.partitions.may_hold_hints(partition_of_storage_key(key)) else MAY_NOT_HOLD

    def _too_much(self, operation: Write, copy: StoredRecord, seen: Clock) -> Refused | None:
        """Return a refusal if the siblings that survive the write exceed a limit. A write that resolves them passes."""
        left = [sibling for sibling in copy.record.siblings if not covers(seen, sibling.dot)]
        size = sum(len(sibling.value) for sibling in left)
        if len(left) < self._limits.siblings_max and size <= self._limits.record_bytes_max:
            return None
        reason = f"the key has {len(left)} siblings of {size} bytes: read it and write one value with its context"
        return Refused(operation.request, reason)

    def _note_conflict(self, operation: Write, held: Record, seen: Clock) -> None:
        """Count a last-write-wins conflict if the local record has a concurrent version unseen by the writer."""
        if any(
            old.request != operation.request and not covers(seen, old.dot) and not is_later(old, operation.sibling)
            for old in held.siblings
        ):
            self._count_conflict(operation)

    def _count_conflict(self, operation: Write) -> None:
        if not operation.conflicted:
            operation.conflicted = True
            self._counters["lww.conflicts"] += 1

    def _mint(self, operation: Write, copy: StoredRecord, seen: Clock) -> bytes:
        """Stage the sibling under a new dot, and return the encoded record."""
        record, sibling = self.mint(copy, seen, operation.sibling)
        operation.clock = record.clock
        operation.siblings = len(record.siblings)
        operation.context = context_after(record, sibling, seen, operation.request)
        return self._replica.stage(operation.key, sibling.dot[1], record, copy)

    def send(
        self, operation: Write, encoded: bytes, placement: Placement, now: Now, round: int | None = None
    ) -> list[Effect]:
        """Send a record to the selected replicas. `round` is the round it was read in, by default the local one."""
        operation.size = len(encoded) + OPERATION_BYTES
        due_ms = now.monotonic_ms + self._limits.replica_timeout_ms
        if due_ms < operation.deadline_at_ms:
            operation.due_ms = due_ms
        self._pending.add(operation, self)
        if round is None:
            round = self._replica.partitions.of(operation.key).round
        left_ms = operation.deadline_at_ms - now.monotonic_ms
        message = StoreReplica(operation.number, left_ms, placement.layout, round, operation.key, encoded)
        effects: list[Effect] = [Send(owner, message) for owner in operation.owners]
        if operation.hints:
            self._counters["writes.sloppy"] += 1
            effects += [Send(node, _hint(message, targets)) for node, targets in operation.hints.items()]
        for target in operation.own_hints:
            self._keep_hint(target, operation, placement)
        return effects if operation.got < operation.needed else effects + self._conclude(operation, placement, now)

    def _replace(self, owner: NodeId, operation: Write, placement: Placement, now: Now) -> list[Effect]:
        """Send the write to a fallback for `owner`. Return [] if there is none or the local copy lost the write."""
        node = self._preference_list.next_fallback(operation.key, placement, operation.hints)
        if node is None or not operation.is_in(self._replica.load(operation.key).record):
            return []
        operation.hints = {**operation.hints, node: (owner,)}
        self._pending.asked(operation, node)
        self._counters["writes.sloppy"] += 1
        return [self._as_held(node, operation, placement, now)]

    def _keep_hint(self, target: NodeId, operation: Write, placement: Placement) -> None:
        """Store a local hint for `target` if it is still an owner. The hint does not count toward the quorum."""
        if target not in placement.writers_of(operation.key):
            return
        if self._replica.hints.has_room(target, operation.key):
            self._replica.hints.add(target, operation.key, operation.size - OPERATION_BYTES)
        else:
            self._counters["hints.refused"] += 1

    def _ask_again(self, replica: NodeId, operation: Write, placement: Placement, now: Now) -> list[Effect]:
        """Resend the write, or count the replica as failed if the local copy no longer covers the write."""
        if operation.is_in(self._replica.load(operation.key).record):
            return [self._as_held(replica, operation, placement, now)]
        return self.on_failure(replica, operation, placement, now)

    def _as_held(self, node: NodeId, operation: Write, placement: Placement, now: Now) -> Effect:
        """Return the effect that sends the current local copy to an owner or fallback."""
        message = StoreReplica(
            operation.number, operation.deadline_at_ms - now.monotonic_ms, placement.layout,
            self._replica.partitions.of(operation.key).round, operation.key, self._replica.fetch(operation.key),
        )  # fmt: skip
        targets = operation.hints.get(node)
        return Send(node, message if targets is None else _hint(message, targets))

    def _conclude(self, operation: Write, placement: Placement, now: Now) -> list[Effect]:
        if not operation.is_enough:
            return self._give_up(operation) if operation.lost else []
        if operation.beyond is not NOTHING_SEEN and not operation.rewritten:
            copy = self._replica.load(operation.key)
            if not is_superseded(copy.record.siblings, operation.sibling):
                return self._write_over(operation, copy, placement, now)
        self._pending.succeeded(operation)
        context = encode_context(operation.context, operation.key)
        return [answer(operation.origin, Done(operation.request, context, operation.changed))]

    def _write_over(self, operation: Write, copy: StoredRecord, placement: Placement, now: Now) -> list[Effect]:
        """Write the value again under a new dot, replacing the versions that the first W replicas reported."""
        unknown = OutcomeUnknown(operation.request, operation.needed, operation.got)
        self._pending.drop(operation)
        operation.answered = False
        operation.rewritten = operation.unsure = True
        operation.forget_answers()
        if operation.is_too_late_to_rewrite(now.monotonic_ms) or self._choose(operation, placement) is not None:
            return [answer(operation.origin, unknown)]
        written = operation.clock
        if operation.again:  # The clock also covers the later values that the retry has kept.
            attempts = (each.dot for each in copy.record.siblings if each.request == operation.request)
            written = with_dots(NOTHING_SEEN, attempts)
        encoded = self._mint(operation, copy, join(written, operation.beyond))
        return self.send(operation, encoded, placement, now)

    def _give_up(self, operation: Write) -> list[Effect]:
        self._pending.mark_answered(operation)
        return [answer(operation.origin, OutcomeUnknown(operation.request, operation.needed, operation.got))]


def _hint(message: StoreReplica, targets: tuple[NodeId, ...]) -> StoreHint:
    """Convert a store request for an owner into one for a fallback."""
    return StoreHint(
        message.request, message.deadline_ms, message.layout, message.round, message.key, message.record, targets
    )
