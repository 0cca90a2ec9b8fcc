"""A backup of a simulated cluster, made while things break, and the cluster that begins from it.

What `zdynamo backup` does is done here by the same messages in the same order, but the nodes take their time.
"""

from collections.abc import Mapping
from functools import partial
from random import Random
from typing import Literal

from zdynamo.core.admin import checkpoints
from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.membership.restored import BackedUpCluster, backed_up, holders, needed
from zdynamo.protocol.client import Checkpoint, CheckpointStepped, ClientAnswer, DescribeCluster, Topology
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.internal import View
from zdynamo.simulation.disk import Disk, SimulatedStore
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation

APART_MS = (500, 4_000)  # at most, between the checkpoints of two nodes; the longer, the more they hand on meanwhile


class SimulatedBackup:
    """Begins again and again until there is one."""

    def __init__(self, simulation: Simulation, random: Random) -> None:
        self._simulation = simulation
        self._random = random
        self._id = ""
        self._of = ""  # the id of the cluster: a node with a lost disk may found another one meanwhile
        self._apart_ms = 0
        self._cluster: BackedUpCluster | None = None
        self._there: list[str] = []
        self._waiting: set[str] = set()  # of these, who has not done the present step
        self._stores: dict[str, SimulatedStore] = {}
        self.began_ms = self.ended_ms = 0  # the first checkpoint was made no sooner, the last no later
        self.made = False

    def begin_after(self, ms: int) -> None:
        """Of the cluster that there is now."""
        view = next(iter(self._simulation.nodes.values())).view
        assert view is not None
        self._of = view.cluster
        self._simulation.at(self._simulation.time_ms + ms, self._begin)

    def _begin(self) -> None:
        """Ask any node who is there."""
        simulation = self._simulation
        if self.made:
            return
        for name in self._there:  # of what has come to nothing
            simulation.request(name, self._request("drop"), lambda told: None)
        self._id = f"{self._random.getrandbits(64):016x}"
        self._stores = {}
        self._apart_ms = self._random.choice(APART_MS)
        simulation.at(simulation.time_ms + 3 * self._apart_ms, self._begin)  # by then it is made, or a node was away
        if simulation.nodes:
            self._describe(self._random.choice(sorted(simulation.nodes)), partial(self._hold, self._id))

    def restore(self) -> None:
        """Put the cluster that begins from it in the place of the one that there is."""
        assert self._cluster is not None and self.made, "there is no backup"
        begin_anew(self._simulation, self._cluster, self._stores)

    def _request(self, step: Literal["hold", "make", "drop"]) -> Checkpoint:
        return Checkpoint(self._random.getrandbits(128).to_bytes(16, "big"), "", self._id, step)

    def _describe(self, node: str, then: "partial[None]") -> None:
        request = DescribeCluster(self._random.getrandbits(128).to_bytes(16, "big"), "")
        self._simulation.request(node, request, then)

    def _hold(self, id: str, told: ClientAnswer) -> None:
        if id != self._id or not isinstance(told, Topology) or told.cluster != self._of:
            return
        nodes, there = self._simulation.nodes, holders(told)
        self._there = sorted(member.name for member in there)
        whole = {each.id for each in there if each.name in nodes and _is_whole(nodes[each.name])}
        if not needed(told, whole, min(rules.w for rules in _rules(self._simulation))):
            self._cluster = backed_up(id, told)
            self._ask_all("hold")

    def _ask_all(self, step: Literal["hold", "make"]) -> None:
        simulation = self._simulation
        self._waiting = set(self._there)
        for name in sorted(self._waiting):
            request = self._request(step)
            done = partial(self._done, self._id, step, name)
            at_ms = simulation.time_ms + self._random.randrange(self._apart_ms)
            simulation.at(at_ms, simulation.request, name, request, done)

    def _done(self, id: str, step: Literal["hold", "make"], name: str, told: ClientAnswer) -> None:
        simulation = self._simulation
        if id != self._id or not isinstance(told, CheckpointStepped):
            return
        self._waiting.remove(name)
        if step == "make":
            store = simulation.disks[name].store.checkpoint if name in simulation.disks else None
            if store is None:  # the node has left, or lost its disk, since it answered
                return
            self._stores[name] = store
        if self._waiting:
            return
        if step == "hold":
            self.began_ms = simulation.time_ms
            self._ask_all("make")
        else:
            self.ended_ms = simulation.time_ms
            self._describe(name, partial(self._end, id))

    def _end(self, id: str, told: ClientAnswer) -> None:
        assert self._cluster is not None
        self.made = id == self._id and isinstance(told, Topology) and self._cluster.is_current(told)


def _is_whole(node: SimulatedNode) -> bool:
    """As it would tell."""
    return not node.node.counters.get("partitions.recovering", 0)


def _rules(simulation: Simulation) -> tuple[Bucket, ...]:
    return Buckets(simulation.buckets, simulation.limits).rules


def as_rejoining(disk: Disk, view: View) -> Disk:
    """An old copy of the disk of a node as `zdynamo restore --rejoin` makes it, at the time of that view."""
    members = tuple(member.record for member in view.members)
    known = BackedUpCluster("", view.cluster, view.constants, members, view.layout, view.level)
    checkpoints.rejoin(disk.store)
    disk.store.commit()
    return Disk(disk.store, known.membership_of(view.me, view.cluster), disk.machine_boot)


def begin_anew(simulation: Simulation, cluster: BackedUpCluster, stores: Mapping[str, SimulatedStore]) -> None:
    """Put a cluster that begins from these checkpoints, by the names of its nodes, in the place of the one there is.

    A node without one begins with nothing, at its old address.
    """
    for name in list(simulation.nodes):
        simulation.kill(name)
    simulation.disks.clear()
    id = f"{simulation.random.getrandbits(64):016x}"
    for member in cluster.members:
        if member.name in stores:
            store = stores[member.name]
            checkpoints.begin_anew(store, id)
            store.commit()
            simulation.disks[member.name] = Disk(store, cluster.membership_of(member, id))
    names = [member.name for member in cluster.members]
    for name in sorted(names, key=lambda name: name not in stores):
        simulation.start(name, *(other for other in sorted(names) if other != name))
