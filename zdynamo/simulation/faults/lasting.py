"""Faults that last until availability has been checked, however long their `for_ms` is."""

from functools import partial

from zdynamo.protocol.background import PartitionPage
from zdynamo.simulation.faults.kinds import KINDS, bad_links
from zdynamo.simulation.faults.schedule import ActiveFault, FaultKind, FaultSchedule
from zdynamo.simulation.faults.sites import LASTING_SITE_KINDS
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import CLIENT

SLOW_SYNC, POWER_CUT_ALL = "slow-sync", "power-cut-all"
SYNCS_MS = (400, 400, 1_000, 2_000)
DELAYS_MS = (50, 200, 200, 1_000)
POWER_RETURNS_MS = 3_000  # All machines have restarted by this time.


def _one_way(faults: FaultSchedule) -> ActiveFault:
    """Block the messages either to or from one node, for some or all of its peers."""
    random = faults.random
    name, *others = random.sample(sorted(faults.simulation.disks), len(faults.simulation.disks))
    peers = sorted(others[: random.choice((1, len(others), len(others)))])
    if random.random() < 0.5:
        return bad_links(faults, f"{name} to {''.join(peers)}", {(name, peer) for peer in peers})
    return bad_links(faults, f"{''.join(peers)} to {name}", {(peer, name) for peer in peers})


def _slow_node(faults: FaultSchedule) -> ActiveFault:
    """Delay every message between one node and its peers and clients."""
    faults.claim("slow links")
    name, network, delay_ms = faults.victim(), faults.simulation.network, faults.random.choice(DELAYS_MS)
    network.slow |= dict.fromkeys(between([name], [*faults.simulation.disks, CLIENT]), (delay_ms, delay_ms))
    return ActiveFault(f"{name}, {delay_ms} ms each way", 0, network.slow.clear)


def _slow_sync(faults: FaultSchedule) -> ActiveFault:
    """Make every fsync of one disk, or of all disks, take a long time, as on a throttled volume."""
    simulation, sync_ms = faults.simulation, faults.random.choice(SYNCS_MS)
    names = faults.random.choice(([faults.victim()], sorted(simulation.disks), sorted(simulation.disks)))
    disks = [simulation.disks[name] for name in names]
    for disk in disks:
        disk.sync_ms = sync_ms

    def end() -> None:
        for disk in disks:
            disk.sync_ms = 0

    return ActiveFault(f"{', '.join(names)}, {sync_ms} ms for each fsync", 0, end)


def _power_cut_all(faults: FaultSchedule) -> ActiveFault:
    """Cut the power of all machines, and restart them. Their recovery does not finish, as if they stored much data."""
    simulation, names = faults.simulation, sorted(faults.simulation.disks)
    faults.claim(*names)
    end = partial(setattr, simulation, "withheld", simulation.withheld)
    simulation.withheld |= {PartitionPage}
    for name in names:
        faults.down.add(name)
        simulation.cut_power(name)
        faults.later(faults.random.randint(100, POWER_RETURNS_MS), partial(faults.up, name))
    return ActiveFault("all nodes", 0, end)


LASTING_KINDS: dict[str, FaultKind] = {
    "long-kill": KINDS["kill"],
    "long-pause": KINDS["pause"],
    "long-isolate": KINDS["isolate"],
    "long-one-way": _one_way,
    "long-halves": KINDS["halves"],
    "long-bridge": KINDS["bridge"],
    "slow-node": _slow_node,
    SLOW_SYNC: _slow_sync,
    POWER_CUT_ALL: _power_cut_all,
    **LASTING_SITE_KINDS,
}
