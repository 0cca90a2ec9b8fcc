"""A turn processes all queued events in order, commits once, and only then releases its effects."""

from random import Random

import pytest
from msgspec.structs import replace
from support.nodes import CLUSTER, LoneNode, delete, get, put, request_id, view

from zdynamo.core.events import FromRouter, PeerUnreachable, ToRouter
from zdynamo.core.store import DiskSpace
from zdynamo.core.turn import Incoming, Turn
from zdynamo.errors import StoreFailed
from zdynamo.protocol.client import Done, Found
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.peer import FetchReplica, Frame, Ping, Pong, ReplicaFetched, ReplicaStored, StoreReplica
from zdynamo.simulation.disk import SimulatedStore


def frame(*messages: object, sender: str = "b", generation: int = 1) -> Frame:
    return Frame(CLUSTER, sender, generation, "a", 1, messages)  # type: ignore[arg-type]


def test_effects_are_grouped_by_recipient() -> None:
    node = LoneNode()
    turn = Turn(node.node)

    requests = [(b"one", [put(1, w=1), get(2, r=1)]), (b"other", [get(3, r=1)])]
    turn.begin(Incoming(unreachable=[PeerUnreachable("c")], frames=[frame(Ping(7))], requests=requests), node.now)
    out = turn.end()

    assert out.to_router == [ToRouter(CLUSTER, "a", PathLost("c", "lost"))]
    assert [type(message) for message in out.to_peers["b"]] == [Pong, StoreReplica]
    assert {client: {type(answer) for answer in logged} for client, logged in out.to_clients.items()} == {
        b"one": {Done, Found},
        b"other": {Found},
    }


def test_messages_reach_members_added_by_a_view_in_the_same_turn() -> None:
    node = LoneNode(view(others="b"))
    turn = Turn(node.node)

    turn.begin(Incoming(view=view(others="bc", number=2), from_router=[FromRouter("c", Ping(1))]), node.now)

    assert Ping(1, node.monotonic_ms) in turn.end().to_peers["c"]


def test_a_handshake_is_processed_before_earlier_data() -> None:
    """The handshake identifies the process that sent the data."""
    node = LoneNode()
    data = frame(FetchReplica(7, 100, 1, node.key(b"k")), generation=2)
    turn = Turn(node.node)

    turn.begin(Incoming(frames=[data, frame(node.hello("b", 2), generation=2)]), node.now)

    assert ReplicaFetched(7, True, 0, b"") in turn.end().to_peers["b"]


def test_the_node_ticks_when_a_timer_is_due() -> None:
    node = LoneNode()
    turn = Turn(node.node)
    turn.begin(Incoming(requests=[(b"client", [put(1, w=3, deadline_ms=1000)])]), node.now)
    turn.end()

    logged = []
    for _ in range(2):
        node.monotonic_ms += 999
        turn.begin(Incoming(), node.now)
        logged.append(list(turn.end().to_clients))

    assert logged == [[], [b"client"]]


def test_queueing_time_counts_against_the_deadline() -> None:
    node = LoneNode()
    turn = Turn(node.node)

    turn.begin(Incoming(waited_ms=1000, requests=[(b"client", [get(1, r=1, deadline_ms=1000)])]), node.now)

    ((refused,),) = turn.end().to_clients.values()
    assert refused.request == request_id(1) and "waited too long" in refused.reason  # type: ignore[union-attr]


def test_a_turn_commits_once_before_sending() -> None:
    store = SimulatedStore()
    node = LoneNode(store=store)
    turn, before = Turn(node.node), store.commits

    turn.begin(Incoming(requests=[(b"client", [put(1, b"k", w=1), put(2, b"l", w=1)])]), node.now)
    staged = store.has_staged
    out = turn.end()

    assert len(out.to_clients[b"client"]) == 2
    assert (staged, store.has_staged, store.commits) == (True, False, before + 1)


@pytest.mark.parametrize("seed", range(4))
def test_a_failed_commit_sends_nothing(seed: int) -> None:
    store = SimulatedStore()
    turn = Turn(LoneNode(store=store).node)
    turn.begin(Incoming(requests=[(b"client", [delete(1, r=1, w=1), put(2, w=1)])]), LoneNode().now)

    store.breaks = Random(seed)

    with pytest.raises(StoreFailed):
        turn.end()


def test_the_log_reports_when_the_disk_fills_and_recovers() -> None:
    node = LoneNode()
    turn, noted = Turn(node.node), []

    rooms: list[DiskSpace] = ["enough", "little", "little", "none", "enough"]
    for node.store.disk_space in rooms:
        turn.begin(Incoming(), node.now)
        noted.append([event.name for event in turn.end().to_log])

    assert noted == [[], ["store.nearly_full"], [], ["store.full"], ["store.has_room"]]


def test_only_the_effects_that_reveal_an_unsynced_key_wait_for_its_fsync() -> None:
    store = SimulatedStore()
    store.durability = "always"
    node = LoneNode(store=store)
    turn = Turn(node.node)
    turn.begin(Incoming(requests=[(b"earlier", [put(1)])]), node.now)
    (request,) = turn.end().to_peers["b"]
    assert isinstance(request, StoreReplica)
    store.delay_ms = lambda: 10
    requests = [(b"writer", [put(2, w=1)]), (b"reader", [get(3, r=1)]), (b"other", [replace(get(4, r=1), key=b"x")])]

    turn.begin(Incoming(frames=[frame(ReplicaStored(request.request), request)], requests=requests), node.now)
    early = turn.end()
    node.monotonic_ms += 10
    turn.begin(Incoming(), node.now)
    late = turn.end()

    assert (set(early.to_clients), list(map(type, early.to_peers["b"]))) == ({b"earlier", b"other"}, [StoreReplica])
    assert (set(late.to_clients), list(map(type, late.to_peers["b"]))) == ({b"writer", b"reader"}, [ReplicaStored])


@pytest.mark.parametrize("durability", ["always", "interval", "never"])
def test_no_record_leaves_before_the_fsync_of_a_new_round(durability: str) -> None:
    store = SimulatedStore()
    store.durability = durability
    node = LoneNode(store=store)
    turn = Turn(node.node)
    store.delay_ms = lambda: 10
    node.node.replica.partitions.of(node.key(b"k")).begin_round(1)

    turn.begin(Incoming(requests=[(b"client", [put(1)])]), node.now)
    assert not turn.end().to_peers
    node.monotonic_ms += 10
    turn.begin(Incoming(), node.now)

    assert StoreReplica in map(type, turn.end().to_peers["b"])
