"""Which node a request goes to: an owner of its key that is up and answers, else anyone (paper 4.5, client-driven).

What a connection shows (up, silent) counts before what the topology says of a member.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct

from zdynamo.client.engine.outcomes import NoNodeReached
from zdynamo.keyspace import partition_of
from zdynamo.protocol.client import ClientRequest, DataRequest, ListKeys, Put, Topology
from zdynamo.protocol.cluster import MemberState
from zdynamo.system.addresses import endpoint


class Link(Struct, eq=False):
    """One node as this client knows it."""

    address: str
    bootstrap: bool = False
    member: MemberState | None = None  # as the topology says; None: no member, or not known yet
    opened: bool = False  # the driver was told to connect
    up: bool = False
    failed: bool = False  # the last attempt to connect failed
    problem: str = ""  # why, if it is not simply that nobody is there
    silent: bool = False  # it let a call wait; avoided until it says anything
    cluster: str = ""  # The cluster ID that the node has reported on the current connection.
    heard_at_ms: int = -1
    progressed_at_ms: int = -1  # When a piece was last transferred.
    outstanding: dict[bytes, int] = {}  # when requests were sent that it may still answer, or that wait for it alone

    @property
    def good(self) -> bool:
        return self.up and not self.silent and self.member == "alive"


class Routes:
    """All links, and the owners among them by partition."""

    def __init__(self, bootstrap: Iterable[str]) -> None:
        self.links = {address: Link(address, bootstrap=True) for address in map(endpoint, bootstrap)}
        self._owners: tuple[tuple[Link, ...], ...] = ()
        self._informants = 0  # asked so far
        self.topology: Topology | None = None

    def at(self, address: str) -> Link:
        """The link to an address, made if need be."""
        link = self.links.get(address)
        if link is None:
            link = self.links[address] = Link(address)
        return link

    @property
    def unreached(self) -> NoNodeReached | None:
        """If every node that calls may go to has turned the connection down; None while one still may take it."""
        links = self.links.values()
        if not all(link.failed for link in links if link.bootstrap or (link.member and link.opened)):
            return None
        problems = (link.problem for link in links if link.bootstrap and link.problem)
        return NoNodeReached(tuple(self.links), "; ".join(problems))

    def unopened(self) -> list[Link]:
        """Links that should be connected and are not yet: bootstrap nodes, and members that are not down."""
        return [
            link
            for link in self.links.values()
            if not link.opened and (link.bootstrap or link.member in ("alive", "suspect", "unreachable"))
        ]

    def pick(self, request: ClientRequest, tried: Collection[Link]) -> Link | None:
        """The owner with the fewest requests outstanding; if none is good, the best of the rest. None: nobody is up.

        Conditional puts go to the first owner, whoever sends them: one node that has them all lets one of them win.
        """
        owners, best = self.owners(request), None
        for link in owners:
            is_less_busy = best is None or len(link.outstanding) < len(best.outstanding)
            if is_less_busy and link not in tried and link.good:
                best = link
                if type(request) is Put and request.condition:
                    break
        return best or self._pick_any(owners, list(tried))

    def owners(self, request: ClientRequest) -> tuple[Link, ...]:
        """Of its key or partition; none while nobody has told."""
        if self._owners and isinstance(request, DataRequest):
            return self._owners[partition_of(request.bucket.encode(), request.key, len(self._owners))]
        if isinstance(request, ListKeys) and request.partition < len(self._owners):
            return self._owners[request.partition]
        return ()

    def up(self) -> list[Link]:
        """Links that a call may go to, whoever owns its key."""
        return [link for link in self.links.values() if link.up and (link.member or link.bootstrap)]

    def informant(self) -> Link | None:
        """A node to ask for the topology: each in turn, the good ones if there are any."""
        up = [link for link in self.up() if not link.silent]
        good = [link for link in up if link.member == "alive"] or up
        self._informants += 1
        return good[self._informants % len(good)] if good else None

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
        """Replace what is known of the cluster. Returns the links that nobody needs any more."""
        by_id = {member.record.id: self.at(endpoint(member.record.addresses.client)) for member in topology.members}
        for link in self.links.values():
            link.member = None
        for member in sorted(topology.members, key=lambda member: member.state != "down"):  # another may be there now
            by_id[member.record.id].member = member.state
        self._owners = tuple(tuple(by_id[id] for id in owners if id in by_id) for owners in topology.owners)
        self.topology = topology
        links = self.links.values()
        gone = [link for link in links if not (link.member or link.bootstrap or link.outstanding)]
        for link in gone:
            del self.links[link.address]
        return gone

    def _pick_any(self, owners: Collection[Link], tried: list[Link]) -> Link | None:
        def preference(link: Link) -> tuple[bool, int, bool, bool, int]:
            tried_at = tried.index(link) if link in tried else -1  # who was tried longest ago comes first
            return link.silent, tried_at, link.member != "alive", link not in owners, len(link.outstanding)

        return min(self.up(), key=preference, default=None)
