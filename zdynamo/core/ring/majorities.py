"""The majorities of linearizable buckets: what counts as one, and which partitions lack one."""

from collections.abc import Collection, Container, Mapping, Sequence
from typing import NamedTuple

from zdynamo.core.ring.ring import ring_of
from zdynamo.protocol.cluster import Consistency, Layout, NodeId


class MissingMajorities(NamedTuple):
    """The partitions without a voting majority, by cause."""

    down: list[int]  # A majority can vote again once the unavailable owners return.
    incomplete: list[int]  # Too few owners have complete data, even if all unavailable ones do.

    @property
    def partitions(self) -> list[int]:
        return sorted(self.down + self.incomplete)


def consistency_of(bucket: str, layout: Layout) -> Consistency:
    """Return the consistency model of the named bucket."""
    return next((each.consistency for each in layout.buckets if each.settings.name == bucket), "eventual")


def majority_of(owners: Sequence[NodeId]) -> int:
    return len(owners) // 2 + 1


def overlapping(owners: int, w: int) -> int:
    """Return N-W+1, the number of owners that include one of any `w`."""
    return owners - min(w, owners) + 1


def is_majority(nodes: Container[NodeId], owners: Sequence[NodeId]) -> bool:
    """Return True if `nodes` contains more than half of the owners."""
    return sum(owner in nodes for owner in owners) >= majority_of(owners)


def missing_majorities(
    layout: Layout, not_voting: Mapping[NodeId, Collection[int]], removed: Collection[NodeId] = ()
) -> MissingMajorities:
    """Return the partitions without a voting majority. There are none unless a linearizable bucket is active.

    Args:
        not_voting: For each available node, the owned partitions in which it cannot vote. Other nodes count as down.
        removed: The members that were removed permanently.
    """
    missing = MissingMajorities([], [])
    if not layout.has_linearizable("active"):
        return missing
    abstentions = {node: frozenset(partitions) for node, partitions in not_voting.items() if node not in removed}
    if not any(abstentions.values()) and layout.member_ids.issubset(abstentions):
        return missing
    ring = ring_of(layout)
    for partition in range(len(layout.places)):
        sets = ring.voting_sets(partition)
        voters = {node for node, partitions in abstentions.items() if partition not in partitions}
        if all(is_majority(voters, owners) for owners in sets):
            continue
        may_return = set(sets[0]).difference(abstentions, removed)
        (missing.down if is_majority(voters | may_return, sets[0]) else missing.incomplete).append(partition)
    return missing
