"""Base types for faults."""

import random
from collections.abc import Callable
from typing import Annotated, ClassVar

from msgspec import Meta, Struct

from fault_tests.faults.cluster import ChaosCluster, Facility
from fault_tests.relay.links import ImpairedLink

Positive = Annotated[float, Meta(gt=0, le=1e6)]
NonNegative = Annotated[float, Meta(ge=0, le=1e12)]
Share = Annotated[float, Meta(ge=0, le=1)]


class FaultSkipped(Exception):
    """The fault cannot currently be injected. The message states the reason."""


class ActiveFault(Struct):
    """An injected fault that has not been cleared."""

    what: str  # Human-readable description.
    end: Callable[[], None] = lambda: None
    down: str = ""  # The node that all other nodes should mark down.
    links: list[ImpairedLink] = []  # Impaired for the duration of the fault.


class Targets(Struct):
    """Chooses the nodes for concurrent faults, so that no node is the victim of two."""

    cluster: ChaosCluster
    rng: random.Random
    taken: set[str]  # Nodes already chosen in this step.

    def victim(self) -> str:
        """Choose an unaffected node, always sparing at least one. Raises: FaultSkipped."""
        free = [name for name in self.cluster.names if name not in self.taken]
        if len(free) < 2:
            raise FaultSkipped("too few unaffected nodes remain")
        victim = self.rng.choice(free)
        self.taken.add(victim)
        return victim

    def zone(self) -> list[str]:
        """Choose all nodes of an unaffected zone. Without zones, choose one node. Raises: FaultSkipped."""
        zones = {name: self.cluster.child(name).zone for name in self.cluster.names}
        if not all(zones.values()):
            return [self.victim()]
        free = sorted({*zones.values()} - {zones[name] for name in self.taken})
        if not free:
            raise FaultSkipped("no unaffected zone remains")
        chosen = self.rng.choice(free)
        victims = [name for name, zone in zones.items() if zone == chosen]
        self.taken.update(victims)
        return victims

    def remaining(self) -> list[str]:
        """Choose every unaffected node."""
        free = [name for name in self.cluster.names if name not in self.taken]
        self.taken.update(free)
        return free

    def all_nodes(self) -> list[str]:
        """Choose every node. Raises: FaultSkipped."""
        if self.taken:
            raise FaultSkipped("a fault of all nodes cannot be combined with another fault, or with a soak")
        self.taken.update(self.cluster.names)
        return self.cluster.names


class Fault(Struct, forbid_unknown_fields=True, kw_only=True):
    """A kind of fault, with its settings."""

    nodes_min: ClassVar[int] = 2
    needs: ClassVar[Facility | None] = None
    may_crash_node: ClassVar[bool] = False  # Whether the fault may cause a node to exit.

    weight: Positive = 1.0

    def inject(self, targets: Targets) -> ActiveFault:
        """Inject the fault. Raises: FaultSkipped."""
        raise NotImplementedError
