"""Starts most runs at an earlier feature level, and finalizes their upgrade under faults. Most then convert."""

from collections.abc import Iterator
from random import Random

from zdynamo.protocol.client import ClientAnswer, ConvertPlacement, FinalizeStarted, FinalizeUpgrade
from zdynamo.protocol.levels import NEWEST, NEWEST_LEVEL, FeatureLevel
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.simulator import Simulation

RETRY_MS = 1_000  # Finalizing is refused while a member is down, so the operator repeats it.
CONVERSION_SHARE = 0.75  # Of the upgraded clusters. The others keep their scattered placement.


class SimulatedUpgrade:
    """The operator of a cluster that may have been created by an earlier release."""

    def __init__(self, simulation: Simulation, random: Random, oldest_level: int, pace: float = 1) -> None:
        """Choose the level of the new cluster, which is at least `oldest_level`. `pace` scales the retry interval."""
        self._simulation = simulation
        self._random = random
        self._retry_ms = int(RETRY_MS * pace)
        level = random.randint(oldest_level, NEWEST_LEVEL)
        simulation.bootstrap_level = FeatureLevel(level, level)
        self.accepted_ms: int | None = None  # When a node first accepted the request to finalize.
        self._is_abandoned = False
        self._converts_until_ms = 0

    def begin(self, within_ms: int) -> None:
        """If the cluster needs an upgrade, start to finalize it at a random time, and retry until that succeeds."""
        simulation = self._simulation
        if simulation.bootstrap_level != NEWEST:
            simulation.at(simulation.time_ms + self._random.randint(0, within_ms), self._finalize)
            if self._random.random() < CONVERSION_SHARE:
                self._converts_until_ms = simulation.time_ms + within_ms

    def finished(self, simulation: Simulation) -> Iterator[Violation]:
        """Check that every node has stored the newest feature level."""
        for name, disk in sorted(simulation.disks.items()):
            if disk.kept.level != NEWEST:
                yield Violation("progress", f"the upgrade is not finalized: {name} has {disk.kept.level}")

    def abandon(self) -> None:
        """Send no more requests."""
        self._is_abandoned = True

    def _finalize(self) -> None:
        simulation = self._simulation
        if self._is_abandoned or not any(self.finished(simulation)):
            return
        request = FinalizeUpgrade(self._random.randbytes(16), "", NEWEST_LEVEL)
        simulation.request(self._random.choice(sorted(simulation.disks)), request, self._on_response)
        simulation.at(simulation.time_ms + self._retry_ms, self._finalize)

    def _on_response(self, response: ClientAnswer) -> None:
        if isinstance(response, FinalizeStarted) and self.accepted_ms is None:
            self.accepted_ms = self._simulation.time_ms
            self._convert()

    def _convert(self) -> None:
        """Request neighbour placement repeatedly while the faults last."""
        simulation = self._simulation
        if not self._is_abandoned and simulation.time_ms < self._converts_until_ms:
            request = ConvertPlacement(self._random.randbytes(16), "")
            simulation.request(self._random.choice(sorted(simulation.disks)), request, lambda _: None)
            simulation.at(simulation.time_ms + self._retry_ms, self._convert)


def one_level(simulation: Simulation) -> Iterator[Violation]:
    """Check that all nodes have stored the same feature level, and that no upgrade is partly finalized."""
    levels = {name: node.disk.kept.level for name, node in simulation.nodes.items()}
    if len({number for level in levels.values() for number in (level.active, level.prepared)}) > 1:
        yield Violation("one-view", f"finalizing is incomplete: {levels}")
