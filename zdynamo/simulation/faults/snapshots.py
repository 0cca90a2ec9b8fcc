"""Faults that revert a machine in place. Only its peers can notice that, so they exclude network disturbances."""

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol.linearizable import Accept, ballots_in
from zdynamo.protocol.peer import PeerMessage, StoreReplica, StoreReplicas
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.faults.clocks import set_clock
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.memory_snapshot import copy_process
from zdynamo.simulation.network import between

ALL_PAUSED = "all paused"
DISTURBANCES = ("links", "loss", "delay_ms", "slow links", ALL_PAUSED)  # These can delay detecting a reverted node.
DETECTED_WITHIN_MS = 1_000  # The detection limit without those disturbances. It normally takes milliseconds.
REPORTED_WITHIN_MS = 2_500  # By then, a node has fsynced a write and reported that, even under `interval`.
LAGGING_MS = 300  # How long another node misses the writes before a reversion. Too short to mark it down.
WITNESS_DELAY_MS = (30, 60)  # The delay of the other nodes after that reversion.
REPLY_MS = 20  # Long enough for a coordinator to acknowledge a write.
REPLICATED_SYNC_MS = 2  # The fsync of a disk that is replicated asynchronously. Writes leave the node before it.


def snapshot(faults: FaultSchedule) -> ActiveFault:
    """Revert a machine, and often its clock, to a snapshot from before or after its node's last start.

    A node that lacks a write or a start of some seconds ago must notice that. [exemption: reverted-node]
    """
    name = faults.victim()
    faults.claim(f"clock of {name}", *DISTURBANCES)
    simulation, began_ms = faults.simulation, faults.simulation.time_ms
    at_ms, disk = faults.backup(name, snapshot=True)
    if faults.random.choice((True, False)):
        simulation.kill(name)
        faults.up(name)
    must_notice = False

    def compare() -> None:
        nonlocal must_notice
        current = simulation.disks.get(name, disk)
        must_notice = current.kept.generation > disk.kept.generation or bool(_writes_since(disk, current))

    def revert() -> None:
        if not _may_revert(faults, name, disk):
            return
        faults.coverage["snapshots since the last start"] += (
            disk.kept.generation == simulation.disks[name].kept.generation
        )
        disk.machine_boot = f"boot at {simulation.time_ms}"
        simulation.revert_disk(name, disk)
        if faults.random.random() < 0.5:
            set_clock(faults, name, began_ms - simulation.time_ms)
        # A copy without a cluster predates the node's join, and has nothing stale to serve.
        if disk.kept.cluster and must_notice and simulation.time_ms >= began_ms + for_ms:
            faults.reversions.append((name, simulation.time_ms))
        faults.up(name)
        faults.losing.add(name)

    def end() -> None:
        set_clock(faults, name, 0)
        simulation.at(simulation.time_ms + DETECTED_WITHIN_MS, faults.losing.discard, name)

    for_ms = faults.span(1_000, 8_000)
    if for_ms >= REPORTED_WITHIN_MS:
        faults.later(for_ms - REPORTED_WITHIN_MS, compare)
    faults.later(for_ms, revert)
    return ActiveFault(f"{name}, copied at {at_ms} ms", for_ms + DETECTED_WITHIN_MS, end)


class _Reversion:
    """A reversion after which the nearest node lacks the same writes, and the nodes that have them respond late."""

    def __init__(self, faults: FaultSchedule) -> None:
        """Raises: FaultSkipped. Marks cover each write only if it requests an fsync. [exemption: recent-snapshot]"""
        if faults.simulation.durability != "always":
            raise FaultSkipped
        self._faults = faults
        self._simulation = faults.simulation
        self.name = faults.victim()
        self._lagging = faults.victim()
        faults.claim(*DISTURBANCES)
        self._cut = between([self._lagging], self._simulation.disks.keys() - {self._lagging})
        self._slow = between([self.name, self._lagging], self._simulation.disks.keys() - {self.name, self._lagging})

    def begin_lag(self) -> None:
        self._simulation.network.cut |= self._cut

    def silence(self) -> None:
        """Lose the node's further frames, whose marks would reveal the reversion. It can still reply to clients."""
        self._cut |= {(self.name, other) for other in self._simulation.disks if other != self.name}
        self.begin_lag()

    def end_lag(self, disk: Disk) -> bool:
        """Reconnect the lagging node. Return True if the caller must now revert the node to `disk`."""
        self._simulation.network.cut -= self._cut
        if not _may_revert(self._faults, self.name, disk):
            return False
        self._simulation.network.slow |= dict.fromkeys(self._slow, WITNESS_DELAY_MS)
        return True

    def end(self) -> None:
        network = self._simulation.network
        network.cut -= self._cut
        network.slow = {link: delay for link, delay in network.slow.items() if link not in self._slow}
        self._simulation.at(self._simulation.time_ms + DETECTED_WITHIN_MS, self._faults.losing.discard, self.name)


def recent_snapshot(faults: FaultSchedule) -> ActiveFault:
    """Fail over to a replica of a disk that lacks the write which its node has just coordinated."""
    reversion, simulation = _Reversion(faults), faults.simulation
    name, disk, until_ms = reversion.name, simulation.disks[reversion.name], simulation.time_ms + LAGGING_MS

    def on_frame(sender: str, messages: list[PeerMessage]) -> int:
        nonlocal until_ms
        if sender == name and simulation.time_ms < until_ms and any(map(_is_write, messages)):
            until_ms = 0
            replica = Disk(disk.store.copy_synced(), disk.kept, f"boot at {simulation.time_ms}")
            faults.later(0, reversion.silence)
            faults.later(REPLY_MS, lambda: revert(replica))
        return 0

    def revert(replica: Disk) -> None:
        if reversion.end_lag(replica):
            faults.coverage["snapshots that lack the last write"] += bool(_writes_since(replica, disk))
            simulation.revert_disk(name, replica)
            faults.up(name)
            faults.losing.add(name)

    def end() -> None:
        simulation.frame_filters.remove(on_frame)
        disk.background_sync_ms -= REPLICATED_SYNC_MS
        reversion.end()

    reversion.begin_lag()
    disk.background_sync_ms += REPLICATED_SYNC_MS
    simulation.frame_filters.append(on_frame)
    return ActiveFault(name, LAGGING_MS + DETECTED_WITHIN_MS, end)


def memory_snapshot(faults: FaultSchedule) -> ActiveFault:
    """Resume a process from a snapshot with its memory. It may have restarted since."""
    reversion, simulation = _Reversion(faults), faults.simulation
    name = reversion.name
    if (process := copy_process(simulation.nodes[name])) is None:
        raise FaultSkipped
    if faults.random.random() < 0.25:
        simulation.kill(name)
        faults.up(name)

    def revert() -> None:
        if reversion.end_lag(process.disk):
            faults.coverage["processes resumed from a snapshot"] += 1
            simulation.resume_snapshot(process)
            faults.losing.add(name)

    for_ms = faults.span(0, 3_000)
    faults.later(for_ms, reversion.begin_lag)
    faults.later(for_ms + LAGGING_MS, revert)
    return ActiveFault(name, for_ms + LAGGING_MS + DETECTED_WITHIN_MS, reversion.end)


def _may_revert(faults: FaultSchedule, name: str, snapshot: Disk) -> bool:
    """Return True unless a lost write is on other disks, but on none of a running node. [exemption: recent-snapshot]"""
    simulation = faults.simulation
    if name not in simulation.nodes or not faults.may_lose():
        return False
    running = {other for other, node in simulation.nodes.items() if not node.paused}
    for key, stored in _writes_since(snapshot, simulation.disks[name]).items():
        holders = {other for other, disk in simulation.disks.items() if _record(disk.store.get(key)) == stored}
        if holders - {name} and not (holders - {name}) & running:
            return False
    return len(running - {name}) > 0


def _writes_since(snapshot: Disk, disk: Disk) -> dict[bytes, bytes]:
    """Return the records that a disk has, and its snapshot lacks."""
    stored = disk.store.scan(b"", OWN_KEYS)
    return {key: _record(value) for key, value in stored if value != snapshot.store.get(key)}


def _record(stored: bytes | None) -> bytes:
    return (stored or b"")[BIRTH_BYTES:]


def _is_write(message: PeerMessage) -> bool:
    return isinstance(message, StoreReplica | StoreReplicas) or Accept in map(type, ballots_in(message))
