"""Starts some runs with only an old release's features enabled, and finalizes their upgrade under faults."""

from collections.abc import Iterator
from random import Random

from zdynamo.protocol.client import FinalizeUpgrade
from zdynamo.protocol.levels import NEWEST, NEWEST_LEVEL, FeatureLevel
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.simulator import Simulation

OLD_CLUSTER_RATIO = 0.2  # The share of runs that start at the oldest level.
RETRY_MS = 1_000  # Finalizing is refused while a member is down, so the operator repeats it.


class SimulatedUpgrade:
    """The operator of a cluster that may have been created by an earlier release."""

    def __init__(self, simulation: Simulation, random: Random) -> None:
        self._simulation = simulation
        self._random = random
        if random.random() < OLD_CLUSTER_RATIO:
            simulation.bootstrap_level = FeatureLevel()

    def begin(self, for_ms: int) -> None:
        """If the cluster needs an upgrade, try to finalize it repeatedly, from a random time until `for_ms` pass."""
        simulation = self._simulation
        if simulation.bootstrap_level != NEWEST:
            for after_ms in range(self._random.randint(0, for_ms), for_ms, RETRY_MS):
                simulation.at(simulation.time_ms + after_ms, self._finalize)

    def _finalize(self) -> None:
        node = self._random.choice(sorted(self._simulation.disks))
        request = FinalizeUpgrade(self._random.randbytes(16), "", NEWEST_LEVEL)
        self._simulation.request(node, request, lambda _: None)


def one_level(simulation: Simulation) -> Iterator[Violation]:
    """Check that all nodes have stored the same feature level, and that no upgrade is partly finalized."""
    levels = {name: node.disk.kept.level for name, node in simulation.nodes.items()}
    if len({number for level in levels.values() for number in (level.active, level.prepared)}) > 1:
        yield Violation("one-view", f"finalizing is incomplete: {levels}")
