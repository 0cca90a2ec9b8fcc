"""Large frames travel between peers in pieces, which never delay pings and never outlive their connection."""

import pytest
from support.nodes import CLUSTER, LoneNode, put, view

from zdynamo.core.peer_links import PARTIAL_KEPT_MS, PeerLinks, aged
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol import codec
from zdynamo.protocol.peer import Forward, Frame, Ping, StoreReplica
from zdynamo.protocol.pieces import FIRST_ACK_MS, PIECE_BYTES

LARGE = StoreReplica(1, 1_000, 1, 0, b"key", bytes(PIECE_BYTES))


def frame_of(messages):
    return Frame(CLUSTER, "a", 1, "b", 1, tuple(messages))


def encode(messages):
    return codec.encode(frame_of(messages))


def sending():
    """Return node `a`, its links, and the pieces of a large frame that it has sent to `b` at time 0."""
    node = LoneNode()
    links = PeerLinks(node.node)
    links.send("b", [LARGE], encode, now_ms=0)
    return node, links, [each.data for each in links.flush(now_ms=0)]


def test_a_ping_does_not_wait_behind_a_large_record():
    links = PeerLinks(LoneNode().node)

    assert links.send("b", [LARGE, Ping(1)], encode, now_ms=0) == [encode([Ping(1)])]
    assert {(each.peer, each.is_bulk) for each in links.flush(now_ms=0)} == {("b", True)}


def test_an_acknowledged_frame_leaves_its_delay_and_no_backlog():
    node, links, pieces = sending()
    receiver = PeerLinks(LoneNode(view("b", "ac")).node)

    *_, frame = [receiver.receive(piece, now_ms=10) for piece in pieces]
    (ack,) = receiver.flush(now_ms=10)
    links.receive(ack.data, now_ms=30)

    assert (frame, ack.peer, ack.is_bulk) == (frame_of([LARGE]), "a", False)
    assert (receiver.flush(now_ms=30), links.flush(now_ms=30), links.is_active) == ([], [], False)
    assert (node.node.congestion.peers.queued, node.node.congestion.delays.round_trip_ms("b", now_ms=30)) == ({}, 30)


@pytest.mark.parametrize(("now_ms", "queued"), [(FIRST_ACK_MS - 1, {"b": len(encode([LARGE]))}), (FIRST_ACK_MS, {})])
def test_a_frame_counts_against_the_peers_budget_until_its_transfer_stalls(now_ms, queued):
    node, links, _ = sending()

    links.flush(now_ms)

    assert (node.node.congestion.peers.queued, links.is_active) == (queued, bool(queued))


@pytest.mark.parametrize(("now_ms", "expected"), [(PARTIAL_KEPT_MS - 1, frame_of([LARGE])), (PARTIAL_KEPT_MS, None)])
def test_an_incomplete_frame_is_released_after_a_minute_without_a_piece(now_ms, expected):
    _, _, (*pieces, last) = sending()
    receiver = PeerLinks(LoneNode(view("b", "ac")).node)
    for piece in pieces:
        receiver.receive(piece, now_ms=0)

    receiver.expire(now_ms)

    assert receiver.receive(last, now_ms) == expected


@pytest.mark.parametrize(("has_waited", "deadline_ms"), [(False, 700), (True, 1_000)])
def test_the_age_of_a_frame_shortens_the_deadline_of_a_forwarded_request(has_waited, deadline_ms):
    frame = frame_of([Ping(1), Forward(7, 900, 1, put(deadline_ms=1_000))])

    result = aged(frame, age_ms=300, has_waited=has_waited)

    assert result == frame_of([Ping(1), Forward(7, 600, 1, put(deadline_ms=deadline_ms))])


def test_frames_beyond_the_backlog_limit_are_dropped_until_the_peer_acknowledges(monkeypatch):
    monkeypatch.setattr("zdynamo.core.peer_links.CONNECTION_BYTES_MAX", 0)
    node = LoneNode(limits=NodeLimits(peer_bytes_max=PIECE_BYTES))
    links, receiver = PeerLinks(node.node), PeerLinks(LoneNode(view("b", "ac")).node)

    for dropped in (1, 2):
        links.send("b", [LARGE], encode, now_ms=0)
        links.send("b", [LARGE], encode, now_ms=0)
        frames = [receiver.receive(piece.data, now_ms=0) for piece in links.flush(now_ms=0)]
        (ack,) = receiver.flush(now_ms=0)
        links.receive(ack.data, now_ms=0)

        assert (list(filter(None, frames)), node.counter("frames.dropped")) == ([frame_of([LARGE])], dropped)
