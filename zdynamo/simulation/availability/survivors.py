"""Checks that the other nodes serve while one stays down, although the cluster has not recovered from its faults.

The keys of the probes are stored before the random faults. When those end, one node is killed, and the others often
lose power. The survivors must be ready once they have noticed, and serve every call after their wait for that node.
"""

from contextlib import suppress
from functools import partial
from typing import Any

from zdynamo.admin.readiness import clock_problems, readiness_problems
from zdynamo.protocol.client import DescribeCluster, DescribeNode, NodeDescription, Topology
from zdynamo.simulation.availability.phase import NOTICED_MS, PREPARED_MS, SPREAD_MS, AvailabilityPhase
from zdynamo.simulation.availability.quorums import has_quorum
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.cluster_invariants import owners_by_partition
from zdynamo.simulation.faults.kinds import KINDS
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.faults.sites import take_down
from zdynamo.simulation.faults.snapshots import DETECTED_WITHIN_MS
from zdynamo.simulation.node import SimulatedNode

STAYS_DOWN = "stays-down"
PROMISED_MS = 60_000  # The manual's limit on the wait for a missing owner.


class SurvivorsPhase(AvailabilityPhase):
    """A node that stays down after the random faults of a run, and the clients that must not depend on it."""

    def keep_one_down(self) -> None:
        """Kill a node, check the others, and start it again. Call this immediately after the faults have ended."""
        simulation = self._simulation
        faults = self._faults
        if faults.reversions:  # [exemption: reverted-node]
            simulation.run(DETECTED_WITHIN_MS)
        cuts = [each for each in POWER_CUTS.items() if self._random.random() < 0.5]
        for name, kind in cuts:
            with suppress(FaultSkipped):
                _, restore_power = faults.inject(name, kind)
                restore_power()
        _, end = faults.inject(STAYS_DOWN, KINDS["kill"])
        simulation.run_until(lambda: len(faults.down & simulation.disks.keys()) == 1)  # `slow-start` may not be over.
        simulation.run(NOTICED_MS)
        self._check_survivors()
        end()

    def _check_survivors(self) -> None:
        simulation = self._simulation
        self.counts["runs with a node that stays down"] += 1
        victims = self._faults.damaged
        self._without_data = {
            name for name, node in simulation.nodes.items() if name.rstrip("'") in victims and _lacks_data(node)
        }
        layout = simulation.newest_layout
        if layout and len(layout.voters) == 1 < len(layout.members):  # [exemption: sole-owner]
            running = {name for name, node in simulation.nodes.items() if node.disk.kept.node in layout.member_ids}
            self._without_data |= running if len(running) == 1 else set()
        for name in sorted(simulation.nodes):
            self._check_ready(name)
        partitions = (each for node in simulation.nodes.values() for each in node.node.replica.partitions.values())
        if any(each.had_only_power_cut for each in partitions):  # [exemption: power-returns]
            self.counts["runs with a node that stays down after a power cut"] += 1
            simulation.run(PROMISED_MS)
        self._connect()
        self._required.abandon()  # The first get of each client may lack its quorum.
        self._schedule_calls(after_ms=SPREAD_MS)
        simulation.run(2 * SPREAD_MS)
        self._until([self._required.finished], PREPARED_MS)
        self._close()

    def _check_ready(self, name: str) -> None:
        """Check that a node is ready, if it has its data and reaches a majority of some partition's owners."""
        simulation = self._simulation
        has_majority = partial(has_quorum, simulation, name, quorum="majority", without=self._without_data)
        if not any(map(has_majority, owners_by_partition(simulation))):
            return
        responses: dict[type, Any] = {}
        for request in (DescribeCluster(bytes(16), ""), DescribeNode(bytes(16), "")):
            simulation.request(name, request, lambda response: responses.update({type(response): response}))
        simulation.run_until(lambda: len(responses) == 2)
        description = responses[NodeDescription]
        for problem in readiness_problems(responses[Topology], description) + clock_problems(description):
            self.violations.append(Violation("availability", f"{name} is not ready while a node is down: {problem}"))


def _lacks_data(node: SimulatedNode) -> bool:
    """Return True if a node has not recovered from the loss of fsynced records or votes."""
    partitions = node.node.replica.partitions
    return not node.is_caught_up or partitions.rounds_lost or not all(each.knows_round for each in partitions.values())


def _reboot_all(faults: FaultSchedule) -> ActiveFault:
    """Cut the power of all machines. They must recover, but keep every commit, so the other checks need no excuse."""
    names = sorted(faults.simulation.nodes)
    take_down(faults, names)
    return ActiveFault("all nodes", 0, partial(faults.up_all, names))


POWER_CUTS = {"power-cut": KINDS["power-cut"], "blackout": _reboot_all}
