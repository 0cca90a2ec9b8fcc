"""The member table. It keeps the newest record of each member, so all nodes converge (paper 4.8.1)."""

from collections.abc import Iterable

import msgspec
import xxhash

from zdynamo.core.membership.validation import NUMBER_MAX, is_valid_record
from zdynamo.protocol.cluster import MemberRecord, NodeId, epoch_of, is_replaced

MEMBERS_MAX = 1_000  # Further members are ignored.
REMOVED_MAX = 500  # Number of removed members to retain. The earliest removals are forgotten first.


class MemberTable:
    """Member records by ID. Removed members are retained so that gossip cannot resurrect them."""

    records: tuple[MemberRecord, ...]  # all, sorted by id
    members: tuple[MemberRecord, ...]  # excluding removed members
    removed: tuple[NodeId, ...]
    digest: int

    def __init__(self, records: Iterable[MemberRecord] = ()) -> None:
        self._by_id: dict[NodeId, MemberRecord] = {record.id: record for record in records}
        # Records superseded by a process without a higher generation.
        self._superseded: dict[NodeId, MemberRecord] = {}
        self._reindex()

    def merge(self, records: Iterable[MemberRecord]) -> list[MemberRecord]:
        """Merge records into the table, and return those that changed it."""
        updates: dict[NodeId, MemberRecord] = {}
        capacity = MEMBERS_MAX - len(self.members)
        for record in records:
            known = self._by_id.get(record.id)
            if record == known:
                continue
            joins = known is None and record.status != "removed"
            newer = not joins or capacity > 0 if known is None else _rank(record) > _rank(known)
            if newer and is_valid_record(record, known):
                capacity -= joins
                self._detect_stale_directory(record)
                self._by_id[record.id] = updates[record.id] = record
        if updates:
            for evicted in self._evict_removed():
                updates.pop(evicted, None)
            self._reindex()
        return list(updates.values())

    def removal_of(self, member: MemberRecord) -> MemberRecord:
        """Return the record that removes a member, with a start time after those of all removed members.

        Every release evicts by start time. The removal of an old member would otherwise be evicted before it spread.
        """
        started_ms = max([member.started_ms, *(self._by_id[node].started_ms + 1 for node in self.removed)])
        return msgspec.structs.replace(member, status="removed", started_ms=min(started_ms, NUMBER_MAX - 1))

    def put(self, record: MemberRecord) -> None:
        """Store this node's own record unconditionally."""
        self._by_id[record.id] = record
        self._reindex()

    def get(self, node: NodeId) -> MemberRecord | None:
        return self._by_id.get(node)

    def is_fenced(self, record: MemberRecord) -> bool:
        """Return True if the record belongs to a node that was removed or replaced."""
        known = self._by_id.get(record.id, record)
        return known.status == "removed" or is_replaced(record.generation, by=known.generation)

    def may_be_stale(self, node: NodeId) -> bool:
        """Return True if the node may be running on a stale data directory and must be notified."""
        return node in self._superseded

    def records_for(self, node: NodeId) -> tuple[MemberRecord, ...]:
        """Return all records, plus the superseded record that proves the node's data directory stale, if any."""
        return (*self.records, self._superseded[node]) if node in self._superseded else self.records

    def _detect_stale_directory(self, record: MemberRecord) -> None:
        """Detect a stale data directory, which shows as a new process without a higher generation."""
        known = self._superseded.get(record.id) or self._by_id.get(record.id)
        if known is None or record.generation > known.generation:
            self._superseded.pop(record.id, None)
        elif record.process_id != known.process_id:
            self._superseded[record.id] = known

    def _evict_removed(self) -> list[NodeId]:
        """Evict removed members beyond `REMOVED_MAX` in a deterministic order, and return their IDs."""
        removed = [record for record in self._by_id.values() if record.status == "removed"]
        latest_first = sorted(removed, key=lambda record: (record.started_ms, record.id), reverse=True)
        evicted = [record.id for record in latest_first[REMOVED_MAX:]]
        for node in evicted:
            del self._by_id[node]
            self._superseded.pop(node, None)
        return evicted

    def _reindex(self) -> None:
        self.records = tuple(self._by_id[node] for node in sorted(self._by_id))
        self.members = tuple(record for record in self.records if record.status != "removed")
        self.removed = tuple(record.id for record in self.records if record.status == "removed")
        self.digest = xxhash.xxh3_64_intdigest(msgspec.msgpack.encode([_summary(record) for record in self.records]))


def _rank(record: MemberRecord) -> tuple[object, ...]:
    """Return a sort key for the records of one member: by removal, then number of replacements, then version."""
    return record.status == "removed", epoch_of(record.generation), _summary(record)


def _summary(record: MemberRecord) -> tuple[bool, int, int, int, str, str]:
    """Return the fields that order a member's records. The table digest covers them, so they must not change.

    If two processes announce the same version, one record wins, and the other process learns of the conflict.
    """
    removed, started_ms = record.status == "removed", record.started_ms
    return removed, record.version, record.generation, -started_ms, record.process_id, record.id
