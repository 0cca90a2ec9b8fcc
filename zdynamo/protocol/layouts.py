"""Messages for layout changes: votes on the next layout, and rebalancing progress.

Each layout number is decided by one instance of Paxos (Lamport, Paxos Made Simple, 2001).
"""

from typing import Literal, NamedTuple

from msgspec import Struct

from zdynamo.protocol.cluster import Layout, MemberStatus, NodeId


class Ballot(NamedTuple):
    """A Paxos proposal number. A higher ballot preempts a lower one."""

    attempt: int = 0  # Zero means no ballot.
    process_id: str = ""  # The proposer's process ID, which keeps ballots unique across restarts.


class Recall(NamedTuple):
    """A voter's process that lost its promises and votes, and asked the other voters for theirs."""

    member: NodeId
    generation: int
    process_id: str


class LayoutPrepare(Struct, array_like=True, tag=38, frozen=True):
    """Paxos phase 1a: request a promise to reject lower ballots for this layout number."""

    number: int
    ballot: Ballot
    recalls: bool = False  # The sender is recovering its lost votes and proposes nothing.
    generation: int = 0  # The sender's generation.


class LayoutPromise(Struct, array_like=True, tag=39, frozen=True):
    """Paxos phase 1b: the sender's highest promise and latest vote."""

    number: int
    promised: Ballot
    voted: Ballot
    layout: Layout | None  # The layout that the sender voted for.
    forgot: bool = False  # The sender may have lost a vote.
    generation: int = 0  # The sender's generation.
    recalls: tuple[Recall, ...] = ()  # The recalls for this layout number that the sender knows.


class LayoutAccept(Struct, array_like=True, tag=40, frozen=True):
    """Paxos phase 2a: request a vote for this layout."""

    ballot: Ballot
    layout: Layout


class LayoutAccepted(Struct, array_like=True, tag=41, frozen=True):
    """Paxos phase 2b: the sender has voted for the layout of this ballot."""

    number: int
    ballot: Ballot
    generation: int = 0  # The sender's generation.


class LayoutStatusRequest(Struct, array_like=True, tag=42, frozen=True):
    """Request a member's rebalancing progress under this layout number."""

    number: int


class LayoutStatusResponse(Struct, array_like=True, tag=43, frozen=True):
    """The sender's remaining rebalancing work under its current layout."""

    number: int
    lacking: int  # Partitions still to receive, or to hand off to the remaining owners.
    left: int  # Partitions that the sender does not own but may still have records of.
    hints: int  # Hints that the sender stores. A fallback that must stay in the layout reports at least one.
    lacks_space: bool = False  # The sender's disk is too full to receive partitions.
    is_stalled: bool = False  # The sender's transfers make no progress.
    keeps_replicas: bool = False  # False if the sender may leave even if fewer than N owners remain.


class MemberStatusChange(Struct, array_like=True, tag=46, frozen=True):
    """An operator's request to change the status of a member."""

    member: NodeId
    status: MemberStatus
    keeps_replicas: bool = False  # The member may leave only if N owners remain.


class BucketStatusRequest(Struct, array_like=True, tag=57, frozen=True):
    """Request a member's layout number and, if it equals `number`, whether the member stores records of a bucket."""

    request: bytes
    number: int
    bucket: str  # If empty, only the layout number is requested.


class BucketStatusResponse(Struct, array_like=True, tag=56, frozen=True):
    """A member's report under its current layout."""

    request: bytes
    number: int
    voter_id: int  # The voter ID of the sender's store.
    records: Literal["unknown", "none", "some"]
    highest_term: int = 0  # The sender's highest promise in any partition.


class DropStatusRequest(Struct, array_like=True, tag=62, frozen=True):
    """Request a member's report on a bucket that is being dropped under this layout number, or is about to be."""

    number: int
    bucket: str
    asked_at_ms: int  # By the sender's monotonic clock. The response repeats it.


class DropStatusResponse(Struct, array_like=True, tag=63, frozen=True):
    """A member's part of a drop under its current layout."""

    number: int
    bucket: str
    asked_at_ms: int
    declared_by: str  # The setting of the sender's configuration that would create the bucket again, if any.
    records: int  # The records that the sender's process has removed.
    unsealed: int  # The partitions that the sender has yet to seal; see `core/tombstone_gc/purge.py`.
    obstacle: str


TO_ROUTER = (LayoutPrepare, LayoutPromise, LayoutAccept, LayoutAccepted, LayoutStatusResponse, MemberStatusChange)
PaxosMessage = LayoutPrepare | LayoutPromise | LayoutAccept | LayoutAccepted
BucketMessage = BucketStatusRequest | BucketStatusResponse | DropStatusRequest | DropStatusResponse
LayoutMessage = PaxosMessage | BucketMessage | LayoutStatusRequest | LayoutStatusResponse | MemberStatusChange
