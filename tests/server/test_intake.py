"""Received messages are limited by the node, because a full ZeroMQ receive queue can abort the process."""

import zmq

from server.clusters import own_context
from zdynamo.server.intake import MESSAGE_BYTES, Intake
from zdynamo.server.sockets import border


def test_a_border_socket_has_no_receive_limit():
    with own_context() as context, border(context, zmq.ROUTER) as socket:
        assert socket.rcvhwm == 0


def test_a_busy_connection_is_limited_and_does_not_delay_another():
    with own_context() as context, context.socket(zmq.PULL) as source, context.socket(zmq.PUSH) as sink:
        source.bind("inproc://intake")
        sink.connect("inproc://intake")
        for connection in [b"busy"] * 10 + [b"quiet"]:
            sink.send_multipart([connection, b"request"])
        assert source.poll(10_000)
        intake = Intake(source, connection_bytes_max=3 * MESSAGE_BYTES)

        dropped = intake.drain(arrived_at_ms=100)

    assert [parts[0].bytes for parts in intake.take(10, arrived_at_ms=150)] == [b"busy", b"quiet", b"busy", b"busy"]
    assert (dropped, intake.extra_wait_ms) == (7, 50)
