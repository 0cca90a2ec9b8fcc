"""What a cluster is made of: members, layouts, constants, and the rules of buckets.

In this package each struct is a MessagePack array on the wire, a message one that begins with its tag. Tags and fields
are only ever added at the end.
"""

from collections.abc import Collection, Set
from typing import Literal

from msgspec import Struct

NodeId = str  # 16 hex digits, made once and kept in the data folder
Dot = tuple[int, int, int]  # (node actor, birth, counter): one write


class Addresses(Struct, array_like=True, frozen=True):
    """Where a member is reached, as it was given: `HOST:PORT`, or a ZeroMQ endpoint with its scheme."""

    client: str  # the public address: the only one that users and seeds name
    peer: str
    gossip: str
    http: str


# waiting: it has joined, and is to own data only when somebody says so. leaving: it is to own none any more.
# removed: for ever; whoever comes back with its data folder is refused.
MemberStatus = Literal["waiting", "member", "leaving", "removed"]


class MemberRecord(Struct, array_like=True, frozen=True):
    """What a member says of itself; the one with the higher version replaces the other."""

    id: NodeId
    version: int  # raised only by the member itself
    name: str
    generation: int  # raised at every start
    process_id: str  # random, drawn at every start
    started_ms: int  # wall clock of that start: of two processes with one id the later stops
    addresses: Addresses
    zone: str
    weight: int
    status: MemberStatus = "member"

    @property
    def in_layout(self) -> "LayoutMember":
        """As far as ownership depends on it."""
        return LayoutMember(self.id, self.zone, self.weight)

    @property
    def epoch(self) -> int:
        """The name of `generation` in 0.1."""
        return self.generation

    @property
    def boot(self) -> str:
        """The name of `process_id` in 0.1."""
        return self.process_id


class LayoutMember(Struct, array_like=True, frozen=True, order=True):
    """A member as far as ownership depends on it."""

    id: NodeId
    zone: str
    weight: int


Owners = tuple[tuple[NodeId, ...], ...]  # by partition

# rest: nothing changes hands. taking: the new owners take what they lack, the old ones answer reads.
# leaving: the new owners answer reads; the old ones still take writes, for those who do not know that yet.
LayoutStep = Literal["rest", "taking", "leaving"]
FIRST = 1  # number of the layout that the founder of a cluster makes, of itself alone


class Layout(Struct, array_like=True, frozen=True):
    """A numbered version of who owns which partition. Each is decided by a majority of the owners of the one before."""

    number: int
    digest: int  # of all the rest, 64 bits
    step: LayoutStep
    members: tuple[LayoutMember, ...]  # all who own, stand in for owners, or may have something left; sorted by id
    places: tuple[tuple[int, ...], ...]  # by partition, those of its owners in `members`; the first coordinates writes
    # by partition, the other set of owners, who do not answer reads yet, or any more; () where both are the same
    others: tuple[tuple[int, ...], ...] = ()  # (): nothing changes hands

    @property
    def owners(self) -> Owners:
        """Who answers reads. A place that there is not is left out: a client believes any node."""
        return self._named(self.places)

    @property
    def other_owners(self) -> Owners:
        """The other set of owners, who take writes as well."""
        return self._named(self.others)

    @property
    def voters(self) -> set[NodeId]:
        """All who answer reads. They vote on the next layout."""
        return {owner for owners in self.owners for owner in owners}

    def may_change(self, there: Set[NodeId], removed: Collection[NodeId] = ()) -> bool:
        """Return True if the nodes in `there` can decide the next layout."""
        return is_quorum(there, self.voters, removed)

    def is_forming(self, constants: "Constants") -> bool:
        """Whether no data is taken yet: the founder owns all until enough members have joined."""
        return self.number == FIRST and constants.min_members > 1

    def _named(self, table: tuple[tuple[int, ...], ...]) -> Owners:
        ids = {place: member.id for place, member in enumerate(self.members)}
        return tuple(tuple(ids[place] for place in places if place in ids) for places in table)


def is_quorum(nodes: Set[NodeId], voters: set[NodeId], removed: Collection[NodeId]) -> bool:
    """Return True if `nodes` contains a majority of the voters, or every voter that was not removed.

    The second case differs from the first only after the forced removal of at least half of the voters.
    """
    survivors = voters.difference(removed)
    return len(voters & nodes) * 2 > len(voters) or (bool(survivors) and survivors <= nodes)


class Constants(Struct, array_like=True, frozen=True):
    """What is fixed when a cluster is created; a node that differs is refused."""

    partitions: int
    n: int
    hash_version: int
    min_members: int  # that have to join before data is taken

    @property
    def founder(self) -> NodeId:
        """Always empty. Only in 0.1 did one member decide the layout."""
        return ""


MemberState = Literal["alive", "suspect", "unreachable", "down"]  # unreachable: others reach it, this node does not


class MemberView(Struct, array_like=True, frozen=True):
    """A member as one node sees it."""

    record: MemberRecord
    state: MemberState
    phi: float  # suspicion: -log10 of the chance that a heartbeat is still on its way


class Bucket(Struct, array_like=True, frozen=True):
    """The rules of a bucket; 0 and "" are the cluster's defaults."""

    name: str
    r: int = 0
    w: int = 0
    pr: int = 0
    pw: int = 0
    expiry_ms: int = 0  # after its write a value expires; 0: never
    conflict: str = "siblings"  # or "lww", or "merge:MODULE:FUNCTION"


class CheckpointFile(Struct, array_like=True, frozen=True):
    """A file of a store. One of the same name, size and time is the same."""

    name: str
    size: int
    modified_ns: int
