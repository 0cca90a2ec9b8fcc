"""A local cluster whose nodes can be killed, restarted and queried individually."""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from harness.verdict import run_folder
from zdynamo.admin.rpc import ask, topology_of
from zdynamo.devtools.local_cluster import Child, ClusterFailed, LocalCluster, free_ports
from zdynamo.errors import RequestError
from zdynamo.protocol.client import ChangeMember, DescribeNode, MemberChanged, NodeDescription, Topology
from zdynamo.protocol.cluster import Layout, MemberView

POLL_SECONDS = 0.02
READY_SECONDS = 30.0
ASK_MS = 5_000


class KillableCluster(LocalCluster):
    """A cluster of processes that runs from `start` until the context or this process exits."""

    def __init__(
        self, *, nodes: int, folder: Path, memory: bool, flags: tuple[str, ...] = (), http: bool = False
    ) -> None:
        super().__init__(nodes=nodes, port=free_ports(nodes), folder=folder, memory=memory, flags=flags, http=http)

    def __enter__(self) -> Self:
        return self

    def start_and_open(self) -> None:
        """Start the nodes and wait until they see each other and accept requests."""
        self.start()
        self.wait_ready(READY_SECONDS)

    def restart(self, child: Child) -> None:
        """Start a node at its assigned address, using its data directory unless the cluster is in memory."""
        other = next(other for other in self.children if other is not child and other.ended is None)
        store = ["--memory"] if self._memory else ["--data", str(child.data)]
        child.start([*store, "--seed", other.address, f"--min-members={self._min_members}", *self._flags])

    def join(self, name: str) -> Child:
        """Start an additional node, which joins the cluster and receives its share of the data."""
        child = self._new_child(name)
        self.children.append(child)
        self.restart(child)
        return child

    def _new_child(self, name: str) -> Child:
        return Child(name, free_ports(1), self.children[0].data.parent)

    def wait_down(self, victim: Child, within_seconds: float) -> float:
        """Wait until all other running nodes mark `victim` down. Return the elapsed seconds. Raises: ClusterFailed."""
        others = [child for child in self.children if child is not victim and child.ended is None]
        return wait_until(lambda: all(states_at(child).get(victim.name) == "down" for child in others), within_seconds)


@contextmanager
def running_cluster(
    tool: str, *, nodes: int = 3, memory: bool = True, http: bool = False, environment: Mapping[str, str] | None = None
) -> Iterator[KillableCluster]:
    """Yield a ready cluster in a temporary directory. Raises: ClusterFailed.

    `environment` contains additional environment variables for the nodes.
    """
    with (
        run_folder(tool) as folder,
        KillableCluster(nodes=nodes, folder=folder, memory=memory, http=http) as cluster,
    ):
        for child in cluster.children:
            child.environment.update(environment or {})
        cluster.start_and_open()
        yield cluster


def kill(child: Child) -> None:
    """Send SIGKILL to the node and wait for it to exit."""
    assert child.process and child.process.stdin
    child.process.kill()
    child.process.wait()
    child.process.stdin.close()


def leave(child: Child) -> None:
    """Ask a node to transfer its data and exit. Raises: Refused, Unreachable."""
    me = topology_of(child.address, ASK_MS).answered_by
    ask(child.address, lambda request: ChangeMember(request, "", me, "leave"), MemberChanged, ASK_MS)


def members_of(child: Child) -> tuple[MemberView, ...]:
    """Return the members that the node reports, or an empty tuple if the request fails."""
    try:
        return topology_of(child.address, deadline_ms=500).members
    except RequestError:
        return ()


def states_at(child: Child) -> dict[str, str]:
    """Return the member states that the node reports, by member name."""
    return {member.record.name: member.state for member in members_of(child)}


def layout_at(child: Child) -> Layout | None:
    """Return the node's layout, or None if the request fails."""
    try:
        return topology_of(child.address, deadline_ms=500).layout
    except RequestError:
        return None


def owners_at(child: Child) -> set[str]:
    """Return the owner names that the node reports, or an empty set during rebalancing or if the request fails."""
    try:
        return owners_in(topology_of(child.address, deadline_ms=500))
    except RequestError:
        return set()


def owners_in(topology: Topology) -> set[str]:
    """Return the names of the nodes that own data, or an empty set during rebalancing."""
    owning = topology.layout.voters if topology.layout.step == "rest" else set()
    return {member.record.name for member in topology.members if member.record.id in owning}


def description_of(child: Child) -> NodeDescription | None:
    """Return the node's status, or None if the request fails."""
    try:
        return ask(child.address, lambda request: DescribeNode(request, ""), NodeDescription, 500)
    except RequestError:
        return None


def has_recovered(child: Child, *, after_loss: bool = False) -> bool:
    """Return True if no partition of the node is recovering. With `after_loss`, a recovery must have occurred."""
    described = description_of(child)
    return described is not None and described.counters.get("partitions.recovering", None if after_loss else 0) == 0


def wait_until(holds: Callable[[], bool], within_seconds: float = READY_SECONDS) -> float:
    """Poll until `holds` returns True, and return the elapsed seconds. Raises: ClusterFailed on timeout."""
    began = time.monotonic()
    while not holds():
        if time.monotonic() > began + within_seconds:
            raise ClusterFailed(f"the cluster is not as expected after {within_seconds:.0f} s")
        time.sleep(POLL_SECONDS)
    return time.monotonic() - began
