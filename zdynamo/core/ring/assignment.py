"""Assignment of partitions to owners for the next layout, moving as few replicas as possible (paper 6.2, strategy 3).

Each member has a target share of all replicas, proportional to its weight. A member owns a partition at most once, so
no share exceeds the number of partitions. With at least as many zones as replicas, a zone has at most one replica of
each partition. With fewer zones, it has at least one.

Vacancies left by departed members are filled by the members furthest below their targets. Replicas then move from
members above their target (rounded up) to members below theirs (rounded down). If zones forbid a direct move, the
shortest chain of moves through other members is used.

One node computes the assignment, and the layout distributes it. Members are identified by their index in the layout.
"""

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Sequence
from fractions import Fraction
from math import ceil, floor

from zdynamo.core.ring.ring import draw
from zdynamo.protocol.cluster import LayoutMember, NodeId


def due_shares(members: Sequence[LayoutMember], partitions: int, copies: int) -> list[Fraction]:
    """Return each member's target number of replicas, proportional to its weight within the member and zone bounds."""
    enough_zones = len({member.zone for member in members}) >= copies
    dues = [Fraction()] * len(members)

    def share(among: Iterable[int], total: int) -> None:
        left, weight_left = Fraction(total), sum(members[index].weight for index in among)
        for index in sorted(among, key=lambda index: -members[index].weight):  # Cap the heaviest members first.
            dues[index] = min(Fraction(partitions), left * members[index].weight / weight_left)
            left, weight_left = left - dues[index], weight_left - members[index].weight

    free, total = _by_zone(members, range(len(members))), partitions * copies
    while free:
        share([index for zone in free for index in zone], total)
        sums = [sum((dues[index] for index in zone), Fraction()) for zone in free]
        bound = [due > partitions if enough_zones else due < partitions for due in sums]
        if not any(bound):
            break
        for zone in (zone for zone, is_bound in zip(free, bound, strict=True) if is_bound):
            share(zone, partitions)
            total -= partitions
        free = [zone for zone, is_bound in zip(free, bound, strict=True) if not is_bound]
    return dues


def _by_zone(members: Sequence[LayoutMember], among: Iterable[int]) -> list[list[int]]:
    zones: dict[str, list[int]] = {}
    for index in among:
        zones.setdefault(members[index].zone, []).append(index)
    return list(zones.values())


def next_owners(
    present: Sequence[Sequence[NodeId]],
    members: Sequence[LayoutMember],
    partitions: int,
    n: int,
    away: Collection[NodeId] = (),
) -> tuple[tuple[int, ...], ...]:
    """Return, for each partition, the indexes in `members` of N distinct owners, or of all members if there are fewer.

    `present` lists the current owners, and is empty for a new cluster. Members in `away` receive additional partitions
    only if no other member can.
    """
    places = {member.id: place for place, member in enumerate(members)}
    before = [[places[owner] for owner in owning if owner in places] for owning in present] or [[]] * partitions
    closed = frozenset(places[node] for node in away if node in places)
    plan = _Plan([*map(list, before)], members, min(n, len(members)), closed)
    plan.spread_over_zones()
    plan.fill()
    plan.level()
    return tuple(map(tuple, _led(plan.groups, before, plan.dues)))


Rounding = Callable[[float], int]


class _Plan:
    """The replica set of each partition, adjusted one move at a time."""

    def __init__(
        self, groups: list[list[int]], members: Sequence[LayoutMember], copies: int, closed: frozenset[int]
    ) -> None:
        """Start from `groups`. Members in `closed` receive additional partitions only as a last resort."""
        self.groups = groups
        self._closed = closed
        self.dues = [float(due) for due in due_shares(members, len(groups), copies)]
        self._copies = copies
        self._ids = [member.id for member in members]
        self._zones = [member.zone for member in members]
        self._zones_min = min(copies, len(set(self._zones)))  # Zones that each replica set must span.
        self._held: list[dict[int, None]] = [{} for _ in members]  # Each member's partitions, in insertion order.
        for partition, group in enumerate(groups):
            for member in group:
                self._held[member][partition] = None

    def spread_over_zones(self) -> None:
        """Remove owners from replica sets that are too large or span too few zones, as N or zones may have changed."""
        for partition, group in enumerate(self.groups):
            while len(group) > self._copies or not self._can_spread(group):
                zones = [self._zones[member] for member in group]
                twice = [member for member in group if zones.count(self._zones[member]) > 1] or group
                self._take_out(partition, max(twice, key=self._excess))

    def fill(self) -> None:
        """Fill each vacancy with the eligible member furthest below its target.

        Ties are broken by hash, so that every member shares partitions with every other member.
        """
        for partition, group in enumerate(self.groups):
            while len(group) < self._copies:
                able = [member for member in range(len(self._ids)) if self._fits(partition, member)]
                able = [member for member in able if member not in self._closed] or able
                least = min(map(self._excess, able))
                tied = [member for member in able if self._excess(member) == least]
                self._put_in(partition, min(tied, key=lambda member: draw(self._ids[member], partition)))

    def level(self) -> None:
        """Move replicas until every member is within rounding of its target, or no chain of moves remains."""
        self._hand_over()
        while any(self._hand_on(more, less) for more, less in ((ceil, floor), (ceil, ceil), (floor, floor))):
            pass

    def _hand_over(self) -> None:
        """Move replicas directly from members above their target to members below it. Nearly all moves are direct."""
        among = "".join(self._ids)
        order = sorted(range(len(self.groups)), key=lambda partition: draw(among, partition))  # Varies by membership.
        least = [floor(due) for due in self.dues]
        for partition in order:
            takers = [at for at, held in enumerate(self._held) if len(held) < least[at] and at not in self._closed]
            if not takers:
                return
            giver = max(self.groups[partition], key=self._excess)
            able = [taker for taker in takers if self._fits(partition, taker, instead_of=giver)]
            if able and len(self._held[giver]) > ceil(self.dues[giver]):
                self._take_out(partition, giver)
                self._put_in(partition, min(able, key=self._excess))

    def _hand_on(self, more: Rounding, less: Rounding) -> bool:
        """Shift one replica along a chain from a member above its target to one below. Return False if none exists."""
        givers = [member for member, due in enumerate(self.dues) if len(self._held[member]) > more(due)]
        takers = {at for at, due in enumerate(self.dues) if len(self._held[at]) < less(due)} - self._closed
        handed: dict[int, tuple[int, int]] = {}  # Source member and partition, by receiving member.
        reached = set(givers)
        ahead = deque(givers)
        while ahead:
            giver = ahead.popleft()
            for partition in self._held[giver]:
                for taker in range(len(self._ids)):
                    if taker in reached or taker in self._closed or not self._fits(partition, taker, instead_of=giver):
                        continue
                    handed[taker] = (giver, partition)
                    if taker in takers:
                        self._carry_out(handed, taker)
                        return True
                    reached.add(taker)
                    ahead.append(taker)
        return False

    def _carry_out(self, handed: dict[int, tuple[int, int]], end: int) -> None:
        taker = end
        while taker in handed:
            giver, partition = handed[taker]
            self._take_out(partition, giver)
            self._put_in(partition, taker)
            taker = giver

    def _fits(self, partition: int, member: int, instead_of: int = -1) -> bool:
        group = [other for other in self.groups[partition] if other != instead_of]
        return member not in group and self._can_spread([*group, member])

    def _can_spread(self, group: list[int]) -> bool:
        """Return True if the replica set can still span the required number of zones once it is full."""
        return len({self._zones[member] for member in group}) + self._copies - len(group) >= self._zones_min

    def _excess(self, member: int) -> float:
        return len(self._held[member]) - self.dues[member]

    def _put_in(self, partition: int, member: int) -> None:
        self.groups[partition].append(member)
        self._held[member][partition] = None

    def _take_out(self, partition: int, member: int) -> None:
        self.groups[partition].remove(member)
        del self._held[member][partition]


def _led(groups: list[list[int]], before: list[list[int]], dues: Sequence[float]) -> list[list[int]]:
    """Put each replica set's preferred coordinator first.

    Unchanged sets keep their order. Otherwise choose the member that leads the fewest partitions relative to its
    target.
    """
    leads = Counter(was[0] for group, was in zip(groups, before, strict=True) if sorted(group) == sorted(was) != [])
    led = []
    for group, was in zip(groups, before, strict=True):
        if sorted(group) == sorted(was):
            led.append(was)
            continue
        leader = min(group, key=lambda member: (leads[member] / dues[member], member))
        leads[leader] += 1
        led.append([leader, *(member for member in group if member != leader)])
    return led
