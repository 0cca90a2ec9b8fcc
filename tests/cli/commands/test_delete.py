"""`zdynamo delete` finds the owners of its key first, because only the first orders a delete and an update."""

from support.cli import zdynamo
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.protocol.client import DescribeCluster


def test_the_delete_is_sent_after_the_topology_has_arrived():
    with ScriptedNode(ScriptedCluster()) as node:
        done = zdynamo("delete", "k", "--node", node.address)

    assert done.returncode == 0
    assert [delete.cluster for delete in node.data_requests()] == ["one"]  # Only the topology has this ID.


def test_the_delete_is_not_sent_while_the_feature_level_is_unknown():
    with ScriptedNode(ScriptedCluster()) as node:
        node.holds = lambda request: isinstance(request, DescribeCluster)

        done = zdynamo("delete", "k", "--node", node.address, "--timeout-ms=200")

    assert (done.returncode, node.data_requests()) == (1, [])
    assert b"200 ms" in done.stderr
