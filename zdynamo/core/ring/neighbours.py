"""Neighbour placement: the members form a circle, and each partition is stored on adjacent members (paper 4.3).

Each member covers an *arc* of the circle that is as long as its target share, and N arcs overlap at every point.
The owners change only where an arc ends, so there are about as many owner sets as members, and a member shares data
only with its neighbours. With six equal members and N = 3:

    a  d  d  d  a  a
    b  b  e  e  e  b
    c  c  c  f  f  f

Each column is an owner set. The member that is in the middle of its arc is the first owner. A partition has no fixed
place on the circle: it goes to the set that already stores most of its replicas.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from zdynamo.protocol.cluster import NodeId

DECAY = 0.6  # The weight of an owner on the circle, relative to its successor, in the choice of the next owner.
EPSILON = 1e-6  # In partitions. Smaller differences are rounding errors.
SEARCH_STEPS_MAX = 60_000  # Bounds the search for the best starting point, which runs on the router thread.

Group = tuple[int, ...]  # The indexes of a partition's owners.


class Shares(NamedTuple):
    """The requirements for a table."""

    partitions: int
    replicas: int
    targets: Sequence[float]  # By member.
    zones: Sequence[str]  # By member.
    zone_replicas_min: int
    zone_replicas_max: int


def circle_of(table: Sequence[Sequence[NodeId]]) -> list[NodeId]:
    """Return the order of the owners on the circle: each shares the most partitions with those just before it."""
    shared: dict[NodeId, Counter[NodeId]] = defaultdict(Counter)
    for owners in table:
        for owner in owners:
            shared[owner].update(owners)
    closeness = dict.fromkeys(sorted(shared), 0.0)  # Of the owners that have no place yet.
    circle = []
    while closeness:
        last = max(closeness, key=closeness.__getitem__)
        circle.append(last)
        del closeness[last]
        for owner in closeness:
            closeness[owner] = closeness[owner] * DECAY + shared[owner][last] / shared[owner][owner]
    return circle


def arrange(before: Sequence[Sequence[int]], circle: Sequence[int], shares: Shares) -> list[Group]:
    """Return the neighbour placement that moves the fewest replicas. `circle` has the members that keep their order."""
    members = len(shares.targets)
    old_sets = len(set(map(frozenset, before)))
    trial_steps = members * max(members, old_sets)  # Each new owner set is compared with each old one.
    trials = max(1, min(len(circle), SEARCH_STEPS_MAX // trial_steps))
    tables = []
    for trial in range(trials):
        start = trial * len(circle) // trials
        for zones in dict.fromkeys((tuple(shares.zones), ("",) * len(shares.zones))):  # The old order may still suit.
            order = _with_new_members([*circle[start:], *circle[:start]], shares._replace(zones=zones))
            tables.append(_match(before, _Sweep(order, shares).owner_sets()))
    return min(tables, key=lambda table: count_moves(before, table))


def count_moves(before: Sequence[Sequence[int]], after: Sequence[Sequence[int]]) -> int:
    """Return the number of replicas that must be copied."""
    return sum(member not in old for old, new in zip(before, after, strict=True) for member in new)


def _with_new_members(circle: list[int], shares: Shares) -> list[int]:
    """Return the circle of all members. New members are spread evenly within their zone, and zones alternate."""
    new = sorted(set(range(len(shares.zones))).difference(circle))
    zones = list(dict.fromkeys(shares.zones[member] for member in circle + new))
    positions = {}
    for rank, zone in enumerate(zones):
        places: dict[int, float] = {}
        for members in (circle, new):
            in_zone = [member for member in members if shares.zones[member] == zone]
            places |= {member: (index + 0.5) / len(in_zone) for index, member in enumerate(in_zone)}
        total = sum(shares.targets[member] for member in places)
        covered = 0.0
        for member in sorted(places, key=places.__getitem__):
            positions[member] = (covered + shares.targets[member] * rank / len(zones)) / total
            covered += shares.targets[member]
    return sorted(positions, key=positions.__getitem__)


@dataclass
class _Arc:
    member: int
    length: float  # The part that the sweep has not passed.
    covered: float = 0.0  # The length of the member's whole arc behind the sweep.


class _Sweep:
    """Goes once around the circle, and at each point chooses the next N arcs that the zones allow.

    A member or zone that needs all the remaining length to reach its target is chosen out of turn. Every target is
    therefore met, whatever the weights and zones.
    """

    def __init__(self, circle: list[int], shares: Shares) -> None:
        self._shares = shares
        self._remaining = float(shares.partitions)
        self._needs = list(shares.targets)  # By member.
        self._zone_needs: dict[str, float] = defaultdict(float)
        for zone, target in zip(shares.zones, shares.targets, strict=True):
            self._zone_needs[zone] += target
        self._arcs = [_Arc(member, shares.targets[member]) for member in circle]
        for rank, arc in enumerate(self._arcs[: shares.replicas - 1], start=1):  # These arcs begin before the start.
            arc.covered = arc.length * (1 - rank / shares.replicas)
            arc.length -= arc.covered
            self._arcs.append(_Arc(arc.member, arc.covered))

    def owner_sets(self) -> Counter[Group]:
        """Return the number of partitions of each owner set."""
        sets: Counter[Group] = Counter()
        while unassigned := int(self._remaining + 0.5 + EPSILON):
            arcs = self._choose()
            length = min(self._limits(arcs))
            arcs.sort(key=lambda arc: abs((arc.covered + length / 2) / self._shares.targets[arc.member] - 0.5))
            self._advance(arcs, length)
            sets[tuple(arc.member for arc in arcs)] += unassigned - int(self._remaining + 0.5 + EPSILON)
        return +sets

    def _choose(self) -> list[_Arc]:
        """Choose the members that cannot wait, then those whose zone cannot wait, and then the next ones."""
        chosen: dict[int, _Arc] = {}
        counts: Counter[str] = Counter()
        urgent = [arc for arc in self._arcs if self._needs[arc.member] > self._remaining - EPSILON]
        for arcs, bound in ((urgent, self._most), (self._arcs, self._fewest), (self._arcs, self._most)):
            bounds = {zone: bound(zone) for zone in self._zone_needs}
            for arc in arcs:
                zone = self._shares.zones[arc.member]
                if len(chosen) < self._shares.replicas and arc.member not in chosen and counts[zone] < bounds[zone]:
                    chosen[arc.member] = arc
                    counts[zone] += 1
        return list(chosen.values())

    def _fewest(self, zone: str) -> int:
        return self._shares.zone_replicas_min if self._slack(zone) > EPSILON else self._shares.zone_replicas_max

    def _most(self, zone: str) -> int:
        return self._shares.zone_replicas_max if self._surplus(zone) > EPSILON else self._shares.zone_replicas_min

    def _slack(self, zone: str) -> float:
        """Return the replicas that the zone could still store beyond its target."""
        return self._remaining * self._shares.zone_replicas_max - self._zone_needs[zone]

    def _surplus(self, zone: str) -> float:
        """Return the replicas that the zone still needs beyond its minimum in each partition."""
        return self._zone_needs[zone] - self._remaining * self._shares.zone_replicas_min

    def _limits(self, arcs: list[_Arc]) -> Iterator[float]:
        """Yield the lengths after which an arc ends, or another member or a zone can wait no longer."""
        chosen = {arc.member for arc in arcs}
        yield from (arc.length for arc in arcs)
        yield self._remaining - max(
            (self._needs[arc.member] for arc in self._arcs if arc.member not in chosen), default=0
        )
        counts = Counter(self._shares.zones[member] for member in chosen)
        for zone in self._zone_needs:
            if unused := self._shares.zone_replicas_max - counts[zone]:
                yield self._slack(zone) / unused
            if extra := counts[zone] - self._shares.zone_replicas_min:
                yield self._surplus(zone) / extra

    def _advance(self, arcs: list[_Arc], length: float) -> None:
        self._remaining -= length
        for arc in arcs:
            arc.length -= length
            arc.covered += length
            self._needs[arc.member] -= length
            self._zone_needs[self._shares.zones[arc.member]] -= length
        self._arcs = [arc for arc in self._arcs if arc.length > EPSILON]


def _match(before: Sequence[Sequence[int]], vacancies: Counter[Group]) -> list[Group]:
    """Assign the partitions to the owner sets, beginning with the pairs that have the most members in common."""
    waiting = defaultdict(list)
    for partition, owners in enumerate(before):
        waiting[frozenset(owners)].append(partition)
    pairs = [(old, group) for old in waiting for group in vacancies]
    pairs.sort(key=lambda pair: -len(pair[0].intersection(pair[1])))
    groups: list[Group] = [()] * len(before)
    for old, group in pairs:
        while waiting[old] and vacancies[group]:
            groups[waiting[old].pop()] = group
            vacancies[group] -= 1
    return groups
