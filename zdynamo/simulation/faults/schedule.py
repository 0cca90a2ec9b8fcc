"""A seeded schedule that starts and ends faults, a few at a time.

The durability guarantee tolerates the loss of W-1 replicas. A fault that loses data, such as a lost disk, a stale copy
or a power cut, therefore starts only while fewer than W-1 nodes are down, losing data or still recovering.
[exemption: lost-copies]
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from random import Random

from msgspec import Struct

from zdynamo.core.ring.ring import ring_of
from zdynamo.protocol.cluster import Layout, NodeId
from zdynamo.protocol.identity import origin_of
from zdynamo.simulation.checks.cluster_invariants import all_own
from zdynamo.simulation.checks.history import ClockError
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation

LANES = 2  # Concurrent faults.
POLL_MS = 500  # Interval between checks for nodes that stopped themselves.
EARLIER_RATIO = 0.3  # The share of a node's backups that are one of its earlier copies, if it has any.
RETRY_MS = 200  # Delay before a lane retries after a skipped fault.
DATA_LOSSES = {  # The faults that can destroy a committed write on some disk.
    *("outage", "remove", "replace", "replaced-wakes", "site-loss", "lost-disk", "vote-and-lose-disk", "lost-majority"),
    *("power-cut", "truncated-log", "unreadable-range", "old-copy", "isolated-copy"),
    *("snapshot", "recent-snapshot", "memory-snapshot"),
}

End = Callable[[], None]


class FaultRecord(Struct):
    """The log entry of a past or active fault."""

    name: str
    what: str
    begin_ms: int
    end_ms: int = -1  # -1 while the fault is active.
    claims: list[str] = []  # The nodes and other resources that it reserved.


class ActiveFault(Struct):
    """An injected fault: its description, its duration and the callback that ends it."""

    what: str
    for_ms: int
    end: End = lambda: None


class FaultSkipped(Exception):
    """No fault of this kind can begin now."""


FaultKind = Callable[["FaultSchedule"], ActiveFault]  # Injects a fault, or raises FaultSkipped.


class FaultSchedule:
    """Starts and ends random faults, and tracks the resources that they affect."""

    def __init__(
        self,
        simulation: Simulation,
        random: Random,
        kinds: Mapping[str, FaultKind],
        *,
        losses: int,
        lanes: int = LANES,
        pace: float = 1,
    ) -> None:
        """Choose faults from `kinds`, with at most `losses` replicas lost at a time. `pace` scales their durations."""
        self.simulation = simulation
        self.random = random
        self.log: list[FaultRecord] = []
        self.coverage: Counter[str] = Counter()  # The rare events that faults have caused.
        self.clock_errors: list[ClockError] = []
        self.down: set[str] = set()  # kept down by a fault
        self.reversions: list[tuple[str, int]] = []  # Node name and time of each snapshot reversion.
        self.undeleted: set[tuple[str, bytes]] = set()  # Keys that a fault has put, with no acknowledged delete.
        self.replaced_awake: list[tuple[int, int]] = []  # The intervals in which a replaced node was running.
        self._copies: dict[tuple[str, str, NodeId], list[tuple[int, Disk]]] = {}
        self.wrote_alone: set[str] = set()  # Zones that have acknowledged a write without another zone.
        self._kinds = list(kinds.items())  # A kind that is listed several times is more frequent.
        self.losses = losses
        self._lanes = lanes
        self.pace = pace
        self.losing: set[str] = set()  # Nodes that an active fault causes to lose data.
        self.joined = 0  # The number of nodes added so far.
        self.leaving: set[str] = set()  # Nodes that are being decommissioned.
        self.gone: dict[str, NodeId] = {}  # Removed nodes whose replicas may not have been rebuilt yet.
        self._voter_ids: dict[NodeId, int] = {}  # Those that the layout names, or that an activation may name.
        self._claimed: set[str] = set()  # Resources claimed by active faults.
        self._new_claims: list[str] = []  # The claims of the fault that is starting.
        self._pending: list[End] = []  # Scheduled callbacks that continue or end faults.
        self._until_ms = 0

    def add_kinds(self, kinds: Mapping[str, FaultKind]) -> None:
        """Add kinds that together become about a third of the faults."""
        self._kinds += list(kinds.items()) * max(1, len(self._kinds) // max(1, 2 * len(kinds)))

    def begin(self, for_ms: int) -> None:
        """Inject faults for the next `for_ms` milliseconds."""
        self._until_ms = self.simulation.time_ms + for_ms
        for _ in range(self._lanes if self._kinds else 0):
            self.simulation.at(self.simulation.time_ms + int(self.random.randrange(1_000) * self.pace), self._next)
        self._poll()

    def end_all(self) -> None:
        """End all faults, and restart the nodes that are down."""
        self._until_ms = 0
        while self._pending:
            self._pending[0]()
        simulation = self.simulation
        simulation.network.heal()
        simulation.clock_skew_ms.clear()
        self.revive()

    def revive(self) -> None:
        """Restart every stopped node that no fault keeps down."""
        for name in sorted(self.simulation.disks):
            if name not in self.simulation.nodes and name not in self.down:
                self.up(name)

    def restart_all(self, clock_step_ms: int = 0) -> None:
        """Stop all nodes gracefully, step their clocks, and start them again."""
        for name in list(self.simulation.nodes):
            self.simulation.stop(name)
            self.down.discard(name)  # A restore may have started a node that a fault had removed.
        self.simulation.shared_clock_offset_ms += clock_step_ms
        self.revive()

    def up(self, name: str, *, first: bool = False) -> None:
        """Restart a node. If `first` is true, the node is the first of its own seeds."""
        self.down.discard(name)
        self.losing.discard(name)
        if name in self.simulation.nodes:
            return
        if name in self.leaving and self._has_left(name):  # The node left, but its final commit failed.
            self.simulation.lose_disk(name)
            return
        others = (other for other in sorted(self.simulation.disks) if other != name)
        self.simulation.start(name, *([name] if first else []), *others)

    def up_all(self, names: Iterable[str]) -> None:
        """Restart several nodes, in this order."""
        for name in names:
            self.up(name)

    def _has_left(self, name: str) -> bool:
        """Return True if all running nodes know of the removal, and the machine has not joined again with a new ID.

        A node that omits the member may never have met it.
        """
        disks = self.simulation.disks.values()
        ids = {record.id for disk in disks for record in disk.kept.records if record.name == name}
        views = self.simulation.views
        return bool(views and ids) and all(ids.issubset(view.removed) for view in views)

    def kill(self, name: str, *, losing: bool = False) -> None:
        """Kill a node, and keep it down until `up`. Pass `losing` if the fault destroys its data."""
        self.down.add(name)
        if losing:
            self.losing.add(name)
        self.simulation.kill(name)

    def lose(self, name: str) -> None:
        """Mark a node as down and as losing its data."""
        self.down.add(name)
        self.losing.add(name)

    def later(self, after_ms: int, do: End) -> None:
        """Run `do` once: after `after_ms`, or earlier if `end_all` is called."""

        def once() -> None:
            if once in self._pending:
                self._pending.remove(once)
                do()

        self._pending.append(once)
        self.simulation.at(self.simulation.time_ms + after_ms, once)

    def backup(self, name: str, *, snapshot: bool = False) -> tuple[int, Disk]:
        """Copy a node's disk as it is now, or sometimes as it was earlier. Return that time and the copy."""
        at_ms, disk = self.simulation.time_ms, self.simulation.disks[name]
        if self.copies_of(name) and self.random.random() < EARLIER_RATIO:
            at_ms, disk = self.random.choice(self.copies_of(name))
        return at_ms, disk.copy(snapshot=snapshot)

    def copies_of(self, name: str) -> list[tuple[int, Disk]]:
        """Return the list of a node's earlier snapshots and their times, under its present cluster and member ID."""
        kept = self.simulation.disks[name].kept
        return self._copies.setdefault((name, origin_of(kept.cluster), kept.node), [])

    def claim(self, *names: str) -> None:
        """Reserve resources for the duration of the starting fault. Raises FaultSkipped if any is already claimed."""
        if not self._claimed.isdisjoint(names):
            raise FaultSkipped
        self._claimed.update(names)
        self._new_claims += names

    def victim(self, *, losing: bool = False) -> str:
        """Reserve and return a random running node that no other fault uses. Raises FaultSkipped if there is none.

        Pass `losing` if the fault destroys data. It is then also skipped if no more replicas may be lost.
        """
        free = sorted(name for name in self.simulation.nodes if name not in self._claimed)
        if not free or (losing and not self.may_lose()):
            raise FaultSkipped
        victim = self.random.choice(free)
        self.claim(victim)
        return victim

    def may_lose(self) -> int:
        """Return how many more replicas may be lost without losing a write that W replicas acknowledged."""
        nodes, names = self.simulation.nodes, self.simulation.disks
        if self.simulation.views and not any(all_own(self.simulation)):
            known = {member.id for view in self.simulation.views for member in view.layout.members}
            self.gone = {name: node for name, node in self.gone.items() if node in known}
        if len({origin_of(view.cluster) for view in self.simulation.views}) > 1:
            return 0  # A node in a second cluster appears intact, but has none of the data.
        lost = {name for name in names if name not in nodes or name in self.losing or not _is_recovered(nodes[name])}
        lost |= self.gone.keys()
        view = self.simulation.newest_view
        if view is None:
            return 0
        layout = view.layout
        behind = {name for name, node in nodes.items() if node.view and node.view.layout.number < layout.number}
        lost |= behind & self.damaged  # Such a node may not know yet which partitions it lacks.
        owners = min(map(len, (*ring_of(layout).owners, *ring_of(layout).changing.values())))
        if not layout.has_linearizable("creating", "active"):
            return max(0, min(self.losses, owners - 1) - len(lost))  # [exemption: capped-quorums]
        return max(0, min(self.losses, (owners - 1) // 2) - len(lost | self._awaiting_readmission(layout)))

    def _awaiting_readmission(self, layout: Layout) -> set[str]:
        """Return the nodes that have lost their votes. A node that runs under an old layout may not know this yet."""
        current = {
            name: (node.disk.kept.node, node.node.replica.votes.voter_id)
            for name, node in self.simulation.nodes.items()
        }
        self._voter_ids = dict(layout.voter_ids) or dict(current.values()) | self._voter_ids
        return {name for name, (node, number) in current.items() if self._voter_ids.get(node, number) != number}

    def was_active(self, begin_ms: int, end_ms: int) -> bool:
        """Return True if a fault that has ended overlaps the interval."""
        return any(fault.begin_ms <= end_ms and begin_ms < fault.end_ms for fault in self.log)

    def data_losses_since(self, begin_ms: int) -> list[FaultRecord]:
        """Return the faults that can destroy data, and that ended at or after the given time."""
        return [fault for fault in self.log if fault.name in DATA_LOSSES and fault.end_ms >= begin_ms]

    @property
    def damaged(self) -> set[str]:
        """The nodes that may have lost fsynced data. A replacement, such as `a'`, is listed as its predecessor."""
        losses = (fault for fault in self.data_losses_since(0) if fault.name != "power-cut")
        return {name.rstrip("'") for fault in losses for name in fault.claims}

    def span(self, low_ms: int, high_ms: int) -> int:
        return int(self.random.randint(low_ms, high_ms) * self.pace)

    def inject(self, name: str, kind: FaultKind) -> tuple[int, End]:
        """Start and log a fault. Return its usual duration, and the function that ends it. Raises FaultSkipped."""
        claims: list[str] = []
        self._new_claims = claims
        try:
            active = kind(self)
        except FaultSkipped:
            self._claimed.difference_update(claims)
            raise
        record = FaultRecord(name, active.what, self.simulation.time_ms, claims=claims)
        self.log.append(record)

        def end() -> None:
            active.end()
            self._claimed.difference_update(claims)
            record.end_ms = self.simulation.time_ms

        return active.for_ms, end

    def attempt(self, name: str, kind: FaultKind) -> None:
        """Inject a fault for its usual duration, unless it is skipped."""
        with suppress(FaultSkipped):
            self.later(*self.inject(name, kind))

    def _next(self) -> None:
        """Start a random fault, or retry later if that fault is skipped."""
        simulation = self.simulation
        if simulation.time_ms >= self._until_ms:
            return
        try:
            for_ms, end_fault = self.inject(*self.random.choice(self._kinds))
        except FaultSkipped:
            simulation.at(simulation.time_ms + RETRY_MS, self._next)
            return

        def end() -> None:
            end_fault()
            simulation.at(simulation.time_ms + self.span(0, 2_000), self._next)

        self.later(for_ms, end)

    def _poll(self) -> None:
        if self.simulation.time_ms < self._until_ms:
            self.revive()
            self.simulation.at(self.simulation.time_ms + POLL_MS, self._poll)


def _is_recovered(node: SimulatedNode) -> bool:
    """Return True if the node has recovered all data that it may have lost."""
    partitions, placement = node.node.replica.partitions, node.node.placement
    if placement is None:  # The node has not checked for data loss yet.
        return False
    # An old copy can take its own partitions for new ones.
    lost = any(not partitions[number].taken_under or number in placement.read_here for number in partitions.recovering)
    return not lost and not (partitions.rounds_lost and partitions.can_learn_rounds) and node.is_caught_up
