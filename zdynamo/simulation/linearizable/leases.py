"""Checks that a lease ends within twice its duration while nodes keep restarting."""

from bisect import bisect_right
from math import ceil, inf
from random import Random

from zdynamo.client.api.steps import Pause, Steps
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.simulator import Simulation

SAMPLE_MS = 10
RUNNING_MS = (600, 900)  # The time between two restarts.


class MajorityTime:
    """The time in which every key has a majority of running owners, whichever nodes they are."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._samples_ms: list[int] = []  # The ends of such intervals of `SAMPLE_MS`.
        simulation.at(simulation.time_ms, self._sample)

    def after(self, start_ms: int, for_ms: int) -> float:
        """Return when this much of that time had passed since `start_ms`, or infinity if it has not."""
        index = bisect_right(self._samples_ms, start_ms) + ceil(for_ms / SAMPLE_MS)
        return self._samples_ms[index] if index < len(self._samples_ms) else inf

    def _sample(self) -> None:
        simulation = self._simulation
        running = sum(bool(node.view) and not node.paused for node in simulation.nodes.values())
        if 2 * (len(simulation.disks) - running) < min(simulation.n, len(simulation.disks)):
            self._samples_ms.append(simulation.time_ms)
        simulation.at(simulation.time_ms + SAMPLE_MS, self._sample)


def keep_restarting(faults: FaultSchedule, random: Random, majority: MajorityTime, for_ms: int) -> Steps:
    """Restart the processes or machines of one node, of each in turn, or of all together, for this majority time."""
    simulation = faults.simulation
    names, began_ms = sorted(simulation.nodes), simulation.time_ms
    groups = random.choice(([[random.choice(names)]], [[name] for name in names], [names]))
    while majority.after(began_ms, for_ms) == inf:
        groups.append(groups.pop(0))
        running = [name for name in groups[0] if name in simulation.nodes]  # A node may have left.
        for name in running:
            random.choice((simulation.kill, simulation.cut_power))(name)
        faults.up_all(running)
        yield Pause(random.randint(*RUNNING_MS))
