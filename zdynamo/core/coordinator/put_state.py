"""The state and quorum accounting of a write in progress, and the context returned to its client."""

from collections.abc import Mapping, Sequence
from types import MappingProxyType

from zdynamo.core.coordinator.admission import WRITE_WAIT_MS_MAX
from zdynamo.core.coordinator.pending import DataOperation, Origin, Quorum
from zdynamo.core.coordinator.retries import Version, is_superseded, predecessors
from zdynamo.core.events import LogEvent, fields_of_key
from zdynamo.core.records.record import (
    GONE_MAX,
    NOTHING_SEEN,
    Clock,
    Record,
    Sibling,
    carrying,
    covers,
    join,
    with_dots,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import ReplicaStored

NOBODY: Mapping[NodeId, tuple[NodeId, ...]] = MappingProxyType({})


class Write(DataOperation):
    """A write in progress. `got` counts eventual copies, so an owner and its fallback count as one."""

    answer_type = ReplicaStored
    owners: Sequence[NodeId] = ()  # The other owners that receive the write.
    hints: Mapping[NodeId, tuple[NodeId, ...]] = NOBODY  # The owners for which each fallback stores hints.
    own_hints: tuple[NodeId, ...] = ()  # The owners for which the coordinator stores hints.
    quorum = Quorum(1)  # The requested quorum.
    needed = 1  # W, capped at the number of owners.
    primary = 0  # PW, the number of acknowledgements that must come from owners.
    by_owners = 0  # Acknowledgements from owners.
    acknowledged: tuple[NodeId, ...] = ()  # Replicas that acknowledged before the client's response.
    owing: frozenset[NodeId] = frozenset()  # Replicas that must acknowledge again, and are awaited even if down.
    stood_for: frozenset[NodeId] = frozenset()  # Owners counted directly or through a fallback, if there are hints.
    coordinator: NodeId = ""  # This and the next field are set only while the key's partition moves.
    sets: tuple[tuple[NodeId, ...], ...] = ()  # The old and the new owners. Each set needs W acknowledgements.
    sibling: Sibling
    blind = False  # The write has no context, and is repeated if replicas report versions that it does not cover.
    started_at_ms = 0  # If not zero, this is a retry without a context, and it replaces values up to this wall time.
    rewritten = False
    resent: tuple[NodeId, ...] = ()  # Replicas to which the write was resent under a later reaping round.
    changed = True
    prolongs = False  # The write is a touch, which extends the TTL and creates no version.
    conflicted = False  # The write has been counted as a last-write-wins conflict.
    siblings = 0  # The number of siblings in the written record.
    clock = NOTHING_SEEN  # The clock of the written record.
    beyond = NOTHING_SEEN  # Versions on the replicas that the write has yet to supersede.
    context = NOTHING_SEEN  # The clock returned to the client for its next write.

    def __init__(
        self, origin: Origin, request: bytes, key: bytes, deadline_at_ms: int, *, lww: bool, again: bool
    ) -> None:
        self.origin = origin
        self.request = request
        self.key = key
        self.deadline_at_ms = deadline_at_ms
        self.due_ms = deadline_at_ms  # When to replace unresponsive owners or fail.
        self.lww = lww  # If set, a first attempt supersedes all of the coordinator's versions.
        self.again = again  # A retry, which supersedes only its context or the values up to `started_at_ms`.

    def want(self, quorum: Quorum) -> None:
        self.quorum = quorum
        self.needed, self.primary = quorum.needed, quorum.primary

    def choose_all(self, owners: tuple[NodeId, ...]) -> None:
        """Select this node and all other `owners` as the replicas, which is the common case."""
        self.owners, self.waiting, self.got = owners, set(owners), 1
        self.needed = min(self.needed, len(owners) + 1)
        if self.quorum.primary:
            self.primary, self.by_owners = min(self.quorum.primary, len(owners) + 1), 1

    def is_in(self, record: Record) -> bool:
        """Return True if a record covers this write. The local copy may have been dropped or replaced since."""
        return join(record.clock, self.clock) is record.clock

    def plan_overwrite(self, versions: Sequence[Version], clock: Clock, *, is_hidden: bool = False) -> None:
        """Record which versions the write has yet to replace, given a copy that has received the write.

        A replica of release 0.2 reports its clock without any versions. If `is_hidden` is set, a version with a future
        timestamp hides the write, so even a retry replaces all versions.
        """
        if versions and is_superseded(versions, self.sibling):
            self.blind, self.beyond = False, NOTHING_SEEN
            return
        if self.again and not is_hidden:
            versions = predecessors(versions, self.request, self.started_at_ms)
            clock = with_dots(NOTHING_SEEN, (version.dot for version in versions))
        self.beyond = join(self.beyond, clock)
        self.sibling = carrying(self.sibling, versions)

    def is_too_late_to_rewrite(self, now_ms: int) -> bool:
        """Return True if writing again could replace a value that was written after the client's call ended.

        This is possible after the deadline, and for a slow first attempt whose retry the record may have forgotten.
        """
        may_be_forgotten = not self.again and len(self.sibling.gone) >= GONE_MAX
        return now_ms >= self.deadline_at_ms or (may_be_forgotten and now_ms - self.began_ms >= WRITE_WAIT_MS_MAX)

    def count(self, replica: NodeId) -> None:
        """Record an acknowledgement already added to `got`, and subtract it again if it represents no further copy."""
        self.acknowledged = (*self.acknowledged, replica)
        if self.owing:
            self.owing -= {replica}
        if self.hints and self._is_no_further_copy(replica):
            self.got -= 1
        if self.primary and replica not in self.hints:
            self.by_owners += 1

    def forget_answers(self) -> None:
        """Reset the fallbacks and acknowledgements before the write is sent again."""
        self.hints, self.own_hints, self.sets = NOBODY, (), ()
        self.acknowledged, self.owing, self.stood_for = (), frozenset(), frozenset()

    def take_back(self, replica: NodeId) -> None:
        """Discard the acknowledgement of a replica whose process has stopped, and recount the others."""
        self.owing |= {replica}
        others = [node for node in self.acknowledged if node != replica]
        self.by_owners -= sum(node not in self.hints for node in self.acknowledged) if self.primary else 0
        self.acknowledged, self.stood_for = (), frozenset()
        self.got = 1  # The coordinator's copy.
        for node in others:
            self.got += 1
            self.count(node)

    def _is_no_further_copy(self, replica: NodeId) -> bool:
        """Mark the owners that a replica represents as counted. Return True if all were counted already."""
        stands_for = self.hints.get(replica, (replica,))
        if self.stood_for.issuperset(stands_for):
            return True
        self.stood_for = self.stood_for.union(stands_for)
        return False

    @property
    def is_enough(self) -> bool:
        """True if the quorum is reached. A moving key needs a quorum of both its old and its new owners."""
        if self.sets:
            return self._reaches_all({self.coordinator, *self.acknowledged})
        return self.got >= self.needed and self.by_owners >= self.primary

    @property
    def lost(self) -> bool:
        """True if the write cannot reach its quorum even if every pending replica acknowledges."""
        if self.sets:
            return not self._reaches_all({self.coordinator, *self.acknowledged, *self.waiting})
        if self.got + len(self.waiting) < self.needed:
            return True
        may_come = sum(owner in self.waiting for owner in self.owners) if self.primary else 0
        return self.by_owners + may_come < self.primary

    def _reaches_all(self, nodes: set[NodeId]) -> bool:
        w, pw = self.quorum.needed, self.quorum.primary
        for owners in self.sets:
            direct = nodes.intersection(owners)
            copies = len(direct) + self._standing(nodes - direct, set(owners) - direct)
            if copies < min(w, len(owners)) or len(direct) < min(pw, len(owners)):
                return False
        return True

    def _standing(self, nodes: set[NodeId], missing: set[NodeId]) -> int:
        """Count the nodes that each store a hint for a different owner in `missing`, removing those owners."""
        count = 0
        for node in sorted(nodes):
            targets = self.own_hints if node == self.coordinator else self.hints.get(node, ())
            target = next((target for target in targets if target in missing), None)
            if target is not None:
                missing.discard(target)
                count += 1
        return count


def context_after(record: Record, sibling: Sibling, seen: Clock, request: bytes) -> Clock:
    """Return the writer's context after a write. It is the record's whole clock if no other sibling remains."""
    if sibling.request != request:
        return seen  # The writer has not seen the request that overwrote its value.
    if len(record.siblings) == 1:
        return record.clock
    if any(covers(seen, left.dot) for left in record.siblings if left.dot != sibling.dot):
        return with_dots(NOTHING_SEEN, (sibling.dot,))  # A delayed attempt must not cover the siblings that it kept.
    return with_dots(seen, (sibling.dot,))


def large(operation: Write, sibling: Sibling) -> LogEvent:
    """Return the warning for a write with an unusually large value or number of siblings."""
    size = {"siblings": operation.siblings, "bytes": len(sibling.value)}
    return LogEvent("record.large", fields_of_key(operation.key) | size, "warning")
