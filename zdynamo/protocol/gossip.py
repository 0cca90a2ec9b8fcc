"""What a node tells all members at once, by PUB/SUB."""

from msgspec import Struct

from zdynamo.protocol.cluster import Layout, MemberRecord, NodeId
from zdynamo.protocol.levels import FeatureLevel


class Heartbeat(Struct, array_like=True, tag=0, frozen=True):
    """I am alive, and this is what I know, as digests."""

    cluster: str
    id: NodeId
    process_id: str  # as in its `MemberRecord`
    table_digest: int
    layout_digest: int
    buckets_digest: int = 0  # of the bucket table
    incarnation: int = 0  # raised by the sender's process to refute a suspicion (SWIM)
    suspects: tuple[tuple[NodeId, int], ...] = ()  # whom the sender suspects, with the incarnation it knows of them
    stalled_ms: int = 0  # for which the sender has stood still in the last second
    level: FeatureLevel = FeatureLevel()


class Rumor(Struct, array_like=True, tag=1, frozen=True):
    """Records that have just changed, told to everybody at once."""

    cluster: str
    id: NodeId
    members: tuple[MemberRecord, ...]
    layout: Layout | None  # None: it is the one that was told last


Gossip = Heartbeat | Rumor
