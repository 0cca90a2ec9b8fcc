"""Message dispatch in a node, and robustness against malformed input."""

from random import Random
from typing import get_args

import msgspec
import pytest
from support.nodes import CLUSTER, PARTITIONS, LoneNode, get, layout_of, put, request_id, responses, sent, view
from support.records import record

from zdynamo.core.events import (
    FromClients,
    FromPeer,
    LogEvent,
    Now,
    PeerUnreachable,
    Reply,
    Send,
    Tick,
    ToRouter,
    ViewChanged,
)
from zdynamo.core.listing.comparison import select_prefix
from zdynamo.core.node import STARTING, STOPPING, Node
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import Malformed
from zdynamo.protocol import codec
from zdynamo.protocol.background import (
    BeginRound,
    CompareHashes,
    CompareKeys,
    CompareRecords,
    FetchPartition,
    PartitionPage,
    Reap,
    ReapAsk,
    RecordsCompared,
    RoundsRequest,
    RoundsResponse,
    SwapRecords,
)
from zdynamo.protocol.client import DataRequest, DescribeCluster, DescribeNode, NodeDescription, Refused, Topology
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.keyspace import partition_of_storage_key
from zdynamo.protocol.layouts import Ballot, LayoutAccept, LayoutPrepare, LayoutStatusRequest, LayoutStatusResponse
from zdynamo.protocol.peer import (
    CompareSelection,
    FetchReplica,
    Forward,
    Forwarded,
    Frame,
    IndirectPing,
    IndirectPong,
    Inspect,
    ListReplica,
    PeerMessage,
    Ping,
    Pong,
    Refusal,
    ReplayHint,
    ReplicaStored,
    StoreHint,
    StoreReplica,
    SurveyReplica,
    Table,
)
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.request_types import REQUEST_TYPES
from zdynamo.server.storage.memory import MemoryStore


def test_a_ping_is_answered_immediately() -> None:
    assert LoneNode().receive("b", Ping(7)) == [Send("b", Pong(7))]


def test_membership_messages_go_to_the_router_with_their_sender() -> None:
    messages = [
        Pong(1), Table((), layout_of("abc"), answer=True), IndirectPing(2, "c", 300), IndirectPong(2, "c", True, False),
        LayoutPrepare(2, Ballot(1, "b")), LayoutStatusResponse(1, 0, 0, 0),
    ]  # fmt: skip

    effects = LoneNode().receive("b", *messages)

    assert effects == [ToRouter(CLUSTER, "b", message) for message in messages]


def test_a_lost_connection_is_reported_to_the_router() -> None:
    effects = LoneNode().step(PeerUnreachable("b"))

    assert effects == [ToRouter(CLUSTER, "a", PathLost("b", "lost"))]


def test_a_full_queue_raises_no_suspicion() -> None:
    assert LoneNode().step(PeerUnreachable("b", full=True)) == []


def test_a_lost_connection_to_an_unknown_peer_is_ignored() -> None:
    early = Node(store=MemoryStore(), limits=NodeLimits(), random=Random(1), now=Now(0, 0))

    assert early.step(PeerUnreachable("b"), Now(0, 0)) == []
    assert LoneNode().step(PeerUnreachable("x")) == []


def test_a_rejection_is_logged_with_its_reason() -> None:
    effects = LoneNode().receive("b", Refusal("n differs"))

    assert effects == [
        LogEvent("peer.refused_us", {"sender": "b", "reason": "n differs"}, "warning", is_throttled=True)
    ]


def test_before_the_first_view_requests_are_rejected_as_retryable_and_only_hellos_are_accepted() -> None:
    node = Node(store=MemoryStore(), limits=NodeLimits(), random=Random(1), now=Now(0, 0))
    hello = LoneNode().hello("b")

    asked = node.step(FromClients([(b"client", [put()])]), Now(1, 1))
    received = node.step(FromPeer(Frame(CLUSTER, "b", 1, "", 0, (Ping(1), hello))), Now(1, 1))

    ((answer,),) = (responses(asked),)
    assert isinstance(answer, Refused)
    assert answer.retry
    assert received == [ToRouter(CLUSTER, "b", hello)]


def test_a_stopping_node_rejects_new_requests_and_completes_pending_ones() -> None:
    node = LoneNode()
    begun = node.submit(put())
    ((_, message), *_) = sent(begun, StoreReplica)
    node.node.stopping = True

    refused = node.submit(put(2))
    idle_before = node.node.idle
    done = node.receive("b", ReplicaStored(message.request))  # type: ignore[attr-defined]

    assert responses(refused) == [Refused(request_id(2), STOPPING, retry=True)]
    assert len(responses(done)) == 1
    assert (idle_before, node.node.idle) == (False, True)


def test_a_stopping_node_rejects_forwarded_requests_but_remains_a_replica() -> None:
    node = LoneNode()
    copy = sent(LoneNode(view(me="b", others="ac")).submit(put(5)), StoreReplica)[0][1]
    node.node.stopping = True

    forwarded = node.receive("b", Forward(7, 1000, 1, put(2)))
    stored = node.receive("b", copy)  # type: ignore[arg-type]

    assert forwarded == [Send("b", Forwarded(7, Refused(request_id(2), STOPPING, retry=True)))]
    assert sent(stored, ReplicaStored)


def test_the_topology_reflects_the_current_view() -> None:
    node = LoneNode()

    (topology,) = responses(node.submit(DescribeCluster(request_id(1), CLUSTER)))

    assert isinstance(topology, Topology)
    assert (topology.cluster, topology.answered_by, topology.members, topology.layout) == (
        CLUSTER,
        "a",
        node.view.members,
        node.view.layout,
    )
    assert len(topology.owners) == 16


def test_a_client_of_another_cluster_is_rejected_and_logged() -> None:
    effects = LoneNode().submit(DescribeCluster(request_id(1), "another"))

    reason = (
        f"this node is of cluster {CLUSTER}, but the request is for cluster another: check the address, "
        "or restart the application if you have recreated the cluster"
    )
    assert effects == [
        Reply(b"client", Refused(request_id(1), reason, cause=RefusalCause.OTHER_CLUSTER)),
        LogEvent("cluster.refused", {"reason": reason}, "warning", is_throttled=True),
    ]


@pytest.mark.parametrize(
    ("seen", "notices"),
    [
        (view(), ()),
        (view(down="b"), ("b is down",)),
        (view(others="", layout="a"), ("each key has 1 of 3 replicas: add more nodes",)),
        (view(layout="a", min_members=5), ("the cluster is forming: 3 of 5 members have joined",)),
    ],
)
def test_the_node_description_includes_operator_notices(seen: object, notices: tuple[str, ...]) -> None:
    node = LoneNode(seen)  # type: ignore[arg-type]
    node.monotonic_ms += 250
    node.confirm_clock()

    (description,) = responses(node.submit(DescribeNode(request_id(1), "")))

    assert isinstance(description, NodeDescription)
    assert (description.id, description.engine, description.uptime_ms) == ("a", "memory", 250)
    assert description.wall_ms == node.wall_ms
    assert len(description.notices) == len(notices)
    assert all(said.startswith(notice) for said, notice in zip(description.notices, notices, strict=True))


@pytest.mark.parametrize("seed", range(20))
def test_mutated_peer_frames_never_raise_and_their_effects_can_be_encoded(seed: int) -> None:
    random = Random(seed)
    node = LoneNode(view(others="bcde", layout="abcde"))
    copy = sent(LoneNode(view(me="b", others="ac")).submit(put(5)), StoreReplica)[0][1]
    begun = node.submit(put(6, w=3))
    key = node.key(b"k")
    number = partition_of_storage_key(key)
    items, records = ((key, 1), (b"", 2)), ((key, record()),)
    messages = (
        node.hello("b"), Ping(3), Pong(4), Table((), node.view.layout, True), copy, Forward(7, 900, 1, put(8)),
        FetchReplica(8, 900, 1, key), Forwarded(3, Refused(request_id(1), "why")), Inspect(9, 900, key),
        *(ReplicaStored(message.request, ((1, 2, 3),)) for _, message in sent(begun, StoreReplica)),  # type: ignore[attr-defined]
        StoreHint(9, 900, 1, 0, key, record(), ("c", "d")), ReplayHint(9, 900, 0, key, record()),
        ListReplica(9, 900, key, key + b"z", 10, 1), FetchPartition(9, number, b"", 1000, 0, 1),
        PartitionPage(9, number, True, 0, records, last=True, layout=1), RoundsRequest(),
        RoundsResponse((0,) * PARTITIONS), SurveyReplica(9, 1, "default", number, b""),
        CompareSelection(9, 900, 1, select_prefix("default", [number]), {number: 5}, 7),
        ReapAsk(9, number, 1, 0, items), BeginRound(9, number, 1, 1), Reap(9, number, 1, 0, items),
        CompareHashes(9, 1, number, 5), CompareKeys(9, number, 0, (1, 2), b""),
        SwapRecords(9, number, 0, records), CompareRecords(9, number, 1, items), RecordsCompared(9, 1, (0, 7)),
        LayoutStatusRequest(1), LayoutPrepare(2, Ballot(1, "b")), LayoutAccept(Ballot(1, "b"), layout_of("abcd")),
    )  # fmt: skip
    frames = [codec.encode(Frame(CLUSTER, "b", 1, "a", 1, (message,))) for message in messages]  # type: ignore[arg-type]
    decoded = 0

    for _ in range(1_000):
        try:
            received = codec.decode_frame(mutated(random, random.choice(frames)))
        except Malformed:
            continue
        decoded += 1
        node.monotonic_ms += random.choice([0, 0, 100])
        for effect in node.step(FromPeer(received)) + node.step(Tick()):
            if isinstance(effect, Send):
                codec.encode(node.node.frame(effect.to, (effect.message,)))
            elif not isinstance(effect, LogEvent):
                codec.encode(effect)

    assert decoded > 100
    assert node.busy.get("operations", 0) < 5_000


@pytest.mark.parametrize("seed", range(20))
def test_mutated_requests_each_get_one_response_that_can_be_encoded(seed: int) -> None:
    random = Random(seed)
    node = LoneNode(view(others="bcde", layout="abcde"))
    requests = [
        put(1, context=b"ctx", w=2),
        get(2),
        DescribeNode(request_id(3), ""),
    ]
    frame = codec.encode(requests)
    submitted, effects = [], []

    for _ in range(500):
        try:
            decoded = codec.decode_requests(mutated(random, frame))
        except Malformed:
            continue
        for request in decoded:
            submitted.append(request.request)
            node.monotonic_ms += random.choice([0, 0, 400])
            effects += node.submit(request) + node.step(Tick())
    node.monotonic_ms += node.limits.deadline_ms_max
    effects += node.step(Tick())

    assert submitted
    assert sorted(response.request for response in responses(effects)) == sorted(submitted)
    for effect in effects:
        if isinstance(effect, Send):
            codec.encode(node.node.frame(effect.to, (effect.message,)))
        elif not isinstance(effect, LogEvent):
            msgspec.msgpack.encode(effect)


def test_a_request_stops_waiting_for_a_replica_that_is_marked_down() -> None:
    node = LoneNode()
    node.submit(put(w=3))

    effects = node.step(ViewChanged(view(number=2, down="b")))

    assert [type(answer).__name__ for answer in responses(effects)] == ["OutcomeUnknown"]


def mutated(random: Random, frame: bytes) -> bytes:
    changed = bytearray(frame)
    for _ in range(random.randint(1, 3)):
        changed[random.randrange(len(changed))] = random.choice([random.randrange(256), 0xFF, 0xCF, 0, 0x7F])
    return bytes(changed)


def test_every_peer_message_and_client_request_has_a_handler() -> None:
    handled = {*LoneNode().node._handlers, *get_args(DataRequest)}

    assert handled == {*get_args(PeerMessage), *REQUEST_TYPES}


@pytest.mark.parametrize(
    ("had_data", "requester", "reason"),
    [
        (False, b"o", RefusalCause.NOT_JOINED.reason()),
        (False, b"m", RefusalCause.OWN_QUERY.reason()),
        (True, b"o", STARTING),
    ],
)
def test_before_its_first_view_only_a_node_without_data_reports_that_it_has_not_joined(had_data, requester, reason):
    now = Now(0, 0)
    node = Node(store=MemoryStore(), limits=NodeLimits(), random=Random(1), now=now, had_data=had_data)
    node.process_id = b"m" * 16

    (reply,) = node.step(FromClients([(b"client", [DescribeCluster(requester * 16, "")])]), now)

    assert reply.answer.reason == reason
