"""Client requests for the state of a node or of a key's replicas, and their responses. `client.py` re-exports them."""

from msgspec import Struct

from zdynamo.protocol.admin import RequestId
from zdynamo.protocol.cluster import Bucket, Dot, NodeId
from zdynamo.protocol.levels import FeatureLevel
from zdynamo.protocol.statistics import HintsHeld, RoundTrip, Statistics, TransferDetails


class DescribeNode(Struct, array_like=True, tag=4, frozen=True):
    """Request the status and statistics of one node."""

    request: RequestId
    cluster: str
    token: bytes = b""
    is_brief: bool = False  # a ping: only the node's identity, version, time and `partitions.recovering` are needed


class Explain(Struct, array_like=True, tag=6, frozen=True):
    """Request the placement of a key and its state on each replica."""

    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    token: bytes = b""


class NodeDescription(Struct, array_like=True, tag=8, frozen=True):
    """The status and statistics of one node."""

    request: RequestId
    id: NodeId
    name: str
    cluster: str
    counters: dict[str, int]
    notices: tuple[str, ...]  # human-readable notices for operators
    engine: str
    durability: str
    uptime_ms: int
    hints: tuple[HintsHeld, ...]
    statistics: Statistics
    version: str = "0.2"  # The node's zdynamo version.
    highest_level: int = 1  # The highest feature level that the node supports.
    level: FeatureLevel = FeatureLevel()
    not_voting: tuple[int, ...] = ()  # the owned partitions in which the node cannot vote in linearizable buckets
    wall_ms: int = 0  # the Unix time by which the node expires values, or 0 if too few members have confirmed it
    round_trips: tuple[RoundTrip, ...] = ()  # of the peers that are not down
    latest_wall_ms: int = 0  # as `wall_ms`, but the time from which a TTL starts
    transfers: tuple[TransferDetails, ...] = ()
    latest_write_ms: int = 0  # unused
    lacking_writes: tuple[int, ...] = ()  # the owned partitions that the node could not refill after it lost its data


class SiblingState(Struct, array_like=True, frozen=True):
    """The metadata of one stored sibling."""

    dot: Dot
    time_ms: int  # wall clock of the coordinator
    expires_ms: int
    tombstone: bool
    content_type: str
    size: int  # bytes of the value
    request: bytes
    version: int | None = None  # in a linearizable bucket, the key's version; 0 for a tombstone
    is_hidden: bool = False  # a late duplicate of a request that another sibling has replaced


class ReplicaState(Struct, array_like=True, frozen=True):
    """The state of a key on one replica."""

    node: NodeId
    reachable: bool
    settled: bool = False
    round: int = 0  # the partition's reaping round
    digest: int = 0  # the record's 64-bit digest, or 0 if there is no record
    clock: tuple[Dot, ...] = ()
    cloud: tuple[Dot, ...] = ()
    siblings: tuple[SiblingState, ...] = ()
    waits: str = ""  # why a deleted or expired record has not been reaped yet
    hint: str = ""  # comma-separated IDs of the owners for which the record is stored as a hint
    held: str = ""  # describes the transaction that holds the key, and what its release waits for


class Explained(Struct, array_like=True, tag=10, frozen=True):
    """The placement of a key and its state on each replica."""

    request: RequestId
    partition: int
    owners: tuple[NodeId, ...]
    fallbacks: tuple[NodeId, ...]  # in preference order
    bucket: Bucket
    replicas: tuple[ReplicaState, ...]  # the owners in order, then the fallbacks that store the key
