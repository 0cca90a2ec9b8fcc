"""Splitting frames into pieces and reassembling them."""

import pytest

from zdynamo.errors import Malformed
from zdynamo.protocol.pieces import (
    FIRST_ACK_MS,
    PIECE_BYTES,
    STALL_MS,
    WINDOW_BYTES,
    PieceReceiver,
    PieceSender,
    decode_piece,
    split,
)

FRAME = bytes(range(250))


def assemble(pieces, receiver=None, now_ms=0):
    receiver = receiver or PieceReceiver(2**30)
    return [frame for piece in pieces if (frame := receiver.add(decode_piece(piece), now_ms)) is not None]


@pytest.mark.parametrize("piece_bytes", [1, 7, 125, 250, 251])
def test_a_frame_is_reassembled(piece_bytes):
    assert assemble(split(FRAME, piece_bytes)) == [FRAME]


@pytest.mark.parametrize("lost", [{0}, {1}, {2}, {1, 2, 3}, {2, 3, 4}])
def test_a_lost_piece_loses_its_frame_and_never_mixes_two_frames(lost):
    frames, sender = [bytes([number]) * 30 for number in range(3)], PieceSender()
    for frame in frames:
        sender.add(frame, 0)

    arrived = [piece for index, piece in enumerate(sender.release(0, 10)) if index not in lost]

    assert assemble(arrived) == frames[max(lost) // 3 + 1 :]


def test_pieces_beyond_the_window_wait_for_an_acknowledgement():
    sender, receiver, frame = PieceSender(), PieceReceiver(2**30), bytes(WINDOW_BYTES + PIECE_BYTES)
    sender.add(frame, 0)
    assert (assemble(sender.release(0), receiver), sender.release(0)) == ([], [])

    sender.on_ack(decode_piece(receiver.ack()), 0)

    assert assemble(sender.release(0), receiver) == [frame]


def test_the_pieces_of_each_burst_start_small_and_double():
    sender, receiver = PieceSender(), PieceReceiver(2**30)
    for now_ms in (0, 1):
        sender.add(bytes(184 * 2**10), now_ms)
        pieces = sender.release(now_ms)
        assemble(pieces, receiver)
        sender.on_ack(decode_piece(receiver.ack()), now_ms)

        assert [len(decode_piece(piece).data) // 2**10 for piece in pieces] == [8, 16, 32, 64, 64]


def test_the_first_acknowledgement_may_take_longer_than_later_ones():
    sender, receiver = PieceSender(), PieceReceiver(2**30)
    sender.add(FRAME, 0)
    assemble(sender.release(0, 10)[:1], receiver)
    assert (sender.has_stalled(STALL_MS), sender.has_stalled(FIRST_ACK_MS)) == (False, True)

    sender.on_ack(decode_piece(receiver.ack()), 1)

    assert (sender.has_stalled(STALL_MS), sender.has_stalled(STALL_MS + 1)) == (False, True)


def test_the_encoding_of_pieces_never_changes():
    sender, receiver = PieceSender("a"), PieceReceiver(10)
    sender.add(b"xy", 5)

    (piece,) = sender.release(6)

    assert assemble([piece], receiver) == [b"xy"]
    assert (piece.hex(), receiver.ack("b").hex()) == ("c19900a161050105060200c4027879", "c19401a1620501")


def test_an_expired_frame_is_not_sent():
    sender = PieceSender()
    sender.add(FRAME, 0, expires_at_ms=10)

    assert (sender.release(10), sender.backlog_bytes) == ([], 0)


def test_the_age_of_a_frame_does_not_depend_on_the_clock_offset():
    receiver, (first, last) = PieceReceiver(2**30), split(FRAME, 125)

    assemble([first], receiver, now_ms=1_000_000)
    assemble([last], receiver, now_ms=1_000_400)

    assert receiver.age_ms == 400


def test_an_oversized_frame_is_refused_at_its_first_piece():
    with pytest.raises(Malformed):
        assemble(split(FRAME, 10)[:1], PieceReceiver(len(FRAME) - 1))
