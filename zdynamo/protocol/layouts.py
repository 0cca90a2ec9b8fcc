"""What members say to each other to change who owns the data: votes on the next layout, and how far a change has come.

A layout is decided as a value of Paxos is, one vote for each number (Lamport, Paxos Made Simple, 2001).
"""

from typing import NamedTuple

from msgspec import Struct

from zdynamo.protocol.cluster import Layout, MemberStatus, NodeId


class Ballot(NamedTuple):
    """Of those that propose a layout, the one with the greater ballot is heard."""

    attempt: int = 0  # 0: of nobody
    process_id: str = ""  # of who proposes: after a restart no ballot is used again


class Recall(NamedTuple):
    """A voter's process that lost its promises and votes, and asked the other voters for theirs."""

    member: NodeId
    generation: int
    process_id: str


class LayoutPrepare(Struct, array_like=True, tag=38, frozen=True):
    """Will you hear no lower ballot about the layout of this number?"""

    number: int
    ballot: Ballot
    recalls: bool = False  # the sender has forgotten what it has voted for, and proposes nothing
    generation: int = 0  # The sender's generation.


class LayoutPromise(Struct, array_like=True, tag=39, frozen=True):
    """The ballot that the sender has promised to hear, and what it has voted for until now."""

    number: int
    promised: Ballot
    voted: Ballot
    layout: Layout | None  # that it has voted for
    forgot: bool = False  # it may have voted, and does not know it
    generation: int = 0  # The sender's generation.
    recalls: tuple[Recall, ...] = ()  # The recalls for this layout number that the sender knows.


class LayoutAccept(Struct, array_like=True, tag=40, frozen=True):
    """Vote for this layout."""

    ballot: Ballot
    layout: Layout


class LayoutAccepted(Struct, array_like=True, tag=41, frozen=True):
    """The sender has voted for the layout of that ballot."""

    number: int
    ballot: Ballot
    generation: int = 0  # The sender's generation.


class LayoutStatusRequest(Struct, array_like=True, tag=42, frozen=True):
    """How far have you come with the layout of this number?"""

    number: int


class LayoutStatusResponse(Struct, array_like=True, tag=43, frozen=True):
    """What the sender has still to do, under the layout that it has adopted."""

    number: int
    lacking: int  # partitions of which it does not have all yet, or has not brought all to the owners that stay
    left: int  # partitions of which it may hold something though it does not own them
    hints: int  # records that it holds for others
    lacks_space: bool = False  # The sender's disk is too full to receive partitions.
    is_stalled: bool = False  # The sender's transfers make no progress.
    keeps_replicas: bool = False  # False if the sender may leave even if fewer than N owners remain.


class MemberStatusChange(Struct, array_like=True, tag=46, frozen=True):
    """Somebody wishes that this member has this status from now on."""

    member: NodeId
    status: MemberStatus
    keeps_replicas: bool = False  # The member may leave only if N owners remain.


TO_ROUTER = (LayoutPrepare, LayoutPromise, LayoutAccept, LayoutAccepted, LayoutStatusResponse, MemberStatusChange)
PaxosMessage = LayoutPrepare | LayoutPromise | LayoutAccept | LayoutAccepted
