"""What nodes say to each other over their streams."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from zdynamo.protocol.background import (
    BeginRound,
    CompareHashes,
    CompareKeys,
    CompareRecords,
    FetchPartition,
    Hashes,
    LeafKeys,
    PartitionPage,
    Reap,
    ReapAsk,
    Reaped,
    ReapHeld,
    RecordsCompared,
    RecordsSwapped,
    RoundBegun,
    RoundsRequest,
    RoundsResponse,
    SwapRecords,
)
from zdynamo.protocol.client import (
    Absent,
    ConditionFailed,
    DataRequest,
    Done,
    Found,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    ReplicaState,
)
from zdynamo.protocol.cluster import Constants, Dot, Layout, MemberRecord, NodeId
from zdynamo.protocol.layouts import (
    LayoutAccept,
    LayoutAccepted,
    LayoutPrepare,
    LayoutPromise,
    LayoutStatusRequest,
    LayoutStatusResponse,
    MemberStatusChange,
)
from zdynamo.protocol.levels import FeatureLevel


class Hello(Struct, array_like=True, tag=0, frozen=True):
    """The first message of a generation to a peer, and the answer to whatever comes from a stranger."""

    lowest: int  # The range of feature levels that the sender accepts.
    highest: int
    member: MemberRecord  # of the sender
    constants: Constants
    heard_generation: int  # the addressee's generation that the sender has a Hello of; 0: none, please answer
    to_address: str  # the public address by which the sender knows the addressee
    level: FeatureLevel = FeatureLevel()


class Refusal(Struct, array_like=True, tag=1, frozen=True):
    """The sender will not talk to the addressee."""

    reason: str


Milliseconds = Annotated[int, Meta(ge=0, lt=2**46)]  # A clock reading. The bound keeps hybrid times within 64 bits.


class Ping(Struct, array_like=True, tag=2, frozen=True):
    """Answered at once by the processor: proves the data path."""

    sequence: int
    sent_at_ms: Milliseconds | None = None  # The sender's monotonic clock. Release 0.2 omits it.


class ClockReading(Struct, array_like=True, frozen=True):
    """The responder's system clock at the time when it handled a ping."""

    ping_sent_at_ms: Milliseconds  # Echoed from the ping, so that the sender can compute the round trip.
    wall_ms: Milliseconds
    is_confirmed: bool  # The clock matches the time that a majority of the members last agreed on.


class Pong(Struct, array_like=True, tag=3, frozen=True):
    """The answer to the ping of that sequence."""

    sequence: int
    clock: ClockReading | None = None  # Release 0.2 omits it.


class Table(Struct, array_like=True, tag=4, frozen=True):
    """The sender's whole member table and layout."""

    members: tuple[MemberRecord, ...]
    layout: Layout
    answer: bool  # true: send yours back


class Forward(Struct, array_like=True, tag=6, frozen=True):
    """A client's request, handed to a node that can coordinate it."""

    request: int
    deadline_ms: int
    hops: int  # forwards so far; bounded
    message: DataRequest


DataAnswer = Found | Absent | Done | QuorumNotMet | OutcomeUnknown | Overloaded | Refused | ConditionFailed


class Forwarded(Struct, array_like=True, tag=7, frozen=True):
    """The answer to a Forward, for the client."""

    request: int
    answer: DataAnswer


class StoreReplica(Struct, array_like=True, tag=8, frozen=True):
    """Merge this record into yours. Replicas read `deadline_ms` only to trace it."""

    request: int
    deadline_ms: int
    layout: int  # number of the one that it was sent under
    round: int  # the partition's reaping round that the record was read or minted under
    key: bytes  # a storage key: partition, bucket, key
    record: bytes


class SiblingSummary(Struct, array_like=True, frozen=True):
    """The fields of a stored sibling that order it relative to a request."""

    dot: Dot
    time: int
    request: bytes
    gone: tuple[bytes, ...]


class ReplicaStored(Struct, array_like=True, tag=9, frozen=True):
    """The record is merged and as durable as configured."""

    request: int
    beyond: tuple[Dot, ...] = ()  # the clock's entries of what the replica holds and the record does not cover
    has_future: bool = False  # One of those uncovered siblings has a future timestamp.
    siblings: tuple[SiblingSummary, ...] = ()  # with `beyond`, all siblings after the merge; release 0.2 omits them


class FetchReplica(Struct, array_like=True, tag=10, frozen=True):
    """Send me your record of this key."""

    request: int
    deadline_ms: int
    layout: int
    key: bytes
    known: int = 0  # digest of a record that need not be sent, if yours is the same; 0: of none


class ReplicaFetched(Struct, array_like=True, tag=11, frozen=True):
    """The record, or b"": then *absent* if the replica is a settled owner, else *don't know*."""

    request: int
    settled: bool
    round: int
    record: bytes
    same: bool = False  # it is the one that was known, and not sent again


class ReplicaRefused(Struct, array_like=True, tag=12, frozen=True):
    """The replica did not do it, and why."""

    request: int
    reason: Literal["stale layout", "stale round", "clock skew", "malformed", "disk", "limit", "recovering"]
    round: int = 0  # with "stale round": the one of the replica
    layout: int = 0  # with "stale layout": the number that the replica has adopted


BatchNumber = Annotated[int, Meta(ge=0, le=2**62)]  # the next ones belong to those in the group


class BatchedRecord(Struct, array_like=True, frozen=True):
    """One record among those of a group; what else there is to say is the same for all."""

    round: int
    key: bytes
    record: bytes


class StoreReplicas(Struct, array_like=True, tag=47, frozen=True):
    """Merge all of these records into yours."""

    request: BatchNumber
    deadline_ms: int
    layout: int
    group: tuple[BatchedRecord, ...]

    def alone(self, place: int) -> StoreReplica:
        """One of them as a message of its own: they are numbered from after `request` on."""
        one = self.group[place]
        return StoreReplica(self.request + 1 + place, self.deadline_ms, self.layout, one.round, one.key, one.record)


class BatchedKey(Struct, array_like=True, frozen=True):
    """One key among those of a group, and what its coordinator holds."""

    round: int
    key: bytes
    known: int  # digest of the record; 0: there is none


class FetchReplicas(Struct, array_like=True, tag=48, frozen=True):
    """Do you hold the same under all of these keys?"""

    request: BatchNumber
    deadline_ms: int
    layout: int
    group: tuple[BatchedKey, ...]

    def alone(self, place: int) -> FetchReplica:
        """One of them as a message of its own, numbered in the same way."""
        one = self.group[place]
        return FetchReplica(self.request + 1 + place, self.deadline_ms, self.layout, one.key, one.known)


class ReplicasAgreed(Struct, array_like=True, tag=49, frozen=True):
    """All is stored, or the same as what was known, but for some that are answered apart, after this."""

    request: int
    apart: tuple[int, ...] = ()  # their places in the group, from 0


class ListReplica(Struct, array_like=True, tag=21, frozen=True):
    """Send me your keys between two storage keys of one bucket in one partition."""

    request: int
    deadline_ms: int
    start: bytes  # the first that there may be
    end: bytes  # the first that is not wanted
    limit: int
    layout: int


class ReplicaListed(Struct, array_like=True, tag=22, frozen=True):
    """The storage keys that show a value, each with a digest of its record."""

    request: int
    settled: bool
    round: int
    entries: tuple[tuple[bytes, int], ...]
    reached: bytes  # all keys up to this one have been looked at
    last: bool  # and there is nothing behind


class Inspect(Struct, array_like=True, tag=23, frozen=True):
    """Tell what you hold under this key."""

    request: int
    deadline_ms: int
    key: bytes


class Inspected(Struct, array_like=True, tag=24, frozen=True):
    """What is held."""

    request: int
    state: ReplicaState


class StoreHint(Struct, array_like=True, tag=25, frozen=True):
    """Merge this record, and hold it for these owners: you stand in for them."""

    request: int
    deadline_ms: int
    layout: int
    round: int
    key: bytes
    record: bytes
    targets: tuple[NodeId, ...]


class ReplayHint(Struct, array_like=True, tag=26, frozen=True):
    """Merge this record that was held for you, and say so when that is fsynced: the sender then forgets it.

    It may come under any layout: merging harms nobody.
    """

    request: int
    deadline_ms: int
    round: int
    key: bytes
    record: bytes


class IndirectPing(Struct, array_like=True, tag=27, frozen=True):
    """Can you reach this member? I cannot."""

    number: int
    target: NodeId
    wait_ms: int  # for its answer to your ping


class IndirectPong(Struct, array_like=True, tag=28, frozen=True):
    """Whether the sender has had an answer to a ping in that time."""

    number: int
    target: NodeId
    reached: bool
    stalled: bool  # the sender has just stood still itself: that it was not reached says little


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
    | RoundsRequest
    | RoundsResponse
    | CompareRecords
    | RecordsCompared
    | LayoutPrepare
    | LayoutPromise
    | LayoutAccept
    | LayoutAccepted
    | LayoutStatusRequest
    | LayoutStatusResponse
    | MemberStatusChange
)


class Frame(Struct, array_like=True, frozen=True):
    """One ZeroMQ message between peers: who it is from and for, and all messages of one turn."""

    cluster: str
    sender: NodeId
    sender_generation: int
    to: NodeId  # "" in a Hello to a stranger
    to_generation: int
    messages: tuple[PeerMessage, ...]
    traces: tuple[tuple[int, bytes], ...] = ()  # trace contexts by `request` of those messages that are traced
