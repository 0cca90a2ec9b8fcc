"""The interpretation of monitor events."""

import socket
from contextlib import suppress

import pytest
import zmq

from zdynamo.common.system.connections import HANDSHAKE_MS
from zdynamo.common.system.monitors import EVENT, HandshakeWatch, read_event

FAILED = zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL


@pytest.mark.parametrize(("after_ms", "expected"), [(5, FAILED), (HANDSHAKE_MS, 0)], ids=["rejected", "timed-out"])
def test_a_handshake_that_times_out_is_not_reported_as_failed(after_ms, expected):
    watch = HandshakeWatch()

    connected = watch.event_of(EVENT.pack(zmq.EVENT_CONNECTED, 2**30), 50_000)
    failed = watch.event_of(EVENT.pack(FAILED, 0), 50_000 + after_ms)
    closed = watch.event_of(EVENT.pack(zmq.EVENT_DISCONNECTED, -1), 50_000 + after_ms)

    assert (connected, failed, closed) == (0, expected, zmq.EVENT_DISCONNECTED)


def is_open(connection):
    with suppress(BlockingIOError):
        return connection.recv(1, socket.MSG_DONTWAIT) != b""
    return True


def test_only_a_connection_to_itself_is_ended():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as ordinary,
        socket.socket() as looped,
    ):
        looped.bind(("127.0.0.1", 0))
        looped.connect(looped.getsockname())

        for each in (ordinary, looped):
            read_event(EVENT.pack(zmq.EVENT_CONNECTED, each.fileno()))

        assert (is_open(ordinary), is_open(looped)) == (True, False)
