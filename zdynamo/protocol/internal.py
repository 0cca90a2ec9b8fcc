"""What the threads of one node tell each other. No peer can send it."""

from typing import Literal

from msgspec import Struct

from zdynamo.protocol.cluster import Constants, Layout, MemberRecord, MemberView, NodeId
from zdynamo.protocol.layouts import LayoutStatusResponse, MemberStatusChange, PaxosMessage
from zdynamo.protocol.levels import NEWEST, FeatureLevel
from zdynamo.protocol.peer import Hello, IndirectPing, IndirectPong, Pong, Refusal, Table


class View(Struct, array_like=True, frozen=True):
    """The membership as the router thread last saw it; immutable, replaced as a whole."""

    number: int
    cluster: str
    constants: Constants
    me: MemberRecord
    members: tuple[MemberView, ...]  # with this node, sorted by id; removed members are left out
    layout: Layout
    table_digest: int
    took_over: bool = False  # this process took over the id of a member whose data it does not have
    old_copy: int = 0  # above 0: members remembered a later start of this node; of each restored copy a greater number
    buckets_differ: tuple[NodeId, ...] = ()  # members whose bucket tables are not the one of this node
    views_differ: tuple[NodeId, ...] = ()  # members that have had another table or layout for longer than news takes
    removed: tuple[NodeId, ...] = ()  # who was a member, and is so never again
    listens: bool = False  # the node has started again and knows nobody: others may know of members since, and of data
    level: FeatureLevel = NEWEST
    keeps_replicas: bool = True  # False only while this node leaves with permission to reduce the replicas.


class LayoutOutdated(Struct, array_like=True, tag=5, frozen=True):
    """What the process thread tells its own router: this member has adopted a newer layout than this node."""

    member: NodeId


class PathLost(Struct, array_like=True, tag=29, frozen=True):
    """What the process thread tells its own router: data does not get through to this member."""

    member: NodeId
    cause: Literal["lost", "timeouts"]  # its connection is closed; requests to it time out


class PrepareLevel(Struct, array_like=True, tag=-1, frozen=True):
    """Sent by the process thread to its router when an operator finalizes an upgrade."""

    level: int


MembershipMessage = (
    Hello
    | Pong
    | Table
    | Refusal
    | IndirectPing
    | IndirectPong
    | PathLost
    | PrepareLevel
    | LayoutOutdated
    | PaxosMessage
    | LayoutStatusResponse
    | MemberStatusChange
)
