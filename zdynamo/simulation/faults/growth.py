"""The growth of a cluster that accepts data before its last nodes have started."""

from functools import partial
from random import Random

from zdynamo.protocol.client import ChangeMember
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.faults.members import CHANGE_RETRY_MS, JOINING, once_receiving
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

WAIT_MS = 6_000  # Values expire, and tombstones are reaped, within this time.
CUT_OFF_UNTIL_MS = 14_000
JOIN_COPY = "join-copy"
OUT_OF_REACH_MS = 10_000  # The copy marks the other nodes down within this time, and could roll their join back.


def grow(faults: FaultSchedule, names: list[str], random: Random, *, may_copy: bool) -> None:
    """Start new nodes. They usually wait for `zdynamo join`, and are usually cut off once they receive partitions.

    If `may_copy` is true, some node may later restart from a copy that was made during this join.
    """
    simulation = faults.simulation
    seeds = sorted(simulation.nodes)
    if random.choice((True, True, False)):
        faults.coverage["runs with waiting nodes"] += 1
        simulation.without_auto_join.update(names)
        faults.later(int(WAIT_MS * faults.pace), partial(_admit, simulation))
    faults.joined += len(names)
    for name in names:
        simulation.start(name, *seeds)
    if random.choice((True, True, False)):
        faults.later(*faults.inject("cut-off-join", partial(_cut_off, names=names)))
    if may_copy and random.choice((True, False)):
        copied = random.choice((seeds[0], seeds[0], names[0]))
        once_receiving(simulation, names[0], partial(_save_copy, faults, copied))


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


def _save_copy(faults: FaultSchedule, name: str) -> None:
    """Copy a node's data directory if partitions are still moving, and add the fault that starts this copy."""
    disk = faults.simulation.disks.get(name)
    if disk and disk.kept.layout and disk.kept.layout.step != "rest":
        faults.join_copy = partial(_start_copy, name=name, copy=disk.copy())
        faults.add_kinds({JOIN_COPY: faults.join_copy})


def _start_copy(faults: FaultSchedule, name: str, copy: Disk) -> ActiveFault:
    """Restart a node from a copy of its data directory, out of reach of the other nodes."""
    simulation = faults.simulation
    faults.claim("links", name)
    if name not in simulation.nodes or not faults.may_lose():
        raise FaultSkipped
    links = between([name], simulation.disks.keys() - {name})
    simulation.network.cut |= links
    simulation.revert_disk(name, copy.copy())
    faults.up(name)
    return ActiveFault(name, OUT_OF_REACH_MS, partial(simulation.network.cut.difference_update, links))
