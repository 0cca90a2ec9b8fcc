"""The growth of a cluster that accepts data before its last nodes have started."""

from functools import partial
from random import Random

from zdynamo.protocol.client import ChangeMember
from zdynamo.simulation.faults.members import CHANGE_RETRY_MS, JOINING, once_receiving
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

WAIT_MS = 6_000  # Values expire, and tombstones are reaped, within this time.
CUT_OFF_UNTIL_MS = 14_000


def grow(faults: FaultSchedule, names: list[str], random: Random) -> None:
    """Start new nodes. They usually wait for `zdynamo join`, and are usually cut off once they receive partitions."""
    simulation = faults.simulation
    seeds = sorted(simulation.nodes)
    if random.choice((True, True, False)):
        faults.coverage["runs with waiting nodes"] += 1
        simulation.without_auto_join.update(names)
        faults.later(WAIT_MS, partial(_admit, simulation))
    faults.joined += len(names)
    for name in names:
        simulation.start(name, *seeds)
    if random.choice((True, True, False)):
        faults.later(*faults.inject("cut-off-join", partial(_cut_off, names=names)))


def _admit(simulation: Simulation) -> None:
    """Admit the waiting nodes from now on. Some are down, or lose the request in a fault."""
    for view in simulation.views:
        if view.me.status == "waiting":
            simulation.request(view.me.name, ChangeMember(bytes(16), "", view.me.id, "join"), lambda _: None)
    simulation.at(simulation.time_ms + CHANGE_RETRY_MS, _admit, simulation)


def _cut_off(faults: FaultSchedule, names: list[str]) -> ActiveFault:
    """Separate new nodes from the others once they receive partitions, and kill them before they reconnect."""
    faults.claim("links", JOINING, *names)
    simulation = faults.simulation
    links = between(names, simulation.disks.keys() - names)
    stop_waiting = once_receiving(simulation, names[0], partial(simulation.network.cut.update, links))

    def end() -> None:
        stop_waiting()
        for name in names:
            simulation.kill(name)
        simulation.network.cut -= links

    return ActiveFault(", ".join(names), CUT_OFF_UNTIL_MS, end)
