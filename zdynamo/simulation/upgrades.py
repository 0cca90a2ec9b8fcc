"""Starts some runs at the oldest feature level, and finalizes their upgrade under faults."""

from collections.abc import Iterator
from random import Random

from zdynamo.protocol.client import ClientAnswer, FinalizeStarted, FinalizeUpgrade
from zdynamo.protocol.levels import NEWEST, NEWEST_LEVEL, OLDEST
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.simulator import Simulation

OLDEST_SHARE = 0.4  # The share of runs that start at the oldest level.
RETRY_MS = 500  # Finalizing is refused while a member is down or partitions move, so the operator repeats it.


class SimulatedUpgrade:
    """The operator of a cluster that may have been created by the previous release."""

    def __init__(self, simulation: Simulation, random: Random, pace: float = 1) -> None:
        """Choose the level of the new cluster. `pace` scales the retry interval."""
        self._simulation = simulation
        self._random = random
        self._retry_ms = int(RETRY_MS * pace)
        self._has_ended = False
        self.accepted_ms: int | None = None  # When a node first accepted the request to finalize.
        if random.random() < OLDEST_SHARE:
            simulation.bootstrap_level = OLDEST

    def begin(self, within_ms: int) -> None:
        """From a random time until `end`, request to finalize whenever a node is below the newest level."""
        simulation = self._simulation
        self._has_ended = False
        if simulation.bootstrap_level != NEWEST:
            simulation.at(simulation.time_ms + self._random.randint(0, within_ms), self._finalize)

    def end(self) -> None:
        self._has_ended = True

    def _finalize(self) -> None:
        simulation = self._simulation
        if self._has_ended:
            return
        if any(finalized(simulation)):
            request = FinalizeUpgrade(self._random.randbytes(16), "", NEWEST_LEVEL)
            simulation.request(self._random.choice(sorted(simulation.nodes)), request, self._on_response)
        simulation.at(simulation.time_ms + self._retry_ms, self._finalize)

    def _on_response(self, response: ClientAnswer) -> None:
        if isinstance(response, FinalizeStarted) and self.accepted_ms is None:
            self.accepted_ms = self._simulation.time_ms


def finalized(simulation: Simulation) -> Iterator[Violation]:
    """Check that every running member has stored the newest feature level."""
    for name, node in sorted(simulation.nodes.items()):
        if node.view and node.disk.kept.level != NEWEST:
            yield Violation("progress", f"the upgrade is not finalized: {name} has {node.disk.kept.level}")
