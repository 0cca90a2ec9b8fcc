"""Whether a member itself has responded at its advertised address.

Another node can have that address: a local one if the caller uses a forwarded port, or one that has reused it. Nodes
refuse most requests for another cluster, but they answer every `DescribeNode`, and no request names a node.
"""

from typing import TypeGuard

from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.cluster import NodeId

# A command prints this once, and only if a member that it could not reach is not down.
FORWARDING_HINT = "if you use a forwarded port, connect from a machine that reaches the members' advertised addresses"


def is_status_of(response: object, *, cluster: str, node: NodeId) -> TypeGuard[NodeDescription]:
    """Return True if a response is this node's status. A restored cluster has the node IDs of its original."""
    return isinstance(response, NodeDescription) and (response.cluster, response.id) == (cluster, node)


def describe_other_node(address: str) -> str:
    """Return the error message for a member at whose address another node has responded."""
    return f"another node responds at {address}"
