"""Ask the other owners whether they could replace the data that a starting node is about to give up."""

from concurrent.futures import ThreadPoolExecutor

from zdynamo.admin.rpc import send_request
from zdynamo.core.membership.events import SavedMembership
from zdynamo.errors import RequestError
from zdynamo.protocol.client import DescribeNode, NodeDescription
from zdynamo.security.tokens import Credential

DEADLINE_MS = 5_000  # Long enough for nodes that were started together with this one.
THREADS_MAX = 32  # Further requests wait for a thread.
RECOVERY_COUNTERS = ("partitions.recovering", "linearizable.copying")


def ask_peers(saved: SavedMembership, credentials: tuple[Credential, ...]) -> dict[str, bool]:
    """Return, by address, whether each other owner of this node's partitions is up and not repairing its store."""

    def is_healthy(address: str) -> bool:
        try:
            status = send_request(
                address, lambda request: DescribeNode(request, saved.cluster), DEADLINE_MS, credentials
            )
        except RequestError:
            return False
        return isinstance(status, NodeDescription) and not is_repairing(status)

    replica_sets = saved.layout.owners if saved.layout else ()
    sharing = {owner for owners in replica_sets if saved.node in owners for owner in owners} - {saved.node}
    peers = [each.addresses.client for each in saved.records if each.id in sharing and each.status != "removed"]
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        return dict(zip(peers, threads.map(is_healthy, peers), strict=True))


def is_repairing(status: NodeDescription) -> bool:
    """Return True during the recovery from a salvage. Other recoveries must not count: they may wait for this node."""
    return bool(status.counters.get("store.salvages")) and any(map(status.counters.get, RECOVERY_COUNTERS))
