"""A write in progress, and what its writer has seen when it is done."""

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
    """A write in progress. `got` counts copies: an owner and the fallback that stands in for it are one in the end."""

    answer_type = ReplicaStored
    owners: Sequence[NodeId] = ()  # the other owners that it is sent to
    hints: Mapping[NodeId, tuple[NodeId, ...]] = NOBODY  # fallbacks that it is sent to, and for whom each holds it
    own_hints: tuple[NodeId, ...] = ()  # for whom the coordinator holds it itself
    quorum = Quorum(1)  # as it is wanted
    needed = 1  # W, as far as there are owners
    primary = 0  # how many of those have to be owners
    by_owners = 0  # answers that came from owners
    acknowledged: tuple[NodeId, ...] = ()  # by whom, until the client has its answer
    owing: frozenset[NodeId] = frozenset()  # who had, and has to once more: it is waited for, wherever it is
    stood_for: frozenset[NodeId] = frozenset()  # owners for whom an answer stands, if any is held for
    coordinator: NodeId = ""  # this and the next are known where the key changes hands
    sets: tuple[tuple[NodeId, ...], ...] = ()  # its owners until now, and those to be: W of each are needed
    sibling: Sibling
    blind = False  # written over what the coordinator knew: once more if the replicas know more
    started_at_ms = 0  # If not zero, this is a retry without a context, and it replaces values up to this wall time.
    rewritten = False
    resent: tuple[NodeId, ...] = ()  # to whom it had to be sent again under a later reaping round
    changed = True
    prolongs = False  # it brings a longer life, and nothing that is new
    conflicted = False  # it has met another that its writer had not seen
    siblings = 0  # in the record as it was written
    clock = NOTHING_SEEN  # of that record
    beyond = NOTHING_SEEN  # what replicas hold that the record does not cover
    context = NOTHING_SEEN  # what the client's next write may cover

    def __init__(
        self, origin: Origin, request: bytes, key: bytes, deadline_at_ms: int, *, lww: bool, again: bool
    ) -> None:
        self.origin = origin
        self.request = request
        self.key = key
        self.deadline_at_ms = deadline_at_ms
        self.due_ms = deadline_at_ms  # when to replace who is silent, or give up
        self.lww = lww  # a first attempt covers whatever its coordinator knows
        self.again = again  # a second or later attempt: it covers only what its context names

    def want(self, quorum: Quorum) -> None:
        self.quorum = quorum
        self.needed, self.primary = quorum.needed, quorum.primary

    def choose_all(self, owners: tuple[NodeId, ...]) -> None:
        """The usual case: this node and all the other owners take it."""
        self.owners, self.waiting, self.got = owners, set(owners), 1
        self.needed = min(self.needed, len(owners) + 1)
        if self.quorum.primary:
            self.primary, self.by_owners = min(self.quorum.primary, len(owners) + 1), 1

    def is_in(self, record: Record) -> bool:
        """Whether a record has seen it. A copy may have gone away since, and another client's be there by now."""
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
        """It has acknowledged, and `got` says so; it may be no copy of its own, or more than that."""
        self.acknowledged = (*self.acknowledged, replica)
        if self.owing:
            self.owing -= {replica}
        if self.hints and self._is_no_further_copy(replica):
            self.got -= 1
        if self.primary and replica not in self.hints:
            self.by_owners += 1

    def forget_answers(self) -> None:
        """It is written once more: who takes it, and who has, is open again."""
        self.hints, self.own_hints, self.sets = NOBODY, (), ()
        self.acknowledged, self.owing, self.stood_for = (), frozenset(), frozenset()

    def take_back(self, replica: NodeId) -> None:
        """An acknowledgement belongs to a process, and that has ended: count the others alone."""
        self.owing |= {replica}
        others = [node for node in self.acknowledged if node != replica]
        self.by_owners -= sum(node not in self.hints for node in self.acknowledged) if self.primary else 0
        self.acknowledged, self.stood_for = (), frozenset()
        self.got = 1  # the coordinator
        for node in others:
            self.got += 1
            self.count(node)

    def _is_no_further_copy(self, replica: NodeId) -> bool:
        """Whether all owners for whom it answers have been answered for."""
        stands_for = self.hints.get(replica, (replica,))
        if self.stood_for.issuperset(stands_for):
            return True
        self.stood_for = self.stood_for.union(stands_for)
        return False

    @property
    def is_enough(self) -> bool:
        """Whether W have it; while the key changes hands, W of its owners until now and W of those to be."""
        if self.sets:
            return self._reaches_all({self.coordinator, *self.acknowledged})
        return self.got >= self.needed and self.by_owners >= self.primary

    @property
    def lost(self) -> bool:
        """Whether those that are still waited for are too few."""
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
        """How many of these nodes hold it for another of the missing owners each."""
        count = 0
        for node in sorted(nodes):
            targets = self.own_hints if node == self.coordinator else self.hints.get(node, ())
            target = next((target for target in targets if target in missing), None)
            if target is not None:
                missing.discard(target)
                count += 1
        return count


def context_after(record: Record, sibling: Sibling, seen: Clock, request: bytes) -> Clock:
    """What a writer has seen after its write: all of the record if nothing else is left in it."""
    if sibling.request != request:
        return seen  # another has written over it since, and that the writer has not seen
    if len(record.siblings) == 1:
        return record.clock
    if any(covers(seen, left.dot) for left in record.siblings if left.dot != sibling.dot):
        return with_dots(NOTHING_SEEN, (sibling.dot,))  # a late attempt: it stands beside what it would have covered
    return with_dots(seen, (sibling.dot,))


def large(operation: Write, sibling: Sibling) -> LogEvent:
    """For the log: a value or a number of siblings that costs more than a store like this is made for."""
    size = {"siblings": operation.siblings, "bytes": len(sibling.value)}
    return LogEvent("record.large", fields_of_key(operation.key) | size, "warning")
