"""The client reconnects in cases where ZeroMQ does not: protocol errors and failed socket creation."""

import socket
from contextlib import closing

import pytest
import zmq
from harness.cluster import wait_until
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import Client, errors
from zdynamo.client.engine.events import Disconnected
from zdynamo.client.io.connection import ANSWER_BYTES_MAX
from zdynamo.client.io.sockets import Sockets
from zdynamo.protocol.client import DescribeNode

GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00NULL".ljust(55, b"\0")  # of ZeroMQ 3.0 and later
TOO_LARGE = b"\x02" + (ANSWER_BYTES_MAX + 1).to_bytes(8, "big")  # The header of an oversized frame.


def ready(kind: bytes) -> bytes:
    """Return the READY command of this socket type."""
    command = b"\x05READY\x0bSocket-Type" + len(kind).to_bytes(4, "big") + kind
    return b"\x04" + bytes([len(command)]) + command


def serve_bytes(listener: socket.socket, words: bytes) -> None:
    """Send bytes to the next connection, and wait until it closes."""
    connection, _ = listener.accept()
    with connection:
        connection.sendall(words)
        while connection.recv(65536):
            pass


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [GREETING + ready(b"ROUTER") + TOO_LARGE, GREETING + ready(b"PUB"), GREETING.replace(b"NULL\0", b"CURVE")],
    ids=["more-than-is-taken", "wrong-socket-type", "encrypted"],
)
def test_a_client_reconnects_after_another_service_used_the_address(words: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        client = Client(address)
        asked = client.submit_get("k")
        serve_bytes(listener, words)

    with client, ScriptedNode(ScriptedCluster(), bind=f"tcp://{address}"):
        asked.exception()  # Wait, ignoring the outcome.

        assert not client.get("k").exists


@pytest.mark.slow
def test_a_client_connects_when_sockets_are_available_again() -> None:
    with (
        zmq.Context() as context,
        ScriptedNode(ScriptedCluster()) as node,
        Client(node.address, context=context) as client,
    ):
        context.set(zmq.MAX_SOCKETS, 8)
        taken = [context.socket(zmq.PAIR) for _ in range(8)]
        with pytest.raises(errors.Unreachable):
            client.get("k")

        for socket_ in taken:
            socket_.close(0)

        wait_until(lambda: answers(client))


def test_a_send_without_a_socket_is_dropped_and_reported() -> None:
    """The core may choose a node in the same turn in which creating its socket fails."""
    with zmq.Context() as context, closing(Sockets(context)) as sockets:
        context.set(zmq.MAX_SOCKETS, 1)
        with context.socket(zmq.PAIR):
            sockets.connect("tcp://127.0.0.1:1")
            sockets.send("tcp://127.0.0.1:1", [DescribeNode(bytes(16), "")])

            assert sockets.wait(0) == [Disconnected("tcp://127.0.0.1:1")]


def answers(client: Client) -> bool:
    try:
        return not client.get("k").exists
    except errors.Unreachable:
        return False


@pytest.mark.slow
def test_a_handshake_that_times_out_does_not_blame_the_token() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as frozen,  # Its kernel accepts connections, but nothing reads them.
        zmq.Context() as context,
        closing(Sockets(context)) as sockets,
    ):
        address = f"tcp://127.0.0.1:{frozen.getsockname()[1]}"
        sockets.connect(address)
        while not (events := sockets.wait(None)):
            pass

    assert events[0] == Disconnected(address, problem="")
