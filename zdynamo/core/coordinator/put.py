"""Quorum writes: generate a dot, store the record locally, replicate it, and respond at W copies (paper 4.5, 4.6).

A put without a context overwrites the versions that its coordinator has. Replicas report any other versions. If the
first W report some, the coordinator writes again to supersede them before it responds. `retries` limits the versions
that a retried put may overwrite.

An owner that is down or exceeds its replica timeout is replaced by a fallback, which stores the record with a hint. If
an owner fails after the client's response, the coordinator stores the hint itself.
"""

from collections.abc import Callable, Sequence

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import RETRY_AFTER_MS, WRITE_WAIT_MS_MAX
from zdynamo.core.coordinator.batch import Batch, Batcher, Entry
from zdynamo.core.coordinator.preference_list import PreferenceList
from zdynamo.core.coordinator.quorum import Nodes, WriteQuorum
from zdynamo.core.coordinator.retries import Version, is_superseded, predecessors
from zdynamo.core.events import Effect, LogEvent, Now, Send, fields_of_key
from zdynamo.core.peers.timeouts import timed_out
from zdynamo.core.pending import answer
from zdynamo.core.records import record as records
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.dots import Dots
from zdynamo.core.records.record import NOTHING_SEEN, Record, Sibling, VersionVector, covers, join, with_dots
from zdynamo.core.replica.replica import StoredRecord
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import Done, Modified, OutcomeUnknown, Overloaded, QuorumNotMet, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import BatchedRecord, DataAnswer, ReplicaStored, StoreHint, StoreReplica, StoreReplicas

ENTRY_BYTES = 512  # Approximate memory use of an entry, excluding its record.
NO_DOT = (0, 0, 0)
NO_DRAFT = Sibling(NO_DOT, 0, 0, False, "", b"", b"")
FULL = "the disk is full: retry later or on another node"
NEWLY_LINEARIZABLE = "the bucket has just become linearizable: retry"
CANNOT_STORE_HINTS = "this node lost its state for the key's partition and cannot be a fallback: retry on another node"


class WriteEntry(Entry):
    """One put, delete or touch, or one update of a counter, set or map."""

    is_retry: bool = False  # A retry supersedes only its context or the values up to `started_at_ms`.
    started_at_ms: int = 0  # The wall time of the client's call, if this is a retry without a context.
    draft: Sibling = NO_DRAFT  # The new version, without its dot and timestamp.
    is_blind: bool = False  # The write has no context, and is repeated if replicas report other versions.
    is_touch: bool = False
    is_rewritten: bool = False
    has_conflict: bool = False  # The write has been counted as a last-write-wins conflict.
    siblings: int = 0  # The number of siblings after the write, or 0 if the write created no version.
    clock: VersionVector = NOTHING_SEEN  # The clock of the written record.
    to_overwrite: VersionVector = NOTHING_SEEN  # Versions on the replicas that the write has yet to supersede.
    context: VersionVector = NOTHING_SEEN  # This and the next field are returned to the client.
    changed: bool = True
    response: Modified | None = None  # Replaces `Done`.
    unsent: BatchedRecord | None = None  # The staged record, until it is sent.

    def plan_overwrite(self, versions: Sequence[Version], clock: VersionVector, *, is_hidden: bool = False) -> None:
        """Record which versions the write has yet to replace, given a copy that has received the write.

        A replica of release 0.2 reports its clock without any versions. If `is_hidden` is set, a version with a future
        timestamp hides the write, so even a retry replaces all versions.
        """
        if versions and is_superseded(versions, self.draft):
            self.is_blind, self.to_overwrite = False, NOTHING_SEEN
            return
        if self.is_retry and not is_hidden:
            versions = predecessors(versions, self.request, self.started_at_ms)
            clock = with_dots(NOTHING_SEEN, (version.dot for version in versions))
        self.to_overwrite = join(self.to_overwrite, clock)
        self.draft = records.carrying(self.draft, versions)


class Write(Batch[WriteEntry]):
    """One attempt to replicate a batch of writes to W replicas."""

    answer_type = ReplicaStored
    quorum: WriteQuorum
    owners: Sequence[NodeId] = ()  # The other owners that receive the write.
    revoked: Nodes = ()  # Replicas that must acknowledge again, and are awaited even if down.
    resent: Nodes = ()  # Replicas to which the write was resent under a later reaping round.


class Writes(Service):
    """The writes that this node coordinates. The methods follow the order of a write's steps."""

    def __init__(self, context: NodeContext, preference_list: PreferenceList, dots: Dots) -> None:
        super().__init__(context)
        self._preference_list = preference_list
        self._dots = dots
        self.batcher: Batcher[Write] = Batcher(Write, self, self._pending, self._limits, self._peer_timeouts)

    def begin(self, entry: WriteEntry, seen: VersionVector | None, placement: Placement, now: Now) -> list[Effect]:
        """Write the entry's value over the versions that `seen` covers, or over all local versions if it is None."""
        write = self.batcher.batch_for(entry, placement)
        effects = [] if write.peers else self.batcher.flush(placement, now)  # Writes leave in order of arrival.
        refusal = None if write.entries else self._choose_replicas(write, placement)
        staged = refusal or self._stage(entry, seen)
        if not isinstance(staged, bytes):
            return effects + entry.reject(staged)
        effects += self._submit(write, entry, staged, placement, now)
        size, limits = len(entry.draft.value), self._limits
        if entry.siblings and (entry.siblings >= limits.siblings_warn or size >= limits.value_warn_bytes):
            fields = fields_of_key(entry.key) | {"siblings": entry.siblings, "bytes": size}
            effects.append(LogEvent("record.large", fields, "warning"))
        return effects

    def replicate(
        self,
        entry: WriteEntry,
        stage: Callable[[], bytes | DataAnswer],
        round: int | None,
        placement: Placement,
        now: Now,
    ) -> list[Effect]:
        """Like `begin`, but `stage` changes the local copy, and returns the encoded record or a refusal.

        `round` is the tombstone GC round of a read on which the change is based.
        """
        write = self.batcher.batch_for(entry, placement)
        effects = [] if write.peers else self.batcher.flush(placement, now)
        staged = (None if write.entries else self._choose_replicas(write, placement)) or stage()
        if not isinstance(staged, bytes):
            return effects + entry.reject(staged)
        return effects + self._submit(write, entry, staged, placement, now, round)

    def write_back(self, entry: WriteEntry, record: Record, round: int, placement: Placement, now: Now) -> list[Effect]:
        """Replicate an existing record to W replicas. `round` is the tombstone GC round in which it was read."""
        write, effects = Write(entry), self.batcher.flush(placement, now)
        if refusal := self._choose_replicas(write, placement):
            return effects + entry.reject(refusal)
        local = self._replica.load(entry.key)
        merged = records.merge(local.record, record)
        entry.clock = merged.clock
        encoded = self._replica.stage(entry.key, local.birth, merged, local)
        return effects + self._submit(write, entry, encoded, placement, now, round)

    # Step 1: choose the replicas.

    def _choose_replicas(self, write: Write, placement: Placement) -> DataAnswer | None:
        """Select the available owners and fallbacks for the rest. Return an error if the write cannot proceed."""
        if self._buckets.register_buckets and self._buckets.is_linearizable_key(write.entry.key):
            return Refused(write.entry.request, NEWLY_LINEARIZABLE, retry=True)
        entry, me = write.entry, placement.me
        if self._replica.store.disk_space == "none":  # The disk may have filled up since the request arrived.
            return Refused(entry.request, FULL, retry=True)
        partition = entry.key[0] << 8 | entry.key[1]
        owners, peers = placement.writers[partition], placement.peers[partition]
        needed, primary = min(entry.quorum.needed, len(owners)), min(entry.quorum.primary, len(owners))
        quorum = write.quorum = WriteQuorum(needed, primary, (owners,), stored=(me,))
        backlogs = map(self._pending.bytes_to.__getitem__, peers)
        if peers and not self._peer_timeouts.lost and max(backlogs) < self._limits.peer_bytes_max:
            write.owners, write.waiting = placement.writers_up[partition], set(peers)  # All owners are available.
            return None
        targets = self._preference_list.write_targets(entry.key, placement)
        if me not in owners and (reason := self._hint_refusal(entry.key, targets.own_hints, placement)):
            return Refused(entry.request, reason, retry=True)
        write.owners, write.waiting = targets.owners, {*targets.owners, *targets.hints}
        quorum.hints = targets.hints | {me: targets.own_hints} if targets.own_hints else targets.hints
        if partition in placement.changing:
            quorum.replica_sets = placement.readers[partition], placement.changing[partition]
        available, available_owners = 1 + len(write.waiting), (me in owners) + len(write.owners)
        if available >= needed and available_owners < primary:
            needed, available = primary, available_owners
        if available >= needed and quorum.is_reached(assuming=write.waiting):
            return None
        if targets.is_backlogged:
            return Overloaded(entry.request, RETRY_AFTER_MS)
        reason = f"down: {placement.names_of_down(owners)}"
        return QuorumNotMet(entry.request, needed, min(available, needed - 1), reason)

    def _hint_refusal(self, key: bytes, targets: Nodes, placement: Placement) -> str:
        """Return the reason why this non-owner cannot store a hint for any of `targets`, or "" if it can."""
        if not any(self._replica.hints.has_capacity(target, key) for target in targets):
            return f"this node has reached its hint limit for {placement.names(targets)}: retry on another node"
        return "" if self._replica.partitions.can_store_hints(partition_of_storage_key(key)) else CANNOT_STORE_HINTS

    # Step 2: stage the new version locally.

    def _stage(self, entry: WriteEntry, seen: VersionVector | None) -> bytes | Refused:
        """Apply a write to the local copy, unless an earlier attempt is there. Return the encoded record."""
        local, limits = self._replica.load(entry.key), self._limits
        record = local.record
        attempt = records.written_by(record, entry.request) if local.encoded else None
        entry.is_blind = entry.started_at_ms != 0 or (seen is None and attempt is None)
        if attempt is not None:
            entry.may_be_stored, entry.clock = True, record.clock
            entry.context = context_after(record, attempt, seen or NOTHING_SEEN, entry.request)
            if entry.is_blind:
                entry.plan_overwrite(record.siblings, record.clock)
            return local.encoded
        if entry.started_at_ms:
            earlier = predecessors(record.siblings, entry.request, entry.started_at_ms)
            seen = with_dots(NOTHING_SEEN, (version.dot for version in earlier))
        if seen is None:
            seen = record.clock
        elif entry.bucket_type.discards_conflicts:
            if any(not covers(seen, old.dot) and not records.is_later(old, entry.draft) for old in record.siblings):
                self._count_conflict(entry)
            if not entry.is_retry:
                seen = join(seen, record.clock)
        if len(record.siblings) >= limits.siblings_max or len(local.encoded) > limits.record_bytes_max:
            sizes = [len(sibling.value) for sibling in record.siblings if not covers(seen, sibling.dot)]
            if len(sizes) >= limits.siblings_max or sum(sizes) > limits.record_bytes_max:
                remedy = "read it and write one value with its context"
                return Refused(entry.request, f"the key has {len(sizes)} siblings of {sum(sizes)} bytes: {remedy}")
        return self._add_version(entry, local, seen)

    def _add_version(self, entry: WriteEntry, local: StoredRecord, seen: VersionVector) -> bytes:
        """Stage the new value under a new dot and timestamp, superseding `seen`. Return the encoded record."""
        dot, draft = self._dots.mint(local.birth), entry.draft
        if seen is not local.record.clock and covers(seen, dot):
            dot = self._dots.mint(0)  # Only a forged context covers a new dot. It must not supersede this write.
        latest = 0
        for old in local.record.siblings:
            if old.time > latest:
                latest = old.time
        time = self._replica.clock.next(latest)
        if time <= latest:  # A sibling with a future timestamp that survives this write must not outrank it.
            time = max([time, *(old.time + 1 for old in local.record.siblings if not covers(seen, old.dot))])
        sibling = Sibling(
            dot, time, draft.expires_ms, draft.tombstone, draft.content_type, draft.value, draft.request, draft.gone
        )
        record = records.write(local.record, seen, sibling)
        entry.clock, entry.siblings = record.clock, len(record.siblings)
        entry.context = record.clock if entry.siblings == 1 else context_after(record, sibling, seen, entry.request)
        return self._replica.stage(entry.key, dot[1], record, local)

    def _count_conflict(self, entry: WriteEntry) -> None:
        if not entry.has_conflict:
            entry.has_conflict = True
            self._counters["lww.conflicts"] += 1

    # Step 3: replicate.

    def _submit(
        self, write: Write, entry: WriteEntry, encoded: bytes, placement: Placement, now: Now, round: int | None = None
    ) -> list[Effect]:
        """Add a staged record to its batch. `round` is the tombstone GC round of its read, or else the current one."""
        if round is None:
            round = self._replica.partitions[entry.key[0] << 8 | entry.key[1]].round
        entry.unsent, entry.size = BatchedRecord(round, entry.key, encoded), len(encoded) + ENTRY_BYTES
        return self.batcher.submit(write, entry, placement, now)

    def send(self, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Send a batch to its owners and fallbacks."""
        self.batcher.track(write, now.monotonic_ms + self._limits.replica_timeout_ms)
        write.commits = self._replica.store.commits
        items = []
        for entry in write.entries.values():
            assert entry.unsent is not None
            items.append(entry.unsent)
            entry.unsent = None
        header, first = (write.number, write.last_deadline_at_ms - now.monotonic_ms, placement.layout), items[0]
        single = (*header, first.round, first.key, first.record)
        message = StoreReplicas(*header, tuple(items)) if len(items) > 1 else StoreReplica(*single)
        effects: list[Effect] = [Send(owner, message) for owner in write.owners]
        for node, targets in write.quorum.hints.items():
            if node != placement.me:
                effects.append(Send(node, StoreHint(*single, targets)))
        if len(effects) > len(write.owners):
            self._counters["writes.sloppy"] += 1
        for target in write.quorum.hints.get(placement.me, ()):
            self._store_hint(target, write, placement)
        return effects if write.quorum.needed > 1 else effects + self._advance(write, placement, now)

    # Step 4: count the acknowledgements and respond.

    def on_response(
        self, replica: NodeId, message: ReplicaStored, write: Write, placement: Placement, now: Now
    ) -> list[Effect]:
        """Count an individual acknowledgement, which may report versions that the write does not supersede."""
        if message.beyond and replica in write.waiting and not write.answered:
            entry = write.entry
            # A sibling with a future timestamp would hide the new sibling unless it is overwritten.
            is_hidden = message.has_future and entry.bucket_type.discards_conflicts and entry.siblings > 0
            if entry.is_blind or is_hidden:
                entry.plan_overwrite(message.siblings, VersionVector(message.beyond), is_hidden=is_hidden)
            elif entry.is_touch:
                entry.changed = False
            elif entry.bucket_type.discards_conflicts:
                self._count_conflict(entry)
        return self.on_agreed(replica, write, placement, now)

    def on_agreed(self, replica: NodeId, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Count a replica that has stored all entries of a batch."""
        if not self._pending.stop_waiting(write, replica):
            return []
        latency_ms = now.monotonic_ms - write.began_ms
        if latency_ms > self._peer_timeouts.quick_ms and replica not in write.quorum.hints:
            self._peer_timeouts.answered(replica, latency_ms)
        if write.answered:
            return []
        write.quorum.stored += (replica,)
        return self._advance(write, placement, now)

    def _advance(self, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Respond to the clients if the quorum is reached or has become unreachable."""
        if not write.quorum.is_reached():
            return [] if write.quorum.is_reached(assuming=write.waiting) else self._fail(write)
        if write.key and write.entry.to_overwrite is not NOTHING_SEEN and not write.entry.is_rewritten:
            local = self._replica.load(write.key)
            if not is_superseded(local.record.siblings, write.entry.draft):
                return self._rewrite(write, local, placement, now)
        self._pending.mark_succeeded(write)
        effects, is_committed = [], self._replica.store.commits > write.commits
        for entry in write.entries.values():
            done = entry.response or Done(entry.request, encode_context(entry.context, entry.key), entry.changed)
            effects.append(answer(entry.origin, done, is_committed=is_committed))
        return effects

    def _rewrite(self, first: Write, local: StoredRecord, placement: Placement, now: Now) -> list[Effect]:
        """Write the value again under a new dot, replacing the versions that the first W replicas reported."""
        self._pending.drop(first)
        entry, write = first.entry, Write(first.entry)
        entry.is_rewritten = True
        # A rewrite must not replace a value that was written after the client's call ended. That is possible after the
        # deadline, and for a slow first attempt whose retry the record may have forgotten.
        is_slow = now.monotonic_ms - first.began_ms >= WRITE_WAIT_MS_MAX
        may_be_forgotten = is_slow and not entry.is_retry and len(entry.draft.gone) >= records.GONE_MAX
        if now.monotonic_ms >= entry.deadline_at_ms or may_be_forgotten or self._choose_replicas(write, placement):
            return _outcome_unknown(first, first.quorum.copies)
        written = entry.clock
        if entry.is_retry:  # The clock also covers the later values that the retry has kept.
            attempts = (each.dot for each in local.record.siblings if each.request == entry.request)
            written = with_dots(NOTHING_SEEN, attempts)
        encoded = self._add_version(entry, local, join(written, entry.to_overwrite))
        return self._submit(write, entry, encoded, placement, now)

    def _fail(self, write: Write) -> list[Effect]:
        self._pending.mark_answered(write)
        return _outcome_unknown(write, write.quorum.copies)

    # Failures. These methods handle batches of one.

    def on_failure(
        self, replica: NodeId, write: Write, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """Stop waiting for a replica. If it is unavailable (`gone`), use a fallback or store a hint locally."""
        if (replica in write.revoked and not write.answered) or not self._pending.stop_waiting(write, replica):
            return []
        effects: list[Effect] = []
        for owner in write.quorum.hints.get(replica, (replica,)) if gone else ():
            sent = [] if write.answered else self._send_to_fallback(owner, write, placement, now)
            effects += sent
            if not sent:
                self._store_hint(owner, write, placement)
        if write.answered or write.quorum.is_reached(assuming=write.waiting):
            return effects
        return effects + self._fail(write)

    def on_timeout(self, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Replace unresponsive owners with fallbacks, or abandon the write at its deadline."""
        unresponsive = [owner for owner in write.owners if owner in write.waiting]
        if now.monotonic_ms >= write.deadline_at_ms:
            for owner in unresponsive:
                if owner in placement.suspects or owner in self._peer_timeouts.lost:
                    self._store_hint(owner, write, placement)
            effects = [] if write.answered else self._fail(write)
            self._pending.drop(write)
            return effects
        if self._pending.wait_until(write, write.began_ms + self._peer_timeouts.timeout_ms(unresponsive, write.size)):
            return []
        effects = timed_out(unresponsive, write.began_ms, self._peer_timeouts, placement, now)
        for owner in unresponsive if not write.answered else ():
            if self._peer_timeouts.may_replace(suspect=owner in placement.suspects):
                effects += self._send_to_fallback(owner, write, placement, now)
        return effects

    def on_stale_round(self, replica: NodeId, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Resend the current local copy, once, to a replica that refused the write for a stale tombstone GC round.

        If this node was more than one round behind, its stale copy is now quarantined, so only its own writes are sent.
        """
        if replica not in write.waiting or replica in write.resent:
            return self.on_failure(replica, write, placement, now)
        write.resent += (replica,)
        return self._resend(replica, write, placement, now)

    def on_peer_stopped(self, replica: NodeId) -> None:
        """Revoke a replica's acknowledgements of unanswered writes, because it may have lost its disk."""
        for write in self.batcher.split_unanswered():
            if replica in write.quorum.stored:
                write.quorum.stored = tuple(node for node in write.quorum.stored if node != replica)
                write.revoked += (replica,)
                self._pending.wait_for(write, replica)

    def on_peer_restarted(self, replica: NodeId, placement: Placement, now: Now) -> list[Effect]:
        """Resend the unanswered writes to a replica that has restarted or is down, because it may have lost them."""
        self.on_peer_stopped(replica)
        effects: list[Effect] = []
        for write in self.batcher.split_unanswered():
            if replica in write.waiting:
                effects += self._resend(replica, write, placement, now)
        return effects

    def restart(self, outdated: Write, placement: Placement, now: Now) -> list[Effect]:
        """Restart a write under a new layout, because earlier acknowledgements do not count for the new owners."""
        self._pending.drop(outdated)
        entry, write, encoded = outdated.entry, Write(outdated.entry), self._local_copy(outdated)
        if not encoded or self._choose_replicas(write, placement):
            return _outcome_unknown(outdated, 0)
        if len(write.quorum.hints.get(placement.me, ())) == len(placement.writers_of(entry.key)):
            write.quorum.stored, write.quorum.hints = (), {}  # This node is no longer an owner, and all owners are up.
        return self._submit(write, entry, encoded, placement, now)

    def _send_to_fallback(self, owner: NodeId, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Send the write to a fallback for `owner`. Return [] if there is none or the local copy lost the write."""
        node = self._preference_list.next_fallback(write.key, placement, write.quorum.hints)
        if node is None or not self._local_copy(write):
            return []
        write.quorum.hints = {**write.quorum.hints, node: (owner,)}
        self._pending.wait_for(write, node)
        self._counters["writes.sloppy"] += 1
        return self._resend(node, write, placement, now)

    def _resend(self, node: NodeId, write: Write, placement: Placement, now: Now) -> list[Effect]:
        """Send the current local copy to an owner or fallback. If that copy lost the write, count a failure."""
        encoded = self._local_copy(write)
        if not encoded:
            return self.on_failure(node, write, placement, now)
        round, targets = self._replica.partitions.of(write.key).round, write.quorum.hints.get(node)
        fields = write.number, write.deadline_at_ms - now.monotonic_ms, placement.layout, round, write.key, encoded
        return [Send(node, StoreHint(*fields, targets) if targets else StoreReplica(*fields))]

    def _local_copy(self, write: Write) -> bytes:
        """Return the encoded local record, or b"" if it was dropped or replaced and no longer covers the write."""
        local = self._replica.load(write.key)
        return local.encoded if records.reaches(local.record.clock, write.entry.clock) else b""

    def _store_hint(self, target: NodeId, write: Write, placement: Placement) -> None:
        """Store a local hint for `target` if it is still an owner."""
        if target not in placement.writers_of(write.key):
            return
        if self._replica.hints.has_capacity(target, write.key):
            self._replica.hints.add(target, write.key, write.size - ENTRY_BYTES)
        else:
            self._counters["hints.refused"] += 1


def context_after(record: Record, sibling: Sibling, seen: VersionVector, request: bytes) -> VersionVector:
    """Return the writer's context after a write. It is the record's whole clock if no other sibling remains."""
    if sibling.request != request:
        return seen  # The writer has not seen the request that overwrote its value.
    if len(record.siblings) == 1:
        return record.clock
    if any(covers(seen, other.dot) for other in record.siblings if other.dot != sibling.dot):
        return with_dots(NOTHING_SEEN, (sibling.dot,))  # A delayed attempt must not cover the siblings that it kept.
    return with_dots(seen, (sibling.dot,))


def _outcome_unknown(write: Write, copies: int) -> list[Effect]:
    return [answer(write.entry.origin, OutcomeUnknown(write.entry.request, write.quorum.needed, copies))]
