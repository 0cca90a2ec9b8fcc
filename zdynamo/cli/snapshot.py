"""Collects the current status of every member."""

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from zdynamo.admin.snapshot import DOWN, ClusterSnapshot, by_name, snapshot_of
from zdynamo.console import one_line
from zdynamo.errors import RequestError
from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.cluster import MemberView

if TYPE_CHECKING:
    from zdynamo.client import Client

CONCURRENCY = 16  # Concurrent requests, so that an unresponsive member does not delay the others.


def take_snapshot(client: "Client", deadline_ms: int, describe_ms: int = 0) -> ClusterSnapshot:
    """Fetch the topology from one node and the status from each member. Raise RequestError if no node responds.

    `describe_ms` is the timeout of each status request. If zero, `deadline_ms` applies.
    """

    def describe(member: MemberView) -> NodeDescription | str:
        if member.state == "down":
            return DOWN
        try:
            return client.node_status(member.record.addresses.client, deadline_ms=describe_ms or deadline_ms)
        except RequestError as error:
            return one_line(error)

    topology = client.topology(deadline_ms=deadline_ms)
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        return snapshot_of(topology, pool.map(describe, by_name(topology)))
