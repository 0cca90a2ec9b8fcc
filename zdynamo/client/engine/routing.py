"""Client-driven routing: prefer a responsive owner of the key, and otherwise use any node (paper 4.5).

The observed state of a connection takes precedence over the member state in the topology.

Routing is sticky: a *run* of concurrent requests goes to one owner, which replicates them as one batch. An idle client
always chooses the key's first owner, so that the blind puts of different clients rarely become siblings.

In a linearizable bucket, every request goes to the first healthy owner, because competing proposers delay each other.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct

from zdynamo.client.engine.outcomes import NoNodeReached
from zdynamo.keyspace import partition_of
from zdynamo.protocol.client import ClientRequest, DataRequest, ListKeys, Modify, Mutate, Put, Topology
from zdynamo.protocol.cluster import MemberState
from zdynamo.system.addresses import endpoint

# At either limit, a new run starts at the least busy owner, so a slow node cannot attract all requests.
RUN_REQUESTS_MAX = 128
RUN_BYTES_MAX = 256 * 2**10
SUSPENDED_GETS = 128  # The number of ordinary gets after a direct read has proved too slow or impossible.


class Link(Struct, eq=False):
    """The client's view of one node: its connection state, its health and its unanswered requests."""

    address: str
    bootstrap: bool = False
    member: MemberState | None = None  # From the topology. None if the node is not a known member.
    opened: bool = False  # A Connect effect has been issued.
    up: bool = False
    failed: bool = False  # The last connection broke or could not be opened.
    problem: str = ""  # The cause, if more specific than an unreachable address.
    is_unresponsive: bool = False  # The node is unresponsive, and is avoided until its next message.
    cluster: str = ""  # The cluster ID that the node has reported on the current connection.
    received_at_ms: int = -1
    progressed_at_ms: int = -1  # When a piece was last transferred.
    run_requests_left: int = 0
    run_bytes_left: int = 0
    outstanding: dict[bytes, int] = {}  # Start times of unanswered requests, including unsent ones bound to this node.

    @property
    def is_healthy(self) -> bool:
        return self.up and not self.is_unresponsive and self.member == "alive"


class Routes:
    """The client's routing table: the connection state of each known node, and the owners of each partition."""

    def __init__(self, bootstrap: Iterable[str]) -> None:
        self.links = {address: Link(address, bootstrap=True) for address in map(endpoint, bootstrap)}
        self.partitions: tuple[tuple[Link, ...], ...] = ()  # The owners of each partition.
        self._topology_requests = 0  # Round-robin counter for topology requests.
        self.topology: Topology | None = None
        self.newest_topology: Topology | None = None  # The topology with the highest layout number so far.
        self.linearizable: set[str] = set()  # The known linearizable buckets. A bucket never changes its consistency.
        self.last_read_bytes = 0  # The size of the last value read, which is the estimate for the next get.
        self.suspended_gets = 0  # The number of gets before direct reads resume.

    def suspend_direct_reads(self) -> None:
        self.suspended_gets = SUSPENDED_GETS

    def is_linearizable(self, request: ClientRequest) -> bool:
        """Return True if the request is known to read or write a key of a linearizable bucket."""
        return type(request) is Mutate or (isinstance(request, DataRequest) and request.bucket in self.linearizable)

    def at(self, address: str) -> Link:
        """Return the connection state for an address, creating it if necessary."""
        link = self.links.get(address)
        if link is None:
            link = self.links[address] = Link(address)
        return link

    @property
    def unreached(self) -> NoNodeReached | None:
        """The outcome to report if connecting to every eligible node has failed, or else None."""
        links = self.links.values()
        if not all(link.failed for link in links if link.bootstrap or (link.member and link.opened)):
            return None
        problems = dict.fromkeys(link.problem for link in links if link.bootstrap and link.problem)
        return NoNodeReached(tuple(self.links), "; ".join(problems))

    def unopened(self) -> list[Link]:
        """Return the nodes that the client has yet to connect to: bootstrap nodes, and members that are not down."""
        return [
            link
            for link in self.links.values()
            if not link.opened and (link.bootstrap or link.member in ("alive", "suspect", "unreachable"))
        ]

    def pick(self, request: ClientRequest, tried: Collection[Link], owners: tuple[Link, ...] = ()) -> Link | None:
        """Return a healthy owner not yet tried, else the best other node, or None if none is connected.

        Every client sends conditional puts to the first healthy owner, so that one node serializes them. The same
        goes for `Modify`, to avoid merging large records. Increments without an ID have small records and gain more
        from batching, so they are routed like puts. A caller that has looked up the `owners` can pass them.
        """
        owners = owners or self.owners(request)
        if self.is_linearizable(request):
            best = _first_healthy(owners, list(tried))
        elif (type(request) is Put and request.condition) or (type(request) is Modify and request.is_repeatable):
            best = next((link for link in owners if link.is_healthy and link not in tried), None)
        elif tried or type(request) is ListKeys:
            best = _least_busy(owners, tried)
        elif type(request) is Modify:
            best = _extend_run(owners, 0)
        else:
            best = _extend_run(owners, len(request.value) if type(request) is Put else self.last_read_bytes)
        return best or self._pick_any(owners, list(tried))

    def owners(self, request: ClientRequest) -> tuple[Link, ...]:
        """Return the owners of the request's key or partition, or an empty tuple if they are unknown."""
        if self.partitions and isinstance(request, DataRequest):
            return self.partitions[partition_of(request.bucket.encode(), request.key, len(self.partitions))]
        if isinstance(request, ListKeys) and request.partition < len(self.partitions):
            return self.partitions[request.partition]
        return ()

    def up(self) -> list[Link]:
        """Return the members and bootstrap nodes that are connected."""
        return [link for link in self.links.values() if link.up and (link.member or link.bootstrap)]

    def topology_source(self) -> Link | None:
        """Choose the node for the next topology request, round-robin, preferring healthy nodes."""
        up = [link for link in self.up() if not link.is_unresponsive]
        is_healthy = [link for link in up if link.member == "alive"] or up
        self._topology_requests += 1
        return is_healthy[self._topology_requests % len(is_healthy)] if is_healthy else None

    def is_successor(self, topology: Topology) -> bool:
        """Return True if the known cluster is gone and this one, restored from its backup, has taken its place.

        A restored cluster keeps the node IDs of its backup. A restore drill has them too, so the new cluster must also
        respond at a bootstrap address, while every other known node is unreachable or belongs to it.
        """
        known = self.topology
        if known is None or not (known.layout.voters | set(known.removed)) & topology.layout.voters:
            return False
        reachable = [link for link in self.links.values() if link.opened and not link.failed]
        return any(link.bootstrap for link in reachable) and all(link.cluster == topology.cluster for link in reachable)

    def learn(self, topology: Topology) -> list[Link]:
        """Apply a new topology. Remove and return the nodes whose connections are no longer needed."""
        by_id = {member.record.id: self.at(endpoint(member.record.addresses.client)) for member in topology.members}
        for link in self.links.values():
            link.member = None
        # A live member may have reused the address of a member that is down.
        for member in sorted(topology.members, key=lambda member: member.state != "down"):
            by_id[member.record.id].member = member.state
        self.partitions = tuple(tuple(by_id[id] for id in owners if id in by_id) for owners in topology.owners)
        self.topology = topology
        self._learn_buckets(topology)
        links = self.links.values()
        gone = [link for link in links if not (link.member or link.bootstrap or link.outstanding)]
        for link in gone:
            del self.links[link.address]
        return gone

    def _learn_buckets(self, topology: Topology) -> None:
        """Keep the newest bucket settings, so that the topology of a lagging node cannot revert a change."""
        newest = self.newest_topology
        if newest and newest.cluster != topology.cluster:
            newest, self.linearizable = None, set()
        if newest is None or topology.layout.number >= newest.layout.number:
            self.newest_topology = topology
        for bucket in topology.layout.buckets:
            if bucket.consistency == "linearizable" and bucket.state == "active":
                self.linearizable.add(bucket.settings.name)

    def _pick_any(self, owners: Collection[Link], tried: list[Link]) -> Link | None:
        def preference(link: Link) -> tuple[bool, int, bool, bool, int]:
            tried_at = tried.index(link) if link in tried else -1  # Prefer the least recently tried node.
            return link.is_unresponsive, tried_at, link.member != "alive", link not in owners, len(link.outstanding)

        return min(self.up(), key=preference, default=None)


def _extend_run(owners: tuple[Link, ...], size: int) -> Link | None:
    """Choose a healthy owner for a request of `size` bytes, or return None if there is none.

    Concurrent requests go to the same owner, as a *run*, so that it can batch them. The longest run with capacity left
    is extended. Otherwise a new run starts at the least busy owner.
    """
    best = None
    for link in owners:
        is_open = link.outstanding and link.run_requests_left and link.run_bytes_left >= size and link.is_healthy
        if is_open and (best is None or link.run_requests_left < best.run_requests_left):
            best = link
    if best is None:
        best = _least_busy(owners, ())
        if best is None:
            return None
        best.run_requests_left, best.run_bytes_left = RUN_REQUESTS_MAX, RUN_BYTES_MAX
    best.run_requests_left -= 1
    best.run_bytes_left -= size
    return best


def _first_healthy(owners: tuple[Link, ...], tried: list[Link]) -> Link | None:
    """Return the first healthy owner that has not been tried, else the least recently tried one, else None."""
    for link in owners:
        if link.is_healthy and link not in tried:
            return link
    return next((link for link in tried if link in owners and link.is_healthy), None)


def _least_busy(owners: tuple[Link, ...], tried: Collection[Link]) -> Link | None:
    best = None
    for link in owners:
        if (best is None or len(link.outstanding) < len(best.outstanding)) and link not in tried and link.is_healthy:
            best = link
    return best
