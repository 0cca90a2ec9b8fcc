"""Who owns which partition in the next layout (paper 6.2, strategy 3): as few copies as can be are moved.

Each member is due a share of all copies by its weight (`due_shares.py`). The places of whoever has gone are filled by
those who are short of their share. Then copies go from members with more than their share, rounded up, to members with
less than theirs, rounded down. Where zones forbid that, others hand on in between, by the shortest chain there is.

One node works this out, and the layout carries it. Members are meant by their place in the layout.

How many partitions each member is due: its share by weight, as far as zones and distinct owners allow.

A member can own a partition once, so no share is above the number of partitions. Zones bind too: where they are
enough for all copies, a zone holds at most one copy of each partition; where they are fewer, at least one.
"""

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Sequence
from fractions import Fraction
from math import ceil, floor

from zdynamo.core.ring.ring import draw
from zdynamo.protocol.cluster import LayoutMember, NodeId


def due_shares(members: Sequence[LayoutMember], partitions: int, copies: int) -> list[Fraction]:
    """The copies due to each member: proportional to weights, but for who meets a bound; the rest share the rest."""
    enough_zones = len({member.zone for member in members}) >= copies
    dues = [Fraction()] * len(members)

    def share(among: Iterable[int], total: int) -> None:
        left, weight_left = Fraction(total), sum(members[index].weight for index in among)
        for index in sorted(among, key=lambda index: -members[index].weight):  # who may exceed the bound comes first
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
    """By partition the places in `members` of N distinct owners, or of all members if they are fewer.

    `present`: the owners until now; () if there are none. `away`: members that keep what they own, and are given more
    only where there are no others.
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
    """Groups of owners that are changed step by step."""

    def __init__(
        self, groups: list[list[int]], members: Sequence[LayoutMember], copies: int, closed: frozenset[int]
    ) -> None:
        """`closed`: who is given more only if it has to be."""
        self.groups = groups
        self._closed = closed
        self.dues = [float(due) for due in due_shares(members, len(groups), copies)]
        self._copies = copies
        self._ids = [member.id for member in members]
        self._zones = [member.zone for member in members]
        self._zones_min = min(copies, len(set(self._zones)))  # of each group
        self._held: list[dict[int, None]] = [{} for _ in members]  # by member, partitions in the order they came
        for partition, group in enumerate(groups):
            for member in group:
                self._held[member][partition] = None

    def spread_over_zones(self) -> None:
        """Take out owners where there are too many, or too few zones: zones and N may have changed."""
        for partition, group in enumerate(self.groups):
            while len(group) > self._copies or not self._can_spread(group):
                zones = [self._zones[member] for member in group]
                twice = [member for member in group if zones.count(self._zones[member]) > 1] or group
                self._take_out(partition, max(twice, key=self._excess))

    def fill(self) -> None:
        """Give each empty place to whoever lacks most and may have it; drawn by lot, so that all share with all."""
        for partition, group in enumerate(self.groups):
            while len(group) < self._copies:
                able = [member for member in range(len(self._ids)) if self._fits(partition, member)]
                able = [member for member in able if member not in self._closed] or able
                least = min(map(self._excess, able))
                tied = [member for member in able if self._excess(member) == least]
                self._put_in(partition, min(tied, key=lambda member: draw(self._ids[member], partition)))

    def level(self) -> None:
        """Until nobody has more than its due rounded up, or less than that rounded down, or no chain leads there."""
        self._hand_over()
        while any(self._hand_on(more, less) for more, less in ((ceil, floor), (ceil, ceil), (floor, floor))):
            pass

    def _hand_over(self) -> None:
        """What goes straight from a member with too much to one with too little, which is nearly all."""
        among = "".join(self._ids)
        order = sorted(range(len(self.groups)), key=lambda partition: draw(among, partition))  # other ones each time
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
        """Bring one copy from a member with more than its due to one with less; whether there is a chain."""
        givers = [member for member, due in enumerate(self.dues) if len(self._held[member]) > more(due)]
        takers = {at for at, due in enumerate(self.dues) if len(self._held[at]) < less(due)} - self._closed
        handed: dict[int, tuple[int, int]] = {}  # by member: who hands it which partition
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
        """Whether the group can still come to be in as many zones as it has to."""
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
    """Each group behind the one that is to coordinate: as before if it is the same, else who leads least of its due."""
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
