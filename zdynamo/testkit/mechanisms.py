"""Switches that disable one mechanism of a simulated cluster, to show the failure that the mechanism prevents.

The switches act only on a `Simulation`. Those of hinted handoff and anti-entropy apply the ordinary settings
`limits.hint_count_max = 0` and `repair.interval_ms = 0`. The others have no production setting.
"""

from collections.abc import Iterable
from typing import Literal, get_args

from msgspec.structs import replace

from zdynamo.core.node import Node
from zdynamo.protocol.gossip import Rumor
from zdynamo.protocol.peer import IndirectPing, Table
from zdynamo.simulation.simulator import Simulation

Mechanism = Literal["gossip", "indirect_pings", "hinted_handoff", "read_repair", "anti_entropy", "neighbour_placement"]

WITHHELD_MESSAGES: dict[Mechanism, set[type]] = {"gossip": {Rumor, Table}, "indirect_pings": {IndirectPing}}
CHANGED_LIMITS: dict[Mechanism, dict[str, int]] = {
    "hinted_handoff": {"hint_count_max": 0},
    "read_repair": {"repairs_on_read": False},
    "anti_entropy": {"repair_interval_ms": 0},
}


def disable(simulation: Simulation, without: Mechanism | Iterable[Mechanism]) -> None:
    """Disable mechanisms in a simulation that has no nodes yet. Raises: ValueError."""
    for name in [without] if isinstance(without, str) or not isinstance(without, Iterable) else without:
        if name not in get_args(Mechanism):
            raise ValueError(f"there is no mechanism {name!r}: choose from {', '.join(get_args(Mechanism))}")
        if name == "gossip" and simulation.min_members > 1:
            raise ValueError("several nodes cannot form a cluster without gossip: pass nodes=1, and then call join()")
        if name == "neighbour_placement":
            simulation.bootstrap_placement = "scattered"
        simulation.withheld |= WITHHELD_MESSAGES.get(name, set())
        simulation.limits = replace(simulation.limits, **CHANGED_LIMITS.get(name, {}))


def purge_tombstones(node: Node) -> int:
    """Erase a node's deleted records without consulting other nodes, and return their number."""
    replica = node.replica
    indexed = [entry.key for partition in list(replica.partitions) for entry in replica.tombstones.entries(partition)]
    deleted = [key for key in indexed if all(sibling.tombstone for sibling in replica.load(key).record.siblings)]
    for key in deleted:
        replica.drop(key)
    node.store.commit()
    return len(deleted)
