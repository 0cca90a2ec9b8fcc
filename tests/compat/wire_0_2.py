"""The messages and records of release 0.2, without their methods. Frozen: never edit this file."""

from typing import Annotated, Literal, NamedTuple

from msgspec import Meta, Struct

NodeId = str
Dot = tuple[int, int, int]


class Addresses(Struct, array_like=True, frozen=True):
    client: str
    peer: str
    gossip: str
    http: str


MemberStatus = Literal["waiting", "member", "leaving", "removed"]


class MemberRecord(Struct, array_like=True, frozen=True):
    id: NodeId
    version: int
    name: str
    generation: int
    process_id: str
    started_ms: int
    addresses: Addresses
    zone: str
    weight: int
    status: MemberStatus = "member"


class LayoutMember(Struct, array_like=True, frozen=True, order=True):
    id: NodeId
    zone: str
    weight: int


Owners = tuple[tuple[NodeId, ...], ...]
LayoutStep = Literal["rest", "taking", "leaving"]


class Layout(Struct, array_like=True, frozen=True):
    number: int
    digest: int
    step: LayoutStep
    members: tuple[LayoutMember, ...]
    places: tuple[tuple[int, ...], ...]
    others: tuple[tuple[int, ...], ...] = ()


class Constants(Struct, array_like=True, frozen=True):
    partitions: int
    n: int
    hash_version: int
    min_members: int


MemberState = Literal["alive", "suspect", "unreachable", "down"]


class MemberView(Struct, array_like=True, frozen=True):
    record: MemberRecord
    state: MemberState
    phi: float


class Bucket(Struct, array_like=True, frozen=True):
    name: str
    r: int = 0
    w: int = 0
    pr: int = 0
    pw: int = 0
    expiry_ms: int = 0
    conflict: str = "siblings"


class CheckpointFile(Struct, array_like=True, frozen=True):
    name: str
    size: int
    modified_ns: int


class HintsHeld(Struct, array_like=True, frozen=True):
    target: NodeId
    count: int
    bytes: int
    held_ms: int = -1


class Histogram(Struct, array_like=True, frozen=True):
    sum_us: int
    counts: tuple[int, ...]


class RequestCounts(Struct, array_like=True, frozen=True):
    kind: str
    outcomes: dict[str, int]
    durations: Histogram


class StoreSizes(Struct, array_like=True, frozen=True):
    keys: int
    disk_bytes: int
    free_bytes: int


class Digests(Struct, array_like=True, frozen=True):
    members: int
    layout: int
    buckets: int


class Statistics(Struct, array_like=True, frozen=True):
    r: int
    w: int
    bounds_us: tuple[int, ...]
    requests: tuple[RequestCounts, ...]
    turns: Histogram
    store: StoreSizes
    digests: Digests
    buckets_differ: tuple[NodeId, ...]
    views_differ: tuple[NodeId, ...]


RequestId = Annotated[bytes, Meta(min_length=16, max_length=16)]


class ClientLimits(Struct, array_like=True, frozen=True):
    key_bytes_max: int
    value_bytes_max: int


class Get(Struct, array_like=True, tag=0, frozen=True):
    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    r: int = 0
    pr: int = 0
    trace: bytes = b""
    token: bytes = b""


class Put(Struct, array_like=True, tag=1, frozen=True):
    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    value: bytes
    content_type: str
    attempt: int = 1
    context: bytes = b""
    w: int = 0
    pw: int = 0
    ttl_ms: int = -1
    condition: Literal["", "absent", "unchanged"] = ""
    trace: bytes = b""
    token: bytes = b""


class Delete(Struct, array_like=True, tag=2, frozen=True):
    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    attempt: int = 1
    context: bytes = b""
    r: int = 0
    w: int = 0
    trace: bytes = b""
    token: bytes = b""


class Touch(Struct, array_like=True, tag=11, frozen=True):
    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    ttl_ms: int = -1
    attempt: int = 1
    context: bytes = b""
    r: int = 0
    w: int = 0
    trace: bytes = b""
    token: bytes = b""


class DescribeCluster(Struct, array_like=True, tag=3, frozen=True):
    request: RequestId
    cluster: str
    token: bytes = b""


class DescribeNode(Struct, array_like=True, tag=4, frozen=True):
    request: RequestId
    cluster: str
    token: bytes = b""


class ListKeys(Struct, array_like=True, tag=5, frozen=True):
    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    partition: int
    prefix: bytes = b""
    after: bytes = b""
    limit: int = 1000
    r: int = 0
    token: bytes = b""


class Explain(Struct, array_like=True, tag=6, frozen=True):
    request: RequestId
    cluster: str
    deadline_ms: int
    bucket: str
    key: bytes
    token: bytes = b""


class ChangeMember(Struct, array_like=True, tag=8, frozen=True):
    request: RequestId
    cluster: str
    member: NodeId
    wish: Literal["join", "leave", "remove"]
    force: bool = False
    token: bytes = b""


class Repair(Struct, array_like=True, tag=7, frozen=True):
    request: RequestId
    cluster: str
    partition: int = -1
    run: int = 0
    token: bytes = b""


class Checkpoint(Struct, array_like=True, tag=9, frozen=True):
    request: RequestId
    cluster: str
    backup: str
    step: Literal["hold", "make", "drop"]
    token: bytes = b""


class ReadCheckpoint(Struct, array_like=True, tag=10, frozen=True):
    request: RequestId
    cluster: str
    backup: str
    file: str
    offset: int
    token: bytes = b""


class SiblingValue(Struct, array_like=True, frozen=True):
    content_type: str
    value: bytes
    written_ms: int
    expires_ms: int = 0


class Found(Struct, array_like=True, tag=0, frozen=True):
    request: RequestId
    context: bytes
    siblings: tuple[SiblingValue, ...]


class Absent(Struct, array_like=True, tag=1, frozen=True):
    request: RequestId
    context: bytes


class Done(Struct, array_like=True, tag=2, frozen=True):
    request: RequestId
    context: bytes
    changed: bool = True


class QuorumNotMet(Struct, array_like=True, tag=3, frozen=True):
    request: RequestId
    needed: int
    got: int
    reason: str = ""


class OutcomeUnknown(Struct, array_like=True, tag=4, frozen=True):
    request: RequestId
    needed: int
    got: int


class Overloaded(Struct, array_like=True, tag=5, frozen=True):
    request: RequestId
    retry_after_ms: int


class Refused(Struct, array_like=True, tag=6, frozen=True):
    request: RequestId
    reason: str
    retry: bool = False
    denied: Literal["", "token", "rights"] = ""


class Topology(Struct, array_like=True, tag=7, frozen=True):
    request: RequestId
    cluster: str
    answered_by: NodeId
    constants: Constants
    members: tuple[MemberView, ...]
    layout: Layout
    view: int
    table_digest: int
    buckets: tuple[Bucket, ...] = ()
    limits: ClientLimits | None = None
    removed: tuple[NodeId, ...] = ()


class NodeDescription(Struct, array_like=True, tag=8, frozen=True):
    request: RequestId
    id: NodeId
    name: str
    cluster: str
    counters: dict[str, int]
    notices: tuple[str, ...]
    engine: str
    durability: str
    uptime_ms: int
    hints: tuple[HintsHeld, ...]
    statistics: Statistics


class KeysListed(Struct, array_like=True, tag=9, frozen=True):
    request: RequestId
    keys: tuple[bytes, ...]
    last: bytes
    more: bool


class SiblingState(Struct, array_like=True, frozen=True):
    dot: Dot
    time_ms: int
    expires_ms: int
    tombstone: bool
    content_type: str
    size: int
    request: bytes


class ReplicaState(Struct, array_like=True, frozen=True):
    node: NodeId
    reachable: bool
    settled: bool = False
    round: int = 0
    digest: int = 0
    clock: tuple[Dot, ...] = ()
    cloud: tuple[Dot, ...] = ()
    siblings: tuple[SiblingState, ...] = ()
    waits: str = ""
    hint: str = ""


class Explained(Struct, array_like=True, tag=10, frozen=True):
    request: RequestId
    partition: int
    owners: tuple[NodeId, ...]
    fallbacks: tuple[NodeId, ...]
    bucket: Bucket
    replicas: tuple[ReplicaState, ...]


class ConditionFailed(Struct, array_like=True, tag=11, frozen=True):
    request: RequestId
    context: bytes


class RepairProgress(Struct, array_like=True, tag=12, frozen=True):
    request: RequestId
    run: int
    done: bool
    total: int
    compared: int
    differing: int
    stored_here: int
    stored_there: int
    failed: tuple[tuple[str, int], ...]
    waits: str = ""


class MemberChanged(Struct, array_like=True, tag=13, frozen=True):
    request: RequestId


class CheckpointStepped(Struct, array_like=True, tag=14, frozen=True):
    request: RequestId
    files: tuple[CheckpointFile, ...] = ()


class CheckpointPart(Struct, array_like=True, tag=15, frozen=True):
    request: RequestId
    data: bytes


WriteRequest = Put | Delete | Touch
DataRequest = Get | WriteRequest
CheckpointRequest = Checkpoint | ReadCheckpoint
ClientRequest = (
    DataRequest | DescribeCluster | DescribeNode | ListKeys | Explain | Repair | ChangeMember | CheckpointRequest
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
)


class FetchPartition(Struct, array_like=True, tag=13, frozen=True):
    request: int
    partition: int
    after: bytes
    bytes_max: int
    round: int
    layout: int


class PartitionPage(Struct, array_like=True, tag=14, frozen=True):
    request: int
    partition: int
    settled: bool
    round: int
    records: tuple[tuple[bytes, bytes], ...]
    last: bool
    layout: int
    durable: bool = False
    rest_ms: int = 0


class ReapAsk(Struct, array_like=True, tag=15, frozen=True):
    request: int
    partition: int
    layout: int
    round: int
    items: tuple[tuple[bytes, int], ...]


class ReapHeld(Struct, array_like=True, tag=16, frozen=True):
    request: int
    partition: int
    round: int
    blocked: str
    differs: tuple[int, ...]


class BeginRound(Struct, array_like=True, tag=17, frozen=True):
    request: int
    partition: int
    layout: int
    round: int


class RoundBegun(Struct, array_like=True, tag=18, frozen=True):
    request: int
    partition: int
    round: int
    blocked: str


class Reap(Struct, array_like=True, tag=19, frozen=True):
    request: int
    partition: int
    layout: int
    round: int
    items: tuple[tuple[bytes, int], ...]


class Reaped(Struct, array_like=True, tag=20, frozen=True):
    request: int
    partition: int
    kept: tuple[int, ...]


class CompareHashes(Struct, array_like=True, tag=30, frozen=True):
    request: int
    layout: int
    partition: int
    digest: int
    round: int = 0


class Hashes(Struct, array_like=True, tag=31, frozen=True):
    request: int
    partition: int
    same: bool
    round: int
    hashes: bytes


class CompareKeys(Struct, array_like=True, tag=32, frozen=True):
    request: int
    partition: int
    round: int
    places: tuple[int, ...]
    after: bytes


class LeafKeys(Struct, array_like=True, tag=33, frozen=True):
    request: int
    partition: int
    round: int
    entries: tuple[tuple[bytes, int], ...]
    reached: bytes
    last: bool


class SwapRecords(Struct, array_like=True, tag=34, frozen=True):
    request: int
    partition: int
    round: int
    records: tuple[tuple[bytes, bytes], ...]


class RecordsSwapped(Struct, array_like=True, tag=35, frozen=True):
    request: int
    partition: int
    round: int
    done: int
    stored: int
    refused: int
    records: tuple[tuple[bytes, bytes], ...]


class CompareRecords(Struct, array_like=True, tag=44, frozen=True):
    request: int
    partition: int
    layout: int
    items: tuple[tuple[bytes, int], ...]


class RecordsCompared(Struct, array_like=True, tag=45, frozen=True):
    request: int
    layout: int
    differs: tuple[int, ...]


class RoundsWanted(Struct, array_like=True, tag=36, frozen=True):
    pass


class RoundsTold(Struct, array_like=True, tag=37, frozen=True):
    rounds: tuple[int, ...]


class Ballot(NamedTuple):
    attempt: int = 0
    process_id: str = ""


class LayoutBid(Struct, array_like=True, tag=38, frozen=True):
    number: int
    ballot: Ballot
    recalls: bool = False


class BidHeard(Struct, array_like=True, tag=39, frozen=True):
    number: int
    promised: Ballot
    voted: Ballot
    layout: Layout | None
    forgot: bool = False


class LayoutVote(Struct, array_like=True, tag=40, frozen=True):
    ballot: Ballot
    layout: Layout


class LayoutVoted(Struct, array_like=True, tag=41, frozen=True):
    number: int
    ballot: Ballot


class LayoutAsked(Struct, array_like=True, tag=42, frozen=True):
    number: int


class LayoutTold(Struct, array_like=True, tag=43, frozen=True):
    number: int
    lacking: int
    left: int
    hints: int


class MemberWish(Struct, array_like=True, tag=46, frozen=True):
    member: NodeId
    status: MemberStatus


AgreementMessage = LayoutBid | BidHeard | LayoutVote | LayoutVoted


class Heartbeat(Struct, array_like=True, tag=0, frozen=True):
    cluster: str
    id: NodeId
    process_id: str
    table_digest: int
    layout_digest: int
    buckets_digest: int = 0
    incarnation: int = 0
    suspects: tuple[tuple[NodeId, int], ...] = ()
    stalled_ms: int = 0


class Rumor(Struct, array_like=True, tag=1, frozen=True):
    cluster: str
    id: NodeId
    members: tuple[MemberRecord, ...]
    layout: Layout | None


Gossip = Heartbeat | Rumor


class Hello(Struct, array_like=True, tag=0, frozen=True):
    lowest: int
    highest: int
    member: MemberRecord
    constants: Constants
    heard_generation: int
    to_address: str


class Refusal(Struct, array_like=True, tag=1, frozen=True):
    reason: str


class Ping(Struct, array_like=True, tag=2, frozen=True):
    sequence: int


class Pong(Struct, array_like=True, tag=3, frozen=True):
    sequence: int


class Table(Struct, array_like=True, tag=4, frozen=True):
    members: tuple[MemberRecord, ...]
    layout: Layout
    answer: bool


class Forward(Struct, array_like=True, tag=6, frozen=True):
    request: int
    deadline_ms: int
    hops: int
    message: DataRequest


DataAnswer = Found | Absent | Done | QuorumNotMet | OutcomeUnknown | Overloaded | Refused | ConditionFailed


class Forwarded(Struct, array_like=True, tag=7, frozen=True):
    request: int
    answer: DataAnswer


class StoreReplica(Struct, array_like=True, tag=8, frozen=True):
    request: int
    deadline_ms: int
    layout: int
    round: int
    key: bytes
    record: bytes


class ReplicaStored(Struct, array_like=True, tag=9, frozen=True):
    request: int
    beyond: tuple[Dot, ...] = ()


class FetchReplica(Struct, array_like=True, tag=10, frozen=True):
    request: int
    deadline_ms: int
    layout: int
    key: bytes
    known: int = 0


class ReplicaFetched(Struct, array_like=True, tag=11, frozen=True):
    request: int
    settled: bool
    round: int
    record: bytes
    same: bool = False


class ReplicaRefused(Struct, array_like=True, tag=12, frozen=True):
    request: int
    reason: Literal["stale layout", "stale round", "clock skew", "malformed", "disk", "limit", "recovering"]
    round: int = 0
    layout: int = 0


GroupNumber = Annotated[int, Meta(ge=0, le=2**62)]


class GroupedRecord(Struct, array_like=True, frozen=True):
    round: int
    key: bytes
    record: bytes


class StoreReplicas(Struct, array_like=True, tag=47, frozen=True):
    request: GroupNumber
    deadline_ms: int
    layout: int
    group: tuple[GroupedRecord, ...]


class GroupedKey(Struct, array_like=True, frozen=True):
    round: int
    key: bytes
    known: int


class FetchReplicas(Struct, array_like=True, tag=48, frozen=True):
    request: GroupNumber
    deadline_ms: int
    layout: int
    group: tuple[GroupedKey, ...]


class ReplicasAgreed(Struct, array_like=True, tag=49, frozen=True):
    request: int
    apart: tuple[int, ...] = ()


class ListReplica(Struct, array_like=True, tag=21, frozen=True):
    request: int
    deadline_ms: int
    start: bytes
    end: bytes
    limit: int
    layout: int


class ReplicaListed(Struct, array_like=True, tag=22, frozen=True):
    request: int
    settled: bool
    round: int
    entries: tuple[tuple[bytes, int], ...]
    reached: bytes
    last: bool


class Inspect(Struct, array_like=True, tag=23, frozen=True):
    request: int
    deadline_ms: int
    key: bytes


class Inspected(Struct, array_like=True, tag=24, frozen=True):
    request: int
    state: ReplicaState


class StoreHint(Struct, array_like=True, tag=25, frozen=True):
    request: int
    deadline_ms: int
    layout: int
    round: int
    key: bytes
    record: bytes
    targets: tuple[NodeId, ...]


class ReplayHint(Struct, array_like=True, tag=26, frozen=True):
    request: int
    deadline_ms: int
    round: int
    key: bytes
    record: bytes


class IndirectPing(Struct, array_like=True, tag=27, frozen=True):
    number: int
    target: NodeId
    wait_ms: int


class IndirectPong(Struct, array_like=True, tag=28, frozen=True):
    number: int
    target: NodeId
    reached: bool
    stalled: bool


PeerMessage = (
    Hello
    | Refusal
    | Ping
    | Pong
    | Table
    | Forward
    | Forwarded
    | StoreReplica
    | ReplicaStored
    | FetchReplica
    | ReplicaFetched
    | ReplicaRefused
    | FetchPartition
    | PartitionPage
    | ReapAsk
    | ReapHeld
    | BeginRound
    | RoundBegun
    | Reap
    | Reaped
    | StoreReplicas
    | FetchReplicas
    | ReplicasAgreed
    | ListReplica
    | ReplicaListed
    | Inspect
    | Inspected
    | StoreHint
    | ReplayHint
    | IndirectPing
    | IndirectPong
    | CompareHashes
    | Hashes
    | CompareKeys
    | LeafKeys
    | SwapRecords
    | RecordsSwapped
    | RoundsWanted
    | RoundsTold
    | CompareRecords
    | RecordsCompared
    | LayoutBid
    | BidHeard
    | LayoutVote
    | LayoutVoted
    | LayoutAsked
    | LayoutTold
    | MemberWish
)


class Frame(Struct, array_like=True, frozen=True):
    cluster: str
    sender: NodeId
    sender_generation: int
    to: NodeId
    to_generation: int
    messages: tuple[PeerMessage, ...]
    traces: tuple[tuple[int, bytes], ...] = ()


class Sibling(Struct, array_like=True, frozen=True):
    dot: Dot
    time: int
    expires_ms: int
    tombstone: bool
    content_type: str
    value: bytes
    request: bytes
    gone: tuple[bytes, ...] = ()


class Clock(Struct, array_like=True, frozen=True):
    entries: tuple[Dot, ...] = ()
    cloud: tuple[Dot, ...] = ()


class Record(Struct, array_like=True, frozen=True):
    clock: Clock
    siblings: tuple[Sibling, ...]
