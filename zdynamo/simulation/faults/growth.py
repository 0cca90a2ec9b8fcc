"""The growth of a cluster that accepts data before its last nodes have started."""

from functools import partial
from random import Random

from zdynamo.protocol.background import PartitionPage
from zdynamo.protocol.client import ChangeMember
from zdynamo.simulation.faults.members import CHANGE_RETRY_MS, JOINING, once_receiving
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule
from zdynamo.simulation.faults.votes import LOST_MAJORITY, lose_majority
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

WAIT_MS = 6_000  # Values expire, and tombstones are reaped, within this time.
CUT_OFF_UNTIL_MS = 14_000
CATCH_UP_MS = 200  # A new node usually gets its votes within this time.
ALONE_MS = 3_000  # By then, the sole owner has rolled the join back and accepted further writes.


def grow(faults: FaultSchedule, names: list[str], random: Random, *, may_erase: bool) -> None:
    """Start new nodes. They usually wait for `zdynamo join`, and are usually cut off once they receive partitions.

    If `may_erase` is true, a sole owner may instead roll their join back and then lose its disk.
    """
    simulation = faults.simulation
    seeds = sorted(simulation.nodes)
    erases = may_erase and len(seeds) == 1 and random.choice((True, False))
    if not erases and random.choice((True, True, False)):
        faults.coverage["runs with waiting nodes"] += 1
        simulation.without_auto_join.update(names)
        faults.later(int(WAIT_MS * faults.pace), partial(_admit, simulation))
    faults.joined += len(names)
    for name in names:
        simulation.start(name, *seeds)
    if erases:
        faults.attempt("abandoned-join", partial(_abandon_join, names=names))
        faults.later(ALONE_MS, partial(faults.attempt, LOST_MAJORITY, partial(lose_majority, ratio=1)))
    elif random.choice((True, True, False)):
        faults.attempt("cut-off-join", partial(_cut_off, names=names))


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

    return ActiveFault(", ".join(names), int(CUT_OFF_UNTIL_MS * faults.pace), end)


def _abandon_join(faults: FaultSchedule, names: list[str]) -> ActiveFault:
    """Kill the new nodes once they have their votes but no records, so that the sole owner rolls their join back."""
    simulation = faults.simulation
    faults.claim(JOINING, *simulation.disks)
    simulation.withheld |= {PartitionPage}
    victims = names.copy()

    def kill() -> None:
        for name in victims:
            faults.kill(name)

    stop_waiting = once_receiving(simulation, names[0], partial(faults.later, CATCH_UP_MS, kill))

    def end() -> None:
        stop_waiting()
        victims.clear()  # Nothing would restart a node that is killed later.
        simulation.withheld -= {PartitionPage}
        faults.up_all(names)

    return ActiveFault(", ".join(names), ALONE_MS, end)
