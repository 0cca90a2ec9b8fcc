"""Asking the cluster what it is like at the moment."""

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from zdynamo.admin.snapshot import DOWN, ClusterSnapshot, by_name, snapshot_of
from zdynamo.console import one_line
from zdynamo.errors import RequestError
from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.cluster import MemberView

if TYPE_CHECKING:
    from zdynamo.client import Client

ASKED_AT_A_TIME = 16  # members; who is silent must not keep the others waiting


def take_snapshot(client: "Client", deadline_ms: int, describe_ms: int = 0) -> ClusterSnapshot:
    """Ask one node for the members, and each member to describe itself. Raises: RequestError if no node answers.

    `describe_ms`: that each member has for that; 0: as long as the deadline.
    """

    def describe(member: MemberView) -> NodeDescription | str:
        if member.state == "down":
            return DOWN
        try:
            return client.node_status(member.record.addresses.client, deadline_ms=describe_ms or deadline_ms)
        except RequestError as error:
            return one_line(error)

    topology = client.topology(deadline_ms=deadline_ms)
    with ThreadPoolExecutor(ASKED_AT_A_TIME) as pool:
        return snapshot_of(topology, pool.map(describe, by_name(topology)))
