"""How ZeroMQ keeps connections to other machines, in nodes and in clients."""

from typing import Any

import zmq

HEARTBEAT_TIMEOUT_MS = 3_000  # of silence after a heartbeat; then the connection is closed

RECONNECTING = {
    zmq.RECONNECT_IVL: 50,
    zmq.RECONNECT_IVL_MAX: 500,
    zmq.CONNECT_TIMEOUT: 1_000,  # for where packets vanish: the system would try ever more seldom for two minutes
    zmq.TCP_KEEPALIVE: 1,
}
HEARTBEATS = {zmq.HEARTBEAT_IVL: 1_000, zmq.HEARTBEAT_TIMEOUT: HEARTBEAT_TIMEOUT_MS}


SOCKETS_MAX = 5_000  # Per context: four for each member of the largest cluster. ZeroMQ's default is 1,023.


def new_context() -> "zmq.Context[Any]":
    """With room for connections to all members of the largest cluster."""
    context = zmq.Context()
    context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
    return context


def set_options(socket: "zmq.Socket[Any]", options: dict[zmq.SocketOption, int]) -> None:
    for option, setting in options.items():
        socket.setsockopt(option, setting)
