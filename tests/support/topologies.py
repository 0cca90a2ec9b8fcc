"""Build the topology that a node reports to clients."""

from msgspec.structs import replace

from support.nodes import request_id, view
from zdynamo.protocol.client import Topology
from zdynamo.protocol.levels import NEWEST


def topology(*, down: str = "", **fields: object) -> Topology:
    """Return the topology of node `a` in a cluster of `a`, `b` and `c`, with these fields replaced."""
    seen = view(down=down)
    usual = Topology(request_id(0), seen.cluster, "a", seen.constants, seen.members, seen.layout, 1, 0, level=NEWEST)
    return replace(usual, **fields)
