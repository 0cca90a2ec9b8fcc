"""Who owns which partition before and after a change of members, and who is to own the data at all."""

from collections import Counter

from zdynamo.protocol.client import Topology
from zdynamo.protocol.cluster import Layout, LayoutMember, NodeId, Owners


def owners_before_and_after(layout: Layout) -> tuple[Owners, Owners]:
    """By partition who owns it before the change that is under way, and after it; the same when there is none."""
    readers = layout.owners
    others = tuple(other or owners for other, owners in zip(layout.other_owners or readers, readers, strict=True))
    return (others, readers) if layout.step == "leaving" else (readers, others)


def partitions_owned(table: Owners) -> Counter[NodeId]:
    """Of how many partitions each node has a copy."""
    return Counter(owner for owners in table for owner in owners)


def wanted_owners(topology: Topology) -> list[LayoutMember]:
    """Who is to own the data: whoever wishes it, and is there or has been an owner before."""
    present = topology.layout.voters
    return sorted(
        each.record.in_layout
        for each in topology.members
        if each.record.status == "member" and (each.state == "alive" or each.record.id in present)
    )


def leavers(topology: Topology) -> set[NodeId]:
    """Who is to own none of it any more."""
    return {member.record.id for member in topology.members if member.record.status == "leaving"}


def is_due(topology: Topology) -> bool:
    """Whether other members are to own the data than do, or have another zone or weight by now."""
    present = topology.layout.voters
    owning = [member for member in topology.layout.members if member.id in present]
    return not topology.is_forming and wanted_owners(topology) != owning
