"""Which cluster an ID names, and whether a member itself has responded at its advertised address.

A cluster starts with a random ID, its *origin*. Its first join appends a suffix (`Layout.first_join`). Copies of the
first node share the origin, but each cluster that grows from one has its own suffix. Clients and members from before
the join know only the origin, which therefore stays valid.

Another node can have a member's address: a local one if the caller uses a forwarded port, or one that has reused it.
Nodes refuse most requests for another cluster, but they answer every `DescribeNode`, and no request names a node.
"""

from typing import TypeGuard

from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.cluster import NodeId

SUFFIX_MARK = "+"
# A command prints this once, and only if a member that it could not reach is not down.
FORWARDING_HINT = "if you use a forwarded port, connect from a machine that reaches the members' advertised addresses"


def origin_of(cluster: str) -> str:
    """Return the ID that a cluster had before its first join."""
    return cluster.partition(SUFFIX_MARK)[0]


def answers_to(cluster: str, name: str) -> bool:
    """Return True if `name` is the ID of a cluster, or was before its first join."""
    return name in (cluster, origin_of(cluster))


def may_be_same_cluster(one: str, other: str) -> bool:
    """Return True if two IDs are equal, or if a first join has turned one into the other."""
    return answers_to(one, other) or answers_to(other, one)


def is_status_of(response: object, *, cluster: str, node: NodeId) -> TypeGuard[NodeDescription]:
    """Return True if a response is this node's status. A restored cluster has the node IDs of its original."""
    return (
        isinstance(response, NodeDescription) and response.id == node and may_be_same_cluster(response.cluster, cluster)
    )


def describe_other_node(address: str) -> str:
    """Return the error message for a member at whose address another node has responded."""
    return f"another node responds at {address}"
