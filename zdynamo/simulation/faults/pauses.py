"""Faults that interrupt a node after it has accepted a write and before it has sent all resulting messages."""

from typing import get_args

from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule
from zdynamo.simulation.node import PausePoint


def pause_in_turn(faults: FaultSchedule) -> ActiveFault:
    """Pause a node at a random point of its next event loop iteration that stores a client's write."""
    name = faults.victim()
    node = faults.simulation.nodes[name]
    node.pause_before = faults.random.choice(get_args(PausePoint))

    def end() -> None:
        node.pause_before = None
        faults.simulation.resume(name)

    return ActiveFault(f"{name}, before the {node.pause_before}", faults.span(1_000, 12_000), end)


def kill_in_turn(faults: FaultSchedule) -> ActiveFault:
    """Kill a node before it commits its next client write, which it may already have sent to the replicas."""
    name = faults.victim()
    node = faults.simulation.nodes[name]
    node.crashes_before_commit = True
    faults.down.add(name)

    def end() -> None:
        node.crashes_before_commit = False
        faults.up(name)

    return ActiveFault(name, faults.span(1_000, 6_000), end)
