"""ZeroMQ reconnection and heartbeat options, shared by nodes and clients."""

from typing import Any

import zmq

HEARTBEAT_TIMEOUT_MS = 3_000  # A connection is closed if nothing arrives for this long after a heartbeat.
POLLIN = int(zmq.POLLIN)  # Converting the enum on each use is slow.

RECONNECTING = {
    zmq.RECONNECT_IVL: 50,
    zmq.RECONNECT_IVL_MAX: 500,
    zmq.CONNECT_TIMEOUT: 1_000,  # If packets are dropped, the kernel would otherwise back off for two minutes.
    zmq.TCP_KEEPALIVE: 1,
}
HEARTBEATS = {zmq.HEARTBEAT_IVL: 1_000, zmq.HEARTBEAT_TIMEOUT: HEARTBEAT_TIMEOUT_MS}


SOCKETS_MAX = 5_000  # Per context: four for each member of the largest cluster. ZeroMQ's default is 1,023.


def new_context() -> "zmq.Context[Any]":
    """Create a context with enough sockets to connect to all members of the largest cluster."""
    context = zmq.Context()
    context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
    return context


def set_options(socket: "zmq.Socket[Any]", options: dict[zmq.SocketOption, int]) -> None:
    for option, setting in options.items():
        socket.setsockopt(option, setting)


def is_readable(socket: "zmq.Socket[bytes]") -> bool:
    """Return True if a message is queued. This costs less than reading `zmq.EVENTS` or catching `zmq.Again`."""
    return bool(zmq.zmq_poll([(socket, POLLIN)], 0))
