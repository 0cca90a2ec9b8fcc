"""Faults of the write-ahead log."""

from zdynamo.core.store import LOST_WRITES_KEY
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule
from zdynamo.simulation.network import between


def truncate_log(faults: FaultSchedule) -> ActiveFault:
    """Kill a node and discard its last seconds of commits, including fsynced ones, without a reboot.

    The loss is visible only to a quorum in which no other replica has the writes. So the network is partitioned while
    the writes are made, and the node restarts on the side that missed them.
    """
    faults.claim("links")
    name = faults.victim(losing=True)
    simulation, network = faults.simulation, faults.simulation.network
    others = sorted(set(simulation.disks) - {name})
    faults.random.shuffle(others)
    stale, current = others[::2], others[1::2]
    before, after = between(stale, [*current, name]), between([*stale, name], current)
    network.cut |= before
    truncated = simulation.disks[name].store.copy()

    def truncate() -> None:
        if name not in simulation.nodes or not faults.may_lose():
            return
        simulation.kill(name)
        truncated.put(LOST_WRITES_KEY, b"", synced=True)  # As `RocksStore` does when it opens below its watermark.
        truncated.commit()
        simulation.disks[name].store = truncated
        network.cut = network.cut - before | after
        faults.up(name)

    def end() -> None:
        network.cut -= before | after

    lost_ms = faults.span(1_500, 4_000)
    faults.later(lost_ms, truncate)
    description = f"{name} loses {lost_ms} ms of commits that {', '.join(stale)} missed"
    return ActiveFault(description, lost_ms + faults.span(2_000, 4_000), end)
