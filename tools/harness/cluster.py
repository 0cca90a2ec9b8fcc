"""A local cluster whose nodes can be killed and restarted one by one, and what is asked of each."""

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
    """A cluster of processes that starts with the first `start` and ends with its context, or with this process."""

    def __init__(
        self, *, nodes: int, folder: Path, memory: bool, flags: tuple[str, ...] = (), http: bool = False
    ) -> None:
        super().__init__(nodes=nodes, port=free_ports(nodes), folder=folder, memory=memory, flags=flags, http=http)

    def __enter__(self) -> Self:
        return self

    def start_and_open(self) -> None:
        """Start, and wait until all see each other and take data."""
        self.start()
        self.wait_ready(READY_SECONDS)

    def restart(self, child: Child) -> None:
        """With its folder, or empty if it has none, at its old address."""
        other = next(other for other in self.children if other is not child and other.ended is None)
        store = ["--memory"] if self._memory else ["--data", str(child.data)]
        child.start([*store, "--seed", other.address, f"--min-members={self._min_members}", *self._flags])

    def join(self, name: str) -> Child:
        """Start one more node, which takes its share of the data over."""
        child = self._new_child(name)
        self.children.append(child)
        self.restart(child)
        return child

    def _new_child(self, name: str) -> Child:
        return Child(name, free_ports(1), self.children[0].data.parent)

    def wait_down(self, victim: Child, within_seconds: float) -> float:
        """Seconds until every other running node calls it down. Raises: ClusterFailed."""
        others = [child for child in self.children if child is not victim and child.ended is None]
        return wait_until(lambda: all(states_at(child).get(victim.name) == "down" for child in others), within_seconds)


@contextmanager
def running_cluster(
    tool: str, *, nodes: int = 3, memory: bool = True, http: bool = False, environment: Mapping[str, str] | None = None
) -> Iterator[KillableCluster]:
    """One that is ready for requests, in a folder that is gone afterwards. Raises: ClusterFailed.

    `environment`: settings of its nodes.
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
    """kill -9, and wait until it is gone."""
    assert child.process and child.process.stdin
    child.process.kill()
    child.process.wait()
    child.process.stdin.close()


def leave(child: Child) -> None:
    """Tell a node to hand over what it has; then it ends by itself. Raises: Refused, Unreachable."""
    me = topology_of(child.address, ASK_MS).answered_by
    ask(child.address, lambda request: ChangeMember(request, "", me, "leave"), MemberChanged, ASK_MS)


def members_of(child: Child) -> tuple[MemberView, ...]:
    """As this node lists them; none if it does not answer."""
    try:
        return topology_of(child.address, deadline_ms=500).members
    except RequestError:
        return ()


def states_at(child: Child) -> dict[str, str]:
    """Name to state."""
    return {member.record.name: member.state for member in members_of(child)}


def layout_at(child: Child) -> Layout | None:
    """Who owns what, as this node sees it; None if it does not answer."""
    try:
        return topology_of(child.address, deadline_ms=500).layout
    except RequestError:
        return None


def owners_at(child: Child) -> set[str]:
    """The names of all who own data, as this node sees it; none while partitions change hands."""
    try:
        return owners_in(topology_of(child.address, deadline_ms=500))
    except RequestError:
        return set()


def owners_in(topology: Topology) -> set[str]:
    """The names of all who own data; none while partitions change hands."""
    owning = topology.layout.voters if topology.layout.step == "rest" else set()
    return {member.record.name for member in topology.members if member.record.id in owning}


def description_of(child: Child) -> NodeDescription | None:
    """None if it does not answer."""
    try:
        return ask(child.address, lambda request: DescribeNode(request, ""), NodeDescription, 500)
    except RequestError:
        return None


def has_recovered(child: Child, *, after_loss: bool = False) -> bool:
    """Whether none of its partitions is recovering. `after_loss`: and some have been."""
    described = description_of(child)
    return described is not None and described.counters.get("partitions.recovering", None if after_loss else 0) == 0


def wait_until(holds: Callable[[], bool], within_seconds: float = READY_SECONDS) -> float:
    """Poll until it holds; the seconds that it took. Raises: ClusterFailed."""
    began = time.monotonic()
    while not holds():
        if time.monotonic() > began + within_seconds:
            raise ClusterFailed(f"the cluster is not as expected after {within_seconds:.0f} s")
        time.sleep(POLL_SECONDS)
    return time.monotonic() - began
