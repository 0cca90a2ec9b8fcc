"""Layouts, the numbered tables of partition owners, and the transitions between them.

Ownership changes in three steps, so that read and write quorums with R + W > N always overlap:

taking    New owners copy the data and receive all writes. The old owners serve reads.
leaving   New owners have all data and serve reads. Old owners still receive writes, for nodes on the previous layout.
rest      All nodes know the new owners. The old owners hand off their remaining records.
"""

from collections.abc import Callable, Collection, Iterable
from itertools import pairwise

import msgspec
import xxhash

from zdynamo.core.ring.assignment import next_owners
from zdynamo.protocol.cluster import FIRST, Constants, Layout, LayoutMember, LayoutStep, NodeId

_encode = msgspec.msgpack.Encoder().encode

NUMBER_MAX = 2**53  # Higher than any real layout number.

Table = tuple[tuple[int, ...], ...]  # For each partition, indexes into the layout's members.


def first_layout(members: Iterable[LayoutMember], constants: Constants, number: int = FIRST) -> Layout:
    """Return the layout for a cluster without data. The order of `members` does not affect the result."""
    ordered = tuple(sorted(members))
    return build_layout(number, "rest", ordered, next_owners((), ordered, constants.partitions, constants.n))


def change_to(
    desired: Iterable[LayoutMember], layout: Layout, constants: Constants, away: Collection[NodeId] = ()
) -> Layout:
    """Return the layout that starts moving ownership to `desired`, given one in which no partition is moving.

    If no data has to move, the result is final. Previous owners remain members, because they may still store
    records. `away` lists the members that cannot receive partitions now.
    """
    ordered = tuple(sorted(desired))
    chosen = next_owners(layout.owners, ordered, constants.partitions, constants.n, away)
    members = tuple(sorted({member.id: member for member in (*layout.members, *ordered)}.values()))
    index_of = {member.id: index for index, member in enumerate(members)}
    old = tuple(tuple(index_of[owner] for owner in owners) for owners in layout.owners)
    new = tuple(tuple(index_of[ordered[index].id] for index in places) for places in chosen)
    others = tuple(() if set(new[index]) == set(places) else new[index] for index, places in enumerate(old))
    if not any(others):
        return build_layout(layout.number + 1, "rest", members, new)
    return build_layout(layout.number + 1, "taking", members, old, others)


def with_reads_moved(layout: Layout) -> Layout:
    """Return the next layout of a rebalance: new owners serve reads, and old owners still receive writes."""
    pairs = list(zip(layout.places, layout.others, strict=True))
    readers = tuple(other or places for places, other in pairs)
    others = tuple(places if other else () for places, other in pairs)
    return build_layout(layout.number + 1, "leaving", layout.members, readers, others)


def at_rest(layout: Layout) -> Layout:
    """Return the final ring layout of a rebalance, keeping only the owners that serve reads."""
    return build_layout(layout.number + 1, "rest", layout.members, layout.places)


def roll_back(partitions: Collection[int], layout: Layout, number: int = 0) -> Layout:
    """Return the layout without the moves of these partitions. By default it has the next number."""
    others = tuple(() if index in partitions else new for index, new in enumerate(layout.others))
    number = number or layout.number + 1
    if not any(others):
        return build_layout(number, "rest", layout.members, layout.places)
    return build_layout(number, "taking", layout.members, layout.places, others)


def without(is_gone: Callable[[NodeId], bool], layout: Layout) -> Layout:
    """Return the next layout, with no moves and without the `is_gone` members, which must own no partitions."""
    kept = [index for index, member in enumerate(layout.members) if not is_gone(member.id)]
    index_of = {before: index for index, before in enumerate(kept)}
    members = tuple(layout.members[index] for index in kept)
    table = tuple(tuple(index_of[index] for index in places) for places in layout.places)
    return build_layout(layout.number + 1, "rest", members, table)


def is_valid_layout(layout: Layout, constants: Constants) -> bool:
    """Return True if a received layout is well formed.

    Members must be sorted and unique, each replica set must have at most N distinct owners, and the digest must match.
    """
    ids = [member.id for member in layout.members]
    others = layout.others or ((),) * constants.partitions
    return (
        1 <= layout.number < NUMBER_MAX
        and all(one < other for one, other in pairwise(ids))
        and all(member.weight >= 1 for member in layout.members)
        and len(layout.places) == len(others) == constants.partitions
        and all(places and _are_distinct(places, len(ids), constants.n) for places in layout.places)
        and all(_are_distinct(places, len(ids), constants.n) for places in others)
        and (layout.step == "rest") == (not any(others))
        and layout == build_layout(layout.number, layout.step, layout.members, layout.places, layout.others)
    )


def build_layout(
    number: int, step: LayoutStep, members: tuple[LayoutMember, ...], places: Table, others: Table = ()
) -> Layout:
    """Build a layout and compute its digest."""
    digest = xxhash.xxh3_64_intdigest(_encode((number, step, members, places, others)))
    return Layout(number, digest, step, members, places, others)


def _are_distinct(places: tuple[int, ...], members: int, replicas: int) -> bool:
    return len(places) == len({*places}) <= replicas and all(0 <= index < members for index in places)
