"""Records the responses of a node's seeds.

A seed is a name or an IP address, and can resolve to several endpoints, including this node's own. The table therefore
identifies nodes by their responses and endpoints, and never by the spelling of an address.
"""

from collections.abc import Iterable

from zdynamo.core.membership.events import SeedResponded
from zdynamo.protocol.client import NOT_JOINED, OWN_QUERY, Topology

NO_CLUSTER = ""
THIS_NODE = "this node"
ALIASES_MAX = 64  # Further spellings of the seeds are not recognized.


class SeedTable:
    """The cluster that each endpoint of each seed last reported."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self.addresses = tuple(addresses)
        self._clusters: dict[str, dict[str, str]] = {}  # By seed and endpoint.
        self._families: dict[str, tuple[tuple[str, ...], ...]] = {}  # See `SeedResponded`.
        self._aliases: set[str] = set()  # Other addresses at which an endpoint of a seed has responded.

    def on_response(self, response: SeedResponded, process_id: str) -> bool:
        """Record a response. Return True if this node, whose process is `process_id`, has sent it."""
        seed, cluster = response.address, _cluster_of(response, process_id)
        endpoint = response.endpoint or seed
        if seed in self.addresses:
            families = self._families[seed] = response.families or ((endpoint,),)
            reports = self._clusters.get(seed, {}) | {endpoint: cluster}
            self._clusters[seed] = {
                each: report for family in families for each in family if (report := reports.get(each)) is not None
            }
        elif len(self._aliases) < ALIASES_MAX and any(endpoint in each for each in self._clusters.values()):
            self._aliases.add(seed)
        return cluster == THIS_NODE

    def is_seed(self, address: str) -> bool:
        return address in self.addresses or address in self._aliases

    def has_cluster(self, cluster: str) -> bool:
        """Return True if an endpoint of some seed is in this cluster."""
        return any(cluster in each.values() for each in self._clusters.values())

    @property
    def unanswered(self) -> list[str]:
        """The seeds with endpoints that have not responded. One IP version is enough, because a node may bind one."""
        return [
            seed
            for seed in self.addresses
            if not any(self._clusters[seed].keys() >= set(family) for family in self._families.get(seed, ()))
        ]

    def are_empty(self, own_cluster: str = NO_CLUSTER) -> bool:
        """Return True if every seed has responded, and is in no cluster or in `own_cluster`, which is still forming."""
        clusters = {cluster for each in self._clusters.values() for cluster in each.values()}
        return not self.unanswered and clusters <= {NO_CLUSTER, THIS_NODE, own_cluster}

    def own_rank(self, seed: str) -> int | None:
        """Return this node's position among the seed's sorted responding endpoints, or None if it is not among them."""
        clusters = [cluster for _, cluster in sorted(self._clusters.get(seed, {}).items())]
        return clusters.index(THIS_NODE) if THIS_NODE in clusters else None


def _cluster_of(response: SeedResponded, process_id: str) -> str | None:
    """Return the responder's cluster, `NO_CLUSTER` or `THIS_NODE`, or None if the response does not reveal it."""
    answer = response.answer
    if not isinstance(answer, Topology):
        return {NOT_JOINED: NO_CLUSTER, OWN_QUERY: THIS_NODE}.get(answer.reason)
    responders = (each.record for each in answer.members if each.record.id == answer.answered_by)
    return THIS_NODE if any(record.process_id == process_id for record in responders) else answer.cluster
