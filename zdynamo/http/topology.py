"""Fetches the cluster topology for HTTP handlers."""

from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import answer_of
from zdynamo.client.io.loop import LoopClient
from zdynamo.protocol.client import DescribeCluster, Topology


async def topology_at(client: LoopClient, address: str, deadline_ms: int) -> tuple[Topology, str]:
    """Return a node's topology and address. If `address` is empty, ask any node. Raises: RequestError."""
    topology = answer_of(await client.ask(DescribeCluster(UNSENT, ""), deadline_ms, at=address), Topology)
    addresses = {member.record.id: member.record.addresses.client for member in topology.members}
    return topology, address or addresses[topology.answered_by]
