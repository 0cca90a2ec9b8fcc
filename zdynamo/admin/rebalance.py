"""The progress of a rebalance, and the members that delay it by being unavailable or reporting an obstacle."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Literal

from msgspec import Struct, to_builtins

from zdynamo.admin.ownership import is_due, leavers, owners_before_and_after, wanted_owners
from zdynamo.admin.snapshot import ClusterSnapshot, by_name
from zdynamo.protocol.client import Topology
from zdynamo.protocol.cluster import NodeId

OBSTACLES = {
    "rebalance.leave_waits": "needed to keep N replicas",
    "rebalance.lacks_space": "disk full",
    "rebalance.stalled": "no progress",
}


class Blocker(Struct):
    """A member that delays the rebalance."""

    name: str
    state: str  # The member's state, "silent" if it is alive but did not respond, or a value of `OBSTACLES`.
    for_ms: int | None  # Approximate downtime, or None if unknown.


def absentees(snapshot: ClusterSnapshot, busy: set[NodeId]) -> Iterator[Blocker]:
    """Yield the members that delay the change. `busy` contains the members with unfinished transfers."""
    needed = busy | leavers(snapshot.topology) | _voters(snapshot) | _takers_to_be(snapshot) | _former_owners(snapshot)
    needed |= _targets_of_leavers(snapshot)
    for member in by_name(snapshot.topology):
        id, state = member.record.id, member.state
        if id in needed and (state != "alive" or id in snapshot.errors):
            yield Blocker(member.record.name, state if state != "alive" else "silent", _away_ms(id, snapshot))
        elif (id in needed or snapshot.topology.layout.step == "rest") and (obstacle := _obstacle(id, snapshot)):
            yield Blocker(member.record.name, obstacle, None)


def _obstacle(node: NodeId, snapshot: ClusterSnapshot) -> str:
    counters = snapshot.descriptions[node].counters if node in snapshot.descriptions else {}
    return next((reason for gauge, reason in OBSTACLES.items() if counters.get(gauge)), "")


def _voters(snapshot: ClusterSnapshot) -> set[NodeId]:
    """Return all owners if too few are alive to agree on the next layout, and an empty set otherwise."""
    layout = snapshot.topology.layout
    return set() if layout.may_change(_alive(snapshot), snapshot.topology.removed) else layout.voters


def _takers_to_be(snapshot: ClusterSnapshot) -> set[NodeId]:
    """Return the target owners if an owner is about to depart and too few of them are alive to keep N replicas.

    Otherwise unavailable members receive no partitions, so they delay nothing.
    """
    topology = snapshot.topology
    wanted = {member.id for member in wanted_owners(topology)}
    if topology.layout.step != "rest" or topology.layout.voters <= wanted:
        return set()
    return wanted if len(wanted & _alive(snapshot)) < min(topology.constants.n, len(wanted)) else set()


def _former_owners(snapshot: ClusterSnapshot) -> set[NodeId]:
    """Return the previous owners of moving partitions that have too few of them alive to complete this step.

    They are needed first as transfer sources, and then to acknowledge that reads have moved.
    """
    layout, told = snapshot.topology.layout, [node.statistics for node in snapshot.descriptions.values()]
    if not told or layout.step == "rest":
        return set()
    quorum = min(each.w if layout.step == "taking" else each.r for each in told)
    before, after = owners_before_and_after(layout)
    alive, found = _alive(snapshot), set[NodeId]()
    for old, new in zip(before, after, strict=True):
        if new != old and len(set(old) - alive) >= min(quorum, len(old)):
            found |= set(old)
    return found


def _targets_of_leavers(snapshot: ClusterSnapshot) -> set[NodeId]:
    """Return the nodes for which a leaving member stores hints."""
    told = [snapshot.descriptions[node] for node in leavers(snapshot.topology) if node in snapshot.descriptions]
    return {hints.target for node in told for hints in node.hints}


def _alive(snapshot: ClusterSnapshot) -> set[NodeId]:
    return {member.record.id for member in snapshot.topology.members if member.state == "alive"}


def _away_ms(node: NodeId, snapshot: ClusterSnapshot) -> int | None:
    """Estimate a node's downtime from how long hints have been stored for it. Return None if unknown."""
    hints = (hints for each in snapshot.descriptions.values() for hints in each.hints if hints.target == node)
    return max((each.held_ms for each in hints if each.held_ms >= 0), default=None)


# "due" precedes the layout steps "taking" and "leaving". In "clearing", leaving nodes hand off their remaining data.
Stage = Literal["due", "taking", "leaving", "clearing"]


class Change(Struct):
    """A rebalance, which lasts from the membership request until no leaving node stores any data."""

    stage: Stage
    copies: int  # Partition replicas to transfer.
    moved: int  # Completed transfers.
    takers: list[str]
    leavers: list[str]
    left_over: int  # Partitions that still have data on leaving nodes.
    hints: int  # Hints that remain on leaving nodes.
    waits_for: list[Blocker]


def change_of(snapshot: ClusterSnapshot) -> Change | None:
    """Return the current or pending rebalance, or None if there is none."""
    topology = snapshot.topology
    stage = _stage(topology)
    if stage is None:
        return None
    tasks, taking, leaving = _tasks(topology), _takers(topology), leavers(topology)
    lacking = {node: _lacking(node, copies, snapshot) for node, copies in tasks.items()}
    left = [snapshot.descriptions[node] for node in leaving if node in snapshot.descriptions]
    return Change(
        stage,
        copies=tasks.total(),
        moved=tasks.total() - sum(lacking.values()),
        takers=[member.record.name for member in by_name(topology) if member.record.id in taking],
        leavers=[member.record.name for member in by_name(topology) if member.record.id in leaving],
        left_over=sum(node.counters.get("partitions.left_over", 0) for node in left),
        hints=sum(hints.count for node in left for hints in node.hints),
        waits_for=list(absentees(snapshot, {node for node, copies in lacking.items() if copies})),
    )


def in_words(change: Change, *, counted: bool = True) -> str:
    """Summarize a rebalance and its blockers in one line. If `counted`, include the transfer counts."""
    said = []
    if change.stage == "due":
        said.append("rebalancing is about to start")
    elif change.stage == "clearing":
        said.append(f"{change.left_over} partitions and {change.hints} hints left to hand off")
    elif counted:
        said.append(f"{change.moved} of {change.copies} partition replicas transferred")
    if change.takers:
        said.append(f"receiving: {_listed(change.takers)}")
    if change.leavers:
        said.append(f"leaving: {_listed(change.leavers)}")
    if change.waits_for:
        said.append(f"waiting for {_listed(map(_absent, change.waits_for))}")
    return "; ".join(said)


def change_document(snapshot: ClusterSnapshot) -> dict[str, Any] | None:
    """Return the rebalance and its one-line summary as a JSON document, or None if there is none."""
    change = change_of(snapshot)
    return {**to_builtins(change), "says": in_words(change)} if change else None


def _stage(topology: Topology) -> Stage | None:
    step = topology.layout.step
    if step != "rest":
        return step
    return "due" if is_due(topology) else "clearing" if leavers(topology) else None


def _takers(topology: Topology) -> set[NodeId]:
    """Return the nodes that are receiving partitions or, before transfers start, the target owners that have none."""
    before, after = owners_before_and_after(topology.layout)
    if before == after:
        return {member.id for member in wanted_owners(topology)}.difference(*before)
    return {node for old, new in zip(before, after, strict=True) for node in set(new).difference(old)}


def _tasks(topology: Topology) -> Counter[NodeId]:
    """Count the partitions that each node must receive, or must send to the remaining owners if none replaces it."""
    members = {member.record.id for member in topology.members}
    tasks: Counter[NodeId] = Counter()
    for old, new in zip(*owners_before_and_after(topology.layout), strict=True):
        coming, going = sorted(set(new).difference(old)), sorted(set(old).difference(new))
        tasks.update(coming)
        tasks.update(node for node in going[len(coming) :] if node in members)
    return tasks


def _lacking(node: NodeId, copies: int, snapshot: ClusterSnapshot) -> int:
    """Return how many of a node's `copies` transfers it has not yet reported as complete."""
    layout, told = snapshot.topology.layout, snapshot.descriptions.get(node)
    if layout.step != "taking":
        return 0
    if told is None or told.statistics.digests.layout != layout.digest:
        return copies
    return min(copies, told.counters.get("partitions.taking_over", 0) + told.counters.get("partitions.given_up", 0))


def _absent(absentee: Blocker) -> str:
    minutes = (absentee.for_ms or 0) // 60_000
    state = "not responding" if absentee.state == "silent" else absentee.state
    return f"{absentee.name} ({state}{f' for {minutes} min' if minutes else ''})"


def _listed(names: Iterable[str]) -> str:
    *most, last = names
    return f"{', '.join(most)} and {last}" if most else last
