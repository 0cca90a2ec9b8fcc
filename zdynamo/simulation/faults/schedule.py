"""What goes wrong, and when: a seeded schedule of named faults, two at a time, each with a beginning and an end.

Copies are lost only as the promises allow: W-1 of them at most. So a disk is lost, an old copy is restored or power is
cut only while fewer than W-1 nodes are away, are being lost, or have not yet got back what they lost before.
"""

from collections.abc import Callable, Mapping
from random import Random

from msgspec import Struct

from zdynamo.protocol.cluster import NodeId
from zdynamo.simulation.checks.cluster_invariants import all_own
from zdynamo.simulation.checks.history import ClockError
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation

LANES = 2  # faults at a time
LOOK_MS = 500  # between looks for processes that have stopped by themselves
EARLY = 0.3  # how often a backup of the founder is one that knows only the first layout
AGAIN_MS = 200  # after which a lane that found nothing to break looks again

End = Callable[[], None]


class FaultRecord(Struct):
    """A fault that has happened, or goes on."""

    name: str
    what: str
    begin_ms: int
    end_ms: int = -1  # -1: it goes on


class ActiveFault(Struct):
    """A fault that has just begun."""

    what: str
    for_ms: int
    end: End


class FaultSkipped(Exception):
    """No fault of this kind can begin now."""


FaultKind = Callable[["FaultSchedule"], ActiveFault]  # begins one, or raises FaultSkipped


class FaultSchedule:
    """Begins and ends faults by chance, and knows what is broken now."""

    def __init__(self, simulation: Simulation, random: Random, kinds: Mapping[str, FaultKind], *, losses: int) -> None:
        """`kinds`: those that may happen, by name; `losses`: copies that may be lost at a time."""
        self.simulation = simulation
        self.random = random
        self.log: list[FaultRecord] = []
        self.clock_errors: list[ClockError] = []
        self.down: set[str] = set()  # kept down by a fault
        self.put_back: list[tuple[str, int]] = []  # nodes whose machine was put back to a snapshot, and when
        self.replaced_awake: list[tuple[int, int]] = []  # The intervals in which a replaced node was running.
        self.early: dict[str, tuple[int, Disk]] = {}  # as they were under the first layout, and when that was
        self._kinds = kinds
        self._losses = losses
        self.losing: set[str] = set()  # nodes of which a copy is being lost
        self.joined = 0  # nodes, one after the other
        self.leaving: set[str] = set()  # nodes that have been told to leave
        self.gone: dict[str, NodeId] = {}  # nodes that were removed, and whose copies may not be replaced yet
        self._taken: set[str] = set()  # what faults touch that go on
        self._beginning: list[str] = []  # what of it belongs to the fault that begins now
        self._pending: list[End] = []  # how faults end, and what follows after that
        self._until_ms = 0

    def begin(self, for_ms: int) -> None:
        """Let faults happen for so long."""
        self._until_ms = self.simulation.time_ms + for_ms
        for _ in range(LANES if self._kinds else 0):
            self.simulation.at(self.simulation.time_ms + self.random.randrange(1_000), self._next)
        self._look()

    def end_all(self) -> None:
        """End all faults, and start whoever is down."""
        self._until_ms = 0
        while self._pending:
            self._pending[0]()
        simulation = self.simulation
        simulation.network.heal()
        simulation.clock_skew_ms.clear()
        self.revive()

    def revive(self) -> None:
        """Start whoever has stopped and is not kept down."""
        for name in sorted(self.simulation.disks):
            if name not in self.simulation.nodes and name not in self.down:
                self.up(name)

    def up(self, name: str, *, first: bool = False) -> None:
        """Restart a node. If `first` is true, the node is the first of its own seeds."""
        self.down.discard(name)
        self.losing.discard(name)
        if name in self.simulation.nodes:
            return
        if name in self.leaving and self._has_left(name):  # and its disk broke with its last words
            self.simulation.lose_disk(name)
            return
        others = (other for other in sorted(self.simulation.disks) if other != name)
        self.simulation.start(name, *([name] if first else []), *others)

    def _has_left(self, name: str) -> bool:
        views = [node.view for node in self.simulation.nodes.values() if node.view is not None]
        return bool(views) and not any(member.record.name == name for view in views for member in view.members)

    def lose(self, name: str) -> None:
        """Note that a copy is lost with this node, which is down as of now."""
        self.down.add(name)
        self.losing.add(name)

    def later(self, after_ms: int, do: End) -> None:
        """Do it then, or at once when all faults end."""

        def once() -> None:
            if once in self._pending:
                self._pending.remove(once)
                do()

        self._pending.append(once)
        self.simulation.at(self.simulation.time_ms + after_ms, once)

    def backup(self, name: str, *, snapshot: bool = False) -> tuple[int, Disk]:
        """Copy a disk as it is, or as it was under the first layout; returns of which time it is, and the copy."""
        at_ms, disk = self.simulation.time_ms, self.simulation.disks[name]
        if name in self.early and self.random.random() < EARLY:
            at_ms, disk = self.early[name]
        return at_ms, disk.copy(snapshot=snapshot)

    def is_known(self, name: str) -> bool:
        """Whether another node that is there has heard of the present start of this one."""
        views = {node.name: node.view for node in self.simulation.nodes.values() if node.view is not None}
        if name not in views:
            return False
        me = views.pop(name).me
        known = (member.record for view in views.values() for member in view.members)
        return any((record.id, record.generation) == (me.id, me.generation) for record in known)

    def claim(self, *names: str) -> None:
        """Let no other fault touch these as long as the one goes on that begins now. Raises: FaultSkipped."""
        if not self._taken.isdisjoint(names):
            raise FaultSkipped
        self._taken.update(names)
        self._beginning += names

    def victim(self, *, losing: bool = False) -> str:
        """Draw a node that is up and that no other fault has. Raises: FaultSkipped."""
        free = sorted(name for name in self.simulation.nodes if name not in self._taken)
        if not free or (losing and not self.may_lose()):
            raise FaultSkipped
        victim = self.random.choice(free)
        self.claim(victim)
        return victim

    def may_lose(self) -> int:
        """How many more copies may go of all that W replicas have acknowledged."""
        nodes, names = self.simulation.nodes, self.simulation.disks
        if not any(all_own(self.simulation)):
            known = {member.id for node in nodes.values() if node.view for member in node.view.layout.members}
            self.gone = {name: node for name, node in self.gone.items() if node in known}
        if len({node.view.cluster for node in nodes.values() if node.view}) > 1:
            return 0  # a rival cluster is whole, and has nothing of it
        lost = {name for name in names if name not in nodes or name in self.losing or not _is_whole(nodes[name])}
        return max(0, self._losses - len(lost | self.gone.keys()))

    def span(self, low_ms: int, high_ms: int) -> int:
        return self.random.randint(low_ms, high_ms)

    def _next(self) -> None:
        """Begin a fault of some kind, if there is any that can begin."""
        simulation = self.simulation
        if simulation.time_ms >= self._until_ms:
            return
        kind = self.random.choice(list(self._kinds))
        claims: list[str] = []
        self._beginning = claims
        try:
            active = self._kinds[kind](self)
        except FaultSkipped:
            self._taken.difference_update(claims)
            simulation.at(simulation.time_ms + AGAIN_MS, self._next)
            return
        record = FaultRecord(kind, active.what, simulation.time_ms)
        self.log.append(record)

        def end() -> None:
            active.end()
            self._taken.difference_update(claims)
            record.end_ms = simulation.time_ms
            simulation.at(simulation.time_ms + self.span(0, 2_000), self._next)

        self.later(active.for_ms, end)

    def _look(self) -> None:
        if self.simulation.time_ms < self._until_ms:
            self.revive()
            self.simulation.at(self.simulation.time_ms + LOOK_MS, self._look)


def _is_whole(node: SimulatedNode) -> bool:
    """Whether the node has got back all that it may have lost."""
    partitions, placement = node.node.replica.partitions, node.node.placement
    if placement is None:  # it has not looked yet what it may have lost
        return False
    lost = any(not partitions[number].taken_under for number in partitions.recovering)
    return not lost and not partitions.rounds_lost
