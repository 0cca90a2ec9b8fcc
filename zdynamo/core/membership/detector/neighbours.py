"""Selects the members that a node in a large cluster monitors continuously.

All members are arranged in a circle in which the zones alternate. A node monitors its nearest available members on both
sides, so every member has monitors, including monitors in other zones. Nodes need not agree on the circle, because each
node subscribes to the heartbeats that it expects.
"""

from collections import Counter
from collections.abc import Sequence

from zdynamo.protocol.cluster import MemberRecord, NodeId


def circle_from(me: NodeId, members: Sequence[MemberRecord]) -> list[NodeId]:
    """Return the other members in circle order, starting after `me`. `members` must be sorted by ID."""
    sizes, ranks = Counter(member.zone for member in members), Counter[str]()
    positions = {}
    for member in members:
        positions[member.id] = (ranks[member.zone] + 0.5) / sizes[member.zone], member.zone
        ranks[member.zone] += 1
    circle = sorted(positions, key=positions.__getitem__)
    index = circle.index(me)
    return circle[index + 1 :] + circle[:index]


def nearest(circle: Sequence[NodeId], count: int) -> tuple[NodeId, ...]:
    """Return at most `count` members, half from each end of a result of `circle_from`. `count` must be even."""
    return tuple(sorted({*circle[: count // 2], *circle[-count // 2 :]}))
