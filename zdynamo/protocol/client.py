"""What clients ask of nodes, and what nodes answer."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from zdynamo.protocol.cluster import Bucket, CheckpointFile, Constants, Dot, Layout, MemberView, NodeId
from zdynamo.protocol.levels import OLDEST_LEVEL, FeatureLevel
from zdynamo.protocol.statistics import HintsHeld, Statistics

RequestId = Annotated[bytes, Meta(min_length=16, max_length=16)]  # 8 random bytes of the client, 8 of its counter
CONTEXT_BYTES_MAX = 64 * 2**10  # far above the context of any read
OTHER_CLUSTER = "this node is of cluster "  # In every release, this begins the refusal of another cluster's request.
TTL_MS_MAX = 100 * 366 * 86_400_000  # a hundred years


class ClientLimits(Struct, array_like=True, frozen=True):
    """What clients check before they send."""

    key_bytes_max: int
    value_bytes_max: int


class Get(Struct, array_like=True, tag=0, frozen=True):
    """Read one key from R replicas."""

    request: RequestId
    cluster: str  # the cluster id that the client knows, "" if none yet
    deadline_ms: int  # milliseconds left
    bucket: str
    key: bytes
    r: int = 0  # 0: the default
    pr: int = 0
    trace: bytes = b""  # W3C trace context: 16 bytes of the trace, 8 of the parent span, 1 of flags; b"": none
    token: bytes = b""  # who asks, and what he may do: the text of a token, decoded, without its first 32 bytes


class Put(Struct, array_like=True, tag=1, frozen=True):
    """Write one value to W replicas."""

    request: RequestId  # the same for every attempt: a retry is recognised by it
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    value: bytes
    content_type: str
    attempt: int = 1  # from the second on, only `context` or `started_at_ms` selects the values to replace
    context: bytes = b""  # from a read; b"" overwrites what the coordinator knows
    w: int = 0
    pw: int = 0
    ttl_ms: int = -1  # expires so long after it is written; 0: never, -1: as the bucket says
    condition: Literal["", "absent", "unchanged"] = ""  # unchanged: there is nothing that the context has not seen
    trace: bytes = b""  # as of a get
    token: bytes = b""
    started_at_ms: int = 0  # on a retry, the Unix time at which the call started; 0 if unknown
    elapsed_ms: int = 0  # on a retry, the time since the call started


class Delete(Struct, array_like=True, tag=2, frozen=True):
    """Write a tombstone to W replicas; without a context over what R replicas hold."""

    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    attempt: int = 1
    context: bytes = b""
    r: int = 0
    w: int = 0
    trace: bytes = b""  # as of a get
    token: bytes = b""


class Touch(Struct, array_like=True, tag=11, frozen=True):
    """Let what R replicas show live longer, at W replicas. It writes nothing that could compete with a put."""

    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    ttl_ms: int = -1  # from now, if it would not live longer anyway; 0: for ever, -1: as the bucket says
    attempt: int = 1
    context: bytes = b""  # only if nothing is there that it has not seen; b"": whatever is there
    r: int = 0
    w: int = 0
    trace: bytes = b""  # as of a get
    token: bytes = b""


class DescribeCluster(Struct, array_like=True, tag=3, frozen=True):
    """Ask for the topology; clients route by it, joining nodes start from it."""

    request: RequestId
    cluster: str
    token: bytes = b""


class DescribeNode(Struct, array_like=True, tag=4, frozen=True):
    """Ask one node to describe itself."""

    request: RequestId
    cluster: str
    token: bytes = b""


class ListKeys(Struct, array_like=True, tag=5, frozen=True):
    """List the keys of a bucket in one partition, as R owners agree on them, in order."""

    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    partition: int
    prefix: bytes = b""
    after: bytes = b""  # a key: only those behind it
    limit: int = 1000  # keys at most
    r: int = 0
    token: bytes = b""


class Explain(Struct, array_like=True, tag=6, frozen=True):
    """Tell all that the owners hold under a key, and how they differ."""

    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    token: bytes = b""


class ChangeMember(Struct, array_like=True, tag=8, frozen=True):
    """A member is to own data from now on, or none any more, or is dead and will not come back."""

    request: RequestId
    cluster: str
    member: NodeId
    wish: Literal["join", "leave", "remove"]
    force: bool = False  # also if there are fewer copies then
    token: bytes = b""
    accept_data_loss: bool = False  # Remove the member even without a majority of owners or another replica.


class Repair(Struct, array_like=True, tag=7, frozen=True):
    """Compare at once what you and the other owners hold, and bring it together; or tell how far that has come."""

    request: RequestId
    cluster: str
    partition: int = -1  # -1: all that this node owns
    run: int = 0  # 0: begin; else the one to tell of
    token: bytes = b""


class Compact(Struct, array_like=True, tag=13, frozen=True):
    """Start a compaction of this node's whole store, or poll its progress. Requires feature level 2."""

    request: RequestId
    cluster: str
    start: bool  # if false, only report the progress
    token: bytes = b""


class Checkpoint(Struct, array_like=True, tag=9, frozen=True):
    """For a backup: let go of nothing from now on; make a checkpoint of your store, and go on; or drop it again."""

    request: RequestId
    cluster: str
    backup: str  # any text; the latest one that has begun counts
    step: Literal["hold", "make", "drop"]
    token: bytes = b""


class ReadCheckpoint(Struct, array_like=True, tag=10, frozen=True):
    """Give the part of a file of it that begins there."""

    request: RequestId
    cluster: str
    backup: str
    file: str
    offset: int
    token: bytes = b""


class FinalizeUpgrade(Struct, array_like=True, tag=12, frozen=True):
    """Raise the cluster's feature level permanently. Send it only to a node whose `highest_level` is at least 2."""

    request: RequestId
    cluster: str
    level: int
    token: bytes = b""


class SiblingValue(Struct, array_like=True, frozen=True):
    """One value as a reader is shown it."""

    content_type: str
    value: bytes
    written_ms: int  # wall clock of the coordinator, milliseconds
    expires_ms: int = 0  # the same; 0: never


class Found(Struct, array_like=True, tag=0, frozen=True):
    """R replicas answered and the key has one value or several siblings."""

    request: RequestId
    context: bytes
    siblings: tuple[SiblingValue, ...]


class Absent(Struct, array_like=True, tag=1, frozen=True):
    """R replicas agree that there is no value; the context covers a tombstone where there is one."""

    request: RequestId
    context: bytes


class Done(Struct, array_like=True, tag=2, frozen=True):
    """W replicas hold the write; the context covers it.

    `changed` is false for a delete of what was absent, and for a touch that found nothing, or has met another write.
    The context of a touch covers nothing.
    """

    request: RequestId
    context: bytes
    changed: bool = True


class QuorumNotMet(Struct, array_like=True, tag=3, frozen=True):
    """Too few replicas answered; a write surely left nothing behind."""

    request: RequestId
    needed: int
    got: int
    reason: str = ""


class OutcomeUnknown(Struct, array_like=True, tag=4, frozen=True):
    """A write reached some replicas but not W in time: it may or may not be seen later."""

    request: RequestId
    needed: int
    got: int


class Overloaded(Struct, array_like=True, tag=5, frozen=True):
    """The node sheds load; nothing was done."""

    request: RequestId
    retry_after_ms: int


# Joining nodes recognize an empty seed by this reason, also across releases, so its text must not change.
NOT_JOINED = "this node has not joined a cluster yet: its seeds do not answer, or it is still looking for one"


class Refused(Struct, array_like=True, tag=6, frozen=True):
    """The request cannot be served as it is; nothing was done. `retry` says that another node or a later try may."""

    request: RequestId
    reason: str
    retry: bool = False
    denied: Literal["", "token", "rights"] = ""  # who asks is not known here, or may not do this


class Topology(Struct, array_like=True, tag=7, frozen=True):
    """The cluster as the answering node sees it."""

    request: RequestId
    cluster: str
    answered_by: NodeId
    constants: Constants
    members: tuple[MemberView, ...]
    layout: Layout
    view: int
    table_digest: int
    buckets: tuple[Bucket, ...] = ()  # of the answering node
    limits: ClientLimits | None = None
    removed: tuple[NodeId, ...] = ()  # who was a member, and is so never again
    level: FeatureLevel = FeatureLevel()  # The feature level of the responding node.

    @property
    def owners(self) -> tuple[tuple[NodeId, ...], ...]:
        """By partition, who answers reads."""
        return self.layout.owners

    @property
    def is_forming(self) -> bool:
        """Whether no data is taken yet."""
        return self.layout.is_forming(self.constants)


class NodeDescription(Struct, array_like=True, tag=8, frozen=True):
    """What one node tells of itself."""

    request: RequestId
    id: NodeId
    name: str
    cluster: str
    counters: dict[str, int]
    notices: tuple[str, ...]  # what an operator should know, in words
    engine: str
    durability: str
    uptime_ms: int
    hints: tuple[HintsHeld, ...]
    statistics: Statistics
    version: str = "0.2"  # The node's zdynamo version. Release 0.2 does not send it.
    highest_level: int = OLDEST_LEVEL  # The highest feature level that the node supports.
    level: FeatureLevel = FeatureLevel()

    @property
    def figures(self) -> Statistics:
        """The name of `statistics` in 0.1."""
        return self.statistics


class KeysListed(Struct, array_like=True, tag=9, frozen=True):
    """The keys that have a value. Go on after `last` for more, even if there are none."""

    request: RequestId
    keys: tuple[bytes, ...]
    last: bytes  # what has been looked at reaches so far
    more: bool


class SiblingState(Struct, array_like=True, frozen=True):
    """One sibling as a replica holds it, without its value."""

    dot: Dot
    time_ms: int  # wall clock of the coordinator
    expires_ms: int
    tombstone: bool
    content_type: str
    size: int  # bytes of the value
    request: bytes


class ReplicaState(Struct, array_like=True, frozen=True):
    """What one replica holds under a key."""

    node: NodeId
    reachable: bool
    settled: bool = False
    round: int = 0  # the partition's reaping round
    digest: int = 0  # of the record, 64 bits; 0: there is none
    clock: tuple[Dot, ...] = ()
    cloud: tuple[Dot, ...] = ()
    siblings: tuple[SiblingState, ...] = ()
    waits: str = ""  # why what is dead has not been removed yet
    hint: str = ""  # for whom it is held, with commas between


class Explained(Struct, array_like=True, tag=10, frozen=True):
    """Everything about a key."""

    request: RequestId
    partition: int
    owners: tuple[NodeId, ...]
    fallbacks: tuple[NodeId, ...]  # in the order in which they would be asked
    bucket: Bucket
    replicas: tuple[ReplicaState, ...]  # of the owners, in their order; then of fallbacks that hold it for them


class ConditionFailed(Struct, array_like=True, tag=11, frozen=True):
    """R replicas hold what the writer ruled out; nothing was written. The context covers what is there."""

    request: RequestId
    context: bytes


class RepairProgress(Struct, array_like=True, tag=12, frozen=True):
    """How far a repair has come. Each partition counts once for each other owner that it is compared with."""

    request: RequestId
    run: int  # to ask with again
    done: bool
    total: int
    compared: int
    differing: int  # of those compared
    stored_here: int  # keys of which this node had less
    stored_there: int
    failed: tuple[tuple[str, int], ...]  # why, and how many
    waits: str = ""  # for what, in words


class MemberChanged(Struct, array_like=True, tag=13, frozen=True):
    """The members know of it by now, or soon; the owners follow by and by."""

    request: RequestId


class CheckpointStepped(Struct, array_like=True, tag=14, frozen=True):
    """The step is done; once the checkpoint is made, these are its files."""

    request: RequestId
    files: tuple[CheckpointFile, ...] = ()


class CheckpointPart(Struct, array_like=True, tag=15, frozen=True):
    """Some of a file; b"" behind its end."""

    request: RequestId
    data: bytes


class FinalizeStarted(Struct, array_like=True, tag=16, frozen=True):
    """The node has accepted the request. Poll the `level` of each member to see when it is active."""

    request: RequestId


class CompactionProgress(Struct, array_like=True, tag=17, frozen=True):
    """The progress of the latest compaction that a client started."""

    request: RequestId
    done: bool
    ranges_done: int
    ranges_total: int  # key ranges to compact; 0 until they are planned
    store_bytes: int  # the current size of the store
    error: str  # why a range was not compacted, or empty


WriteRequest = Put | Delete | Touch
DataRequest = Get | WriteRequest
CheckpointRequest = Checkpoint | ReadCheckpoint
ClientRequest = (
    DataRequest
    | DescribeCluster
    | DescribeNode
    | ListKeys
    | Explain
    | Repair
    | ChangeMember
    | CheckpointRequest
    | FinalizeUpgrade
    | Compact
)
ClientAnswer = (
    Found
    | Absent
    | Done
    | QuorumNotMet
    | OutcomeUnknown
    | Overloaded
    | Refused
    | Topology
    | NodeDescription
    | KeysListed
    | Explained
    | ConditionFailed
    | RepairProgress
    | MemberChanged
    | CheckpointStepped
    | CheckpointPart
    | FinalizeStarted
    | CompactionProgress
)
