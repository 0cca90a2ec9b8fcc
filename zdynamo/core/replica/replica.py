"""Local storage of records: reading, merging, and maintaining the indexes (paper 4.3).

A *copy* is stored as `[birth: 8 bytes][record]`. The birth is the counter of the first dot that this node generated for
the copy. Dropping a copy also drops its birth, so an actor's clock entry never covers writes that it has forgotten.
"""

from collections.abc import Mapping, Sequence
from itertools import islice, pairwise
from typing import Literal, Protocol

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.records.dots import BIRTH_BYTES, Dots
from zdynamo.core.records.hybrid_clock import TIME_MAX, HybridClock
from zdynamo.core.records.kept_ttls import reconcile
from zdynamo.core.records.level6 import lost_ttls
from zdynamo.core.records.record import (
    EMPTY,
    Record,
    Sibling,
    any_is_later,
    decode_record,
    decode_stored,
    digest_of,
    encode_record,
    last_written,
    uncovered,
)
from zdynamo.core.records.register import (
    RECEIPT_BYTES,
    SEQUENCE_BITS,
    Header,
    Register,
    decode_register,
    header_in,
    register_in,
    stamp_of,
)
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.replica.decoded import DecodedRecords
from zdynamo.core.replica.hints import Hints
from zdynamo.core.replica.leases import Leases
from zdynamo.core.replica.merkle import MerkleTree, TreeBuilder, is_succession, succession_of
from zdynamo.core.replica.partitions import Partition, Partitions
from zdynamo.core.replica.quarantine import Quarantine
from zdynamo.core.replica.tombstones import Tombstones
from zdynamo.core.replica.votes import Votes
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import Store
from zdynamo.core.timers import Timer
from zdynamo.errors import Malformed
from zdynamo.protocol.cluster import Succession
from zdynamo.protocol.keyspace import PREFIX_BYTES
from zdynamo.protocol.linearizable import Accept
from zdynamo.protocol.peer import (
    BatchedRecord,
    ReplicaFetched,
    ReplicaRefused,
    ReplicaStored,
    SiblingSummary,
    StoreReplica,
)

NO_BIRTH = bytes(BIRTH_BYTES)
NO_VALUE = Sibling((1, 1, 1), 0, 0, False, "", b"", b"")  # Stands for the predecessor of a new key.

Successor = StoreReplica | BatchedRecord | Accept
RegisterRefusal = Literal["", "stale round", "malformed", "disk"]  # Empty if the register is stored or superseded.


class StoredRecord(Struct, frozen=True, gc=False):
    """The local copy of a record."""

    birth: int  # Zero if this node has generated no dot for the copy.
    record: Record
    encoded: bytes  # The encoded record, or b"" if there is none.


NO_COPY = StoredRecord(0, EMPTY, b"")


class Observer(Protocol):
    """Is notified of every event that can change the result of a read, except expiry."""

    def on_changed(
        self, storage_key: bytes, before: Record = EMPTY, after: Record = EMPTY, *, is_deletion: bool = False
    ) -> None:
        """Report a change of a record. Without the two records, the key has a new value, unless `is_deletion`."""

    def on_recovered(self, partition: int) -> None: ...


class Replica:
    """This node's records, with their Merkle trees, hints, tombstone index and partition states."""

    def __init__(
        self,
        store: Store,
        *,
        dots: Dots,
        clock: HybridClock,
        buckets: Buckets,
        limits: NodeLimits,
        recovery_cause: RecoveryCause,
        handoff_timer: Timer,
        reaping_timer: Timer,
        lease_timer: Timer,
    ) -> None:
        """Load the replica. `recovery_cause` states why writes may be missing (see `StartupCheck`).

        The timers wake hinted handoff, the reaper and the reports of leases when they have work.
        """
        self.store = store
        self.partitions = Partitions(store, recovery_cause=recovery_cause)
        self.votes = Votes(store, nonce=dots.actor)
        self.tombstones = Tombstones(store, buckets, timer=reaping_timer)
        self.quarantine = Quarantine(store, dots, self.tombstones)
        self.trees = TreeBuilder(store, self.tombstones.on_scanned, has_lost_writes=bool(recovery_cause))
        self.hints = Hints(store, count_max=limits.hint_count_max, bytes_max=limits.hint_bytes_max, timer=handoff_timer)
        self.leases = Leases(store, clock, lease_timer)
        self._decoded = DecodedRecords()
        self.is_cleanup_paused = False  # Set by `Checkpoints` to keep handed-off records and postpone reaping rounds.
        self.is_relocating = False  # Set by `Relocation` to postpone reaping rounds while records may be misplaced.
        self.observer: Observer | None = None  # Set only while a watch is subscribed.
        self.successors = 0  # The number of records that `succeed` has staged.
        self.clock = clock
        self.buckets = buckets

    def adopt(self, placement: Placement, before: Placement | None = None) -> RecoveryCause:
        """Apply a layout's ownership. Return the cause for which the caller must forfeit state, or else NONE.

        `before` is this process's previous placement.
        """
        cause = self.partitions.adopt(placement, before)
        for number, partition in self.partitions.items():
            if not partition.owned:
                self.trees.drop(number)
        new = [number for number, partition in self.partitions.items() if partition.owned and partition.tree is None]
        for number, tree in self.trees.new(new, placement.partitions, self.buckets.lww_names).items():
            self.partitions[number].begin_tree(tree)
            self.tombstones.on_owned(number)
        return cause

    def load(self, key: bytes) -> StoredRecord:
        stored = self._stored(key)
        if stored is None:
            return NO_COPY
        encoded = stored[BIRTH_BYTES:]
        return StoredRecord(int.from_bytes(stored[:BIRTH_BYTES]), self._decoded.decode(key, encoded), encoded)

    def fetch(self, key: bytes) -> bytes:
        """Return the encoded record, or b"" if there is none."""
        stored = self._stored(key)
        return b"" if stored is None else stored[BIRTH_BYTES:]

    def matches(self, key: bytes, digest: int, round: int) -> bool:
        """Return True if the key's partition is settled and intact, and its record has `digest`.

        The partition may be one reaping round behind, as after an interrupted pass. If it is ahead, the
        coordinator needs its round to recognize stale replicas.
        """
        partition = self.partitions.get(int.from_bytes(key[:PREFIX_BYTES]))
        if partition is None or not partition.is_healthy or not partition.owned:
            return False
        if not 0 <= round - partition.round <= 1:
            return False
        return digest_of((self.store.get(key) or b"")[BIRTH_BYTES:]) == digest

    def is_trusted(self, partition: Partition, key: bytes) -> bool:
        """Return True if reads in the key's bucket count this copy as settled, so that it can prove a key absent."""
        return partition.is_settled or (partition.has_stopped_waiting and not self.buckets.of_key(key).pr)

    def is_recovering(self, key: bytes, placement: Placement) -> bool:
        """Return True if this node serves the reads of a key, but may have lost its latest writes."""
        partition = self.partitions[key[0] << 8 | key[1]]
        return partition.number in placement.read_here and not self.is_trusted(partition, key)

    def read_for_peer(self, request: int, key: bytes, placement: Placement, known: int = 0) -> ReplicaFetched:
        """Return a key's record and whether this node counts as a settled owner of the key.

        Omit the record if its digest equals `known`.

        A new owner responds as settled once it has copied the partition, because a coordinator may adopt the layout
        that moves reads before this node does.
        """
        partition = self.partitions[key[0] << 8 | key[1]]
        settled = partition.owned and self.is_trusted(partition, key)
        record = ((self.store.get(key) if settled else self._stored(key)) or b"")[BIRTH_BYTES:]
        same = known != 0 and digest_of(record) == known
        comparing = (
            partition.state == "comparing" and partition.owned and not placement.may_have_moved(partition.number)
        )
        return ReplicaFetched(
            request, settled, partition.round, b"" if same else record, same, comparing, partition.intact_needed
        )

    def read_as_coordinator(self, key: bytes, placement: Placement) -> ReplicaFetched | None:
        """Return the local response to a read, or None if this node neither serves the key nor has a hint for it."""
        number = key[0] << 8 | key[1]
        if number in placement.read_here:
            partition = self.partitions[number]
            if partition.owned and partition.is_healthy:  # The common case of `read_for_peer`.
                return ReplicaFetched(0, True, partition.round, (self.store.get(key) or b"")[BIRTH_BYTES:])
            return self.read_for_peer(0, key, placement)
        if self.hints.backlogs and self.hints.targets_of(key):
            return ReplicaFetched(0, False, self.partitions.of(key).round, self.fetch(key))
        return None

    def is_dead(self, key: bytes, record: Record, *, at_ms: int | None = None) -> bool:
        """Return True if a record has no visible value in its bucket at wall time `at_ms`, which defaults to now."""
        return self.buckets.type_of_key(key).is_dead(record, self.clock.wall_ms if at_ms is None else at_ms)

    def has_expired(self, key: bytes, register: Register) -> bool:
        """Return True if a proposer may delete a register's value. A step forward of the clocks counts a minute late.

        A lease must also have lasted for its whole duration, which no wall clock measures.
        """
        is_due = register.has_expired(self.clock.safe_wall_ms + self.clock.skew_ms)
        return is_due and not self.leases.left_ms(key, register)

    def vouches_for(self, register: Header, first_term: int) -> bool:
        """Return True if a register needs no proposal to be read, provided that a majority has it on disk and agrees.

        The caller chooses a `first_term` from the partition's `first_vouched_terms` on, or checks the term later. Only
        a proposer may decide an expiry, and a held register may lack a committed write.
        """
        if register.sweep_at_ms:
            return False
        if register.expires_ms and (register.has_expired(self.clock.wall_ms) or not self.clock.is_trusted):
            return False
        return register.term >= first_term

    @property
    def keys(self) -> int:
        """The number of keys with a value in the owned partitions. Incomplete until the trees are built."""
        return sum(partition.tree.records for partition in self.partitions.values() if partition.tree is not None)

    def stage(self, key: bytes, birth: int, record: Record, local: StoredRecord) -> bytes:
        """Stage `record` in place of the copy `local`, and return its encoding."""
        encoded = encode_record(record)
        self._put(key, birth.to_bytes(BIRTH_BYTES, "big"), local.record, local.encoded, record, encoded)
        return encoded

    def stage_successor(
        self, key: bytes, birth: int, record: Record, local: StoredRecord
    ) -> tuple[bytes, Succession | None]:
        """Stage a record with one sibling like `stage`. Also return its `Succession`, if the two records have one."""
        new, olds = record.siblings[0], local.record.siblings
        old = olds[0] if olds else NO_VALUE
        if new.tombstone or old.tombstone or len(olds) > 1 or not old.dot[1] or old.expires_ms < 0:
            return self.stage(key, birth, record, local), None
        return self._stage_successor(key, birth, record, local, new.time, old.expires_ms, new.expires_ms)

    def stage_elements(
        self, key: bytes, birth: int, record: Record, local: StoredRecord
    ) -> tuple[bytes, Succession | None]:
        """Stage a counter, set or map like `stage_successor`. Only a deleted or emptied one has no `Succession`."""
        dead_at_ms = self.buckets.type_of_key(key).dead_at_ms
        old_ms, new_ms = dead_at_ms(local.record) if local.encoded else None, dead_at_ms(record)
        if 0 in (old_ms, new_ms):
            return self.stage(key, birth, record, local), None
        time = max([sibling.time for sibling in record.siblings])
        encoded, succession = self._stage_successor(key, birth, record, local, time, old_ms or 0, new_ms or 0)
        self._decoded.add(key, encoded, record)
        return encoded, succession

    def _stage_successor(
        self, key: bytes, birth: int, record: Record, local: StoredRecord, time: int, old_ms: int, new_ms: int
    ) -> tuple[bytes, Succession]:
        encoded, tree = encode_record(record), self.partitions[key[0] << 8 | key[1]].tree
        succession = succession_of(key, local.encoded, encoded, time, old_ms, new_ms)
        self._write_successor(key, birth.to_bytes(BIRTH_BYTES) + encoded, len(local.encoded), tree, succession)
        return encoded, succession

    def succeed(self, successor: Successor) -> bool:
        """Stage a record without decoding it if the local copy is its predecessor. Otherwise return False.

        Every case in which `merge` may refuse or discard a record is left to it.
        """
        key, succession, store = successor.key, successor.succession, self.store
        partition = self.partitions.get(int.from_bytes(key[:PREFIX_BYTES]))
        if succession is None or partition is None or partition.tree is None or store.disk_space != "enough":
            return False
        if partition.state != "settled" or partition.round != successor.round:
            return False
        if store.is_saturated:
            return False
        if self.buckets.dropping:
            return False
        stored = store.get(key) or NO_BIRTH
        old = stored[BIRTH_BYTES:]
        if not is_succession(key, old, successor.record, succession):
            return False
        self._write_successor(key, stored[:BIRTH_BYTES] + successor.record, len(old), partition.tree, succession)
        self.clock.observe(succession.time)
        self.successors += 1
        return True

    def drop(self, key: bytes) -> None:
        """Stage the removal of a record from the store, the Merkle tree and the tombstone index. Hints remain."""
        tree = self.partitions.of(key).tree
        local = self.load(key)
        if tree is not None:
            tree.replace(key, local.record, local.encoded, EMPTY, b"")
        self.store.garbage[key[:2]] += len(local.encoded)
        self.store.delete(key)
        if stamp_of(local.record):
            self.leases.forget(key)
        self.tombstones.replace(key, local.record, EMPTY)
        if self.observer:
            self.observer.on_changed(key, local.record, EMPTY)

    def copies(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the stored records by key. If `keys` is sorted, the result may include other keys in that range."""
        if keys and all(one < other for one, other in pairwise(keys)):
            found = dict(islice(self.store.scan(keys[0], keys[-1] + b"\0"), 2 * len(keys)))
            if len(found) < 2 * len(keys):  # Otherwise the scan may have stopped before the last key.
                return found
        return {key: stored for key in keys if (stored := self.store.get(key)) is not None}

    def merge(
        self, request: int, key: bytes, encoded: bytes, round: int, known: Mapping[bytes, bytes] | None = None
    ) -> ReplicaStored | ReplicaRefused:
        """Stage the merge of a record, read or written in the given reaping round, with the local copy.

        A future timestamp is accepted: the write may have been acknowledged while all clocks were ahead. `known` is a
        recent result of `copies` that covers the key, and saves a lookup.
        """
        partition = self.partitions[key[0] << 8 | key[1]]
        if partition.is_stale_round(round):
            return ReplicaRefused(request, "stale round", partition.round)
        if self.buckets.dropping and self.buckets.is_dropping_key(key):  # A refusal would stall transfers.
            return ReplicaStored(request)
        if partition.state == "quarantining" and not self.quarantine.hide(partition, key):
            return ReplicaRefused(request, "disk")
        stored = self.store.get(key) if known is None else known.get(key)
        local_encoded = b"" if stored is None else stored[BIRTH_BYTES:]
        if local_encoded == encoded and stored is not None:
            return ReplicaStored(request)
        try:
            record = decode_record(encoded)
        except Malformed:
            return ReplicaRefused(request, "malformed")
        if not record.siblings:
            return ReplicaRefused(request, "malformed")
        for sibling in record.siblings:
            if sibling.time >= TIME_MAX:
                return ReplicaRefused(request, "malformed")
            self.clock.observe(sibling.time)
        if not sibling.dot[1] and stamp_of(record):
            reason = self._merge_register(key, record, encoded, local_encoded)
            return ReplicaRefused(request, reason) if reason else ReplicaStored(request)
        local = EMPTY if stored is None else decode_stored(local_encoded)
        if self.buckets.register_buckets and self.buckets.is_linearizable_key(key):
            return ReplicaRefused(request, "malformed")
        merged = reconcile(local, record)
        if merged is not local:
            disk_space = self.store.disk_space
            if disk_space == "none" or self.store.is_saturated:
                return ReplicaRefused(request, "disk", is_saturated=disk_space == "enough")
            if disk_space == "little" and not all(sibling.tombstone for sibling in record.siblings):
                return ReplicaRefused(request, "disk")
            new = encoded if merged is record else encode_record(merged)
            self._put(key, NO_BIRTH if stored is None else stored[:BIRTH_BYTES], local, local_encoded, merged, new)
        response = ReplicaStored(request) if merged is record else self.acknowledge(request, record, merged)
        if stored is None or self.buckets.type_of_key(key).data_type:
            return response
        return replace(response, lost_ttls=lost_ttls(merged, local, record))

    def accept(self, ballot: Accept) -> RegisterRefusal:
        """Stage a proposed register like `merge`, in a partition that has promised the ballot's term."""
        key = ballot.key
        if self.succeed(ballot):
            self.store.syncs.request(key)
            if ballot.has_lease:
                self.leases.start(key, decode_register(ballot.record))
            elif (succession := ballot.succession) and succession.tombstone == "new" and succession.old_expires_ms:
                self.leases.forget(key)
            return ""
        if self.partitions.of(key).is_stale_round(ballot.round):
            return "stale round"
        try:
            record = decode_record(ballot.record)
        except Malformed:
            return "malformed"
        return self._merge_register(key, record, ballot.record, (self.store.get(key) or b"")[BIRTH_BYTES:])

    def _merge_register(self, key: bytes, record: Record, encoded: bytes, local_encoded: bytes) -> RegisterRefusal:
        """Keep the register with the higher stamp.

        A copy is stored like an accepted proposal, because a later vote reports it: the copy is fsynced, and raises the
        promise so that no proposer of an earlier term builds on it.
        """
        try:
            new = register_in(record)
        except Malformed:
            return "malformed"
        local = decode_stored(local_encoded) if local_encoded else EMPTY
        old = header_in(local)
        if new.stamp <= old.stamp:
            return "" if new.stamp else "malformed"
        disk_space = self.store.disk_space
        if disk_space != "enough" and (disk_space == "none" or _grows(key, new, len(encoded) - len(local_encoded))):
            return "disk"
        self.votes.on_stored(key[0] << 8 | key[1], new.stamp >> SEQUENCE_BITS)
        self._write(key, NO_BIRTH, local, local_encoded, record, encoded)
        if new.lease_ms:
            self.leases.start(key, new)
        elif old.expires_ms:
            self.leases.forget(key)
        if not old.stamp and local_encoded:  # An ordinary record that predates the bucket.
            self.tombstones.replace(key, local, record)
        elif (
            new.expires_ms or old.expires_ms or not (new.version and old.version) or new.sweep_at_ms or old.sweep_at_ms
        ):
            has_value = not record.siblings[0].tombstone
            self.tombstones.move(key, old.reap_at_ms if old.stamp else None, new.reap_at_ms, has_value=has_value)
        self.store.syncs.request(key)
        return ""

    def acknowledge(self, request: int, record: Record, merged: Record) -> ReplicaStored:
        """Acknowledge a record. Report the siblings outside it, and the clock if its writer may overwrite them."""
        beyond = uncovered(record.clock, merged.siblings)
        has_future = any(self.clock.is_future(local.time) for local in beyond)
        # A retry also carries older siblings. They must not keep it from overwriting a future timestamp.
        written = (last_written(record),) if has_future else record.siblings
        if not beyond or any_is_later(beyond, written):
            return ReplicaStored(request, siblings=_summaries(beyond))
        return ReplicaStored(request, merged.clock.entries, has_future, _summaries(merged.siblings))

    def restore(self, key: bytes, stored: bytes) -> None:
        """Merge a quarantined or misplaced copy, in its stored form, into the local copy. Registers never return."""
        record = decode_record(stored[BIRTH_BYTES:])
        if stamp_of(record) or self.buckets.is_linearizable_key(key, active=True) or self.buckets.is_dropping_key(key):
            return
        local = self.load(key)
        self.stage(key, local.birth, reconcile(local.record, record), local)

    def _stored(self, key: bytes) -> bytes | None:
        partition = self.partitions[key[0] << 8 | key[1]]
        if partition.state == "quarantining" and not self.quarantine.hide(partition, key):
            return None
        return self.store.get(key)

    def _put(
        self, key: bytes, birth: bytes, local: Record, local_encoded: bytes, record: Record, encoded: bytes
    ) -> None:
        """Stage an ordinary record in place of `local`."""
        self._write(key, birth, local, local_encoded, record, encoded)
        for sibling in record.siblings + local.siblings:
            if sibling.tombstone or sibling.expires_ms > 0:
                self.tombstones.replace(key, local, record)
                break

    def _write(
        self, key: bytes, birth: bytes, local: Record, local_encoded: bytes, record: Record, encoded: bytes
    ) -> None:
        """Stage a record in place of `local`. The caller updates the tombstone index."""
        self.store.put(key, birth + encoded)
        self.store.garbage[key[:2]] += len(local_encoded)
        tree = self.partitions[key[0] << 8 | key[1]].tree
        if tree is not None:
            tree.replace(key, local, local_encoded, record, encoded)
        if self.observer:
            self.observer.on_changed(key, local, record)

    def _write_successor(
        self, key: bytes, stored: bytes, old_size: int, tree: MerkleTree | None, succession: Succession
    ) -> None:
        """Stage a copy, given in its stored form, in place of its predecessor. This has the effect of `_put`."""
        self.store.put(key, stored)
        self.store.garbage[key[:2]] += old_size
        if tree is not None:
            tree.succeed(key, succession)
        if succession.old_expires_ms != succession.new_expires_ms:
            old_ms, new_ms = succession.old_expires_ms, succession.new_expires_ms
            self.tombstones.move(key, old_ms or None, new_ms or None, has_value=succession.tombstone != "new")
        if self.observer:
            self.observer.on_changed(key, is_deletion=succession.tombstone == "new")


def _grows(key: bytes, register: Register, added_bytes: int) -> bool:
    """Return True if a register adds data, which a nearly full disk refuses. Transactions must still delete and end."""
    if not key[PREFIX_BYTES]:  # Only the bucket of transaction records has an empty name.
        return False
    if register.intent:
        return bool(register.intent.change and register.intent.change.value)
    return register.version > 0 and added_bytes > 2 * RECEIPT_BYTES


def _summaries(siblings: Sequence[Sibling]) -> tuple[SiblingSummary, ...]:
    return tuple(SiblingSummary(each.dot, each.time, each.request, each.gone, not each.tombstone) for each in siblings)
