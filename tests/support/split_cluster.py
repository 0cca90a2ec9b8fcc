"""Three scripted nodes that a client always reaches, although they may be cut off from each other."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from msgspec.structs import replace

from support.scripted_node import PARTITIONS, ScriptedCluster, ScriptedNode
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.cluster import Bucket, ClusterBucket


class SplitCluster(ScriptedCluster):
    """Each node reports its own view. Nodes are identified by their index."""

    def __init__(self) -> None:
        super().__init__()
        self.cut_off: set[int] = set()  # These nodes reach no other node.
        self.counters: dict[str, int] = {}  # Reported by every node.
        self.entries = (ClusterBucket(Bucket("redis0"), "linearizable"),)
        self.nodes: list[ScriptedNode] = []

    def answer_as(self, me: int, request):
        response = self.answer(request)
        if isinstance(response, NodeDescription):
            lost = PARTITIONS if me in self.cut_off else 0
            return replace(response, id=f"{me:016x}", counters={"linearizable.owners_down": lost} | self.counters)
        if not isinstance(response, Topology):
            return response
        members = tuple(
            replace(member, state="down") if other != me and {me, other} & self.cut_off else member
            for other, member in enumerate(response.members)
        )
        layout = replace(response.layout, buckets=self.entries)
        return replace(response, answered_by=members[me].record.id, members=members, layout=layout)


@contextmanager
def split_cluster() -> Iterator[SplitCluster]:
    cluster = SplitCluster()
    with ExitStack() as stack:
        for me in range(3):
            cluster.nodes.append(stack.enter_context(ScriptedNode(cluster, partial(cluster.answer_as, me))))
        yield cluster
