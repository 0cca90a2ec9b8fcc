"""Finds the members that delay a layout change, because they are unavailable or report an obstacle."""

from collections.abc import Iterator

from msgspec import Struct

from zdynamo.protocol.cluster import NodeId
from zdynamo.stats.ownership import leavers, owners_before_and_after, wanted_owners
from zdynamo.stats.snapshot import ClusterSnapshot, by_name

OBSTACLES = {
    "rebalance.leave_waits": "needed to keep N replicas",
    "rebalance.lacks_space": "disk full",
    "rebalance.stalled": "no progress",
}


class Absentee(Struct):
    """Somebody who is waited for."""

    name: str
    state: str  # The member's state, "silent" if it is alive but did not respond, or a value of `OBSTACLES`.
    for_ms: int | None  # for about so long; None: not known


def absentees(snapshot: ClusterSnapshot, busy: set[NodeId]) -> Iterator[Absentee]:
    """Yield the members that delay the change. `busy` contains the members with unfinished transfers."""
    needed = busy | leavers(snapshot.topology) | _voters(snapshot) | _takers_to_be(snapshot) | _former_owners(snapshot)
    needed |= _targets_of_leavers(snapshot)
    for member in by_name(snapshot.topology):
        id, state = member.record.id, member.state
        if id in needed and (state != "alive" or id in snapshot.errors):
            yield Absentee(member.record.name, state if state != "alive" else "silent", _away_ms(id, snapshot))
        elif (id in needed or snapshot.topology.layout.step == "rest") and (obstacle := _obstacle(id, snapshot)):
            yield Absentee(member.record.name, obstacle, None)


def _obstacle(node: NodeId, snapshot: ClusterSnapshot) -> str:
    counters = snapshot.descriptions[node].counters if node in snapshot.descriptions else {}
    return next((reason for gauge, reason in OBSTACLES.items() if counters.get(gauge)), "")


def _voters(snapshot: ClusterSnapshot) -> set[NodeId]:
    """The owners, if too few are there to decide on the next layout."""
    layout = snapshot.topology.layout
    return set() if layout.may_change(_alive(snapshot), snapshot.topology.removed) else layout.voters


def _takers_to_be(snapshot: ClusterSnapshot) -> set[NodeId]:
    """Who stays when somebody goes, if all are needed for N copies; else who is away takes nothing over."""
    topology = snapshot.topology
    wanted = {member.id for member in wanted_owners(topology)}
    if topology.layout.step != "rest" or topology.layout.voters <= wanted:
        return set()
    return wanted if len(wanted & _alive(snapshot)) < min(topology.constants.n, len(wanted)) else set()


def _former_owners(snapshot: ClusterSnapshot) -> set[NodeId]:
    """Of partitions where too few of them are there to give what they hold, or to know who answers reads now."""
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
    """For whom somebody holds something who leaves."""
    told = [snapshot.descriptions[node] for node in leavers(snapshot.topology) if node in snapshot.descriptions]
    return {hints.target for node in told for hints in node.hints}


def _alive(snapshot: ClusterSnapshot) -> set[NodeId]:
    return {member.record.id for member in snapshot.topology.members if member.state == "alive"}


def _away_ms(node: NodeId, snapshot: ClusterSnapshot) -> int | None:
    """Since when others hold what it misses; that begins soon after it has gone, if there is anything."""
    hints = (hints for each in snapshot.descriptions.values() for hints in each.hints if hints.target == node)
    return max((each.held_ms for each in hints if each.held_ms >= 0), default=None)
