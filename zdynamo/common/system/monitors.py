"""Interprets the monitor events of a connecting ZeroMQ socket, and ends its connections to itself.

If the port of a stopped local node lies in the kernel's range of local ports, an attempt to reconnect can get that port
as its source. ZeroMQ accepts the resulting connection, and the node could never bind its port again.
"""

import _socket  # gevent's own sockets belong to one thread's event loop.
from contextlib import suppress
from struct import Struct, pack

import zmq

from zdynamo.common.system.connections import HANDSHAKE_MS

EVENT = Struct("=Hi")  # The first part of a monitor message: the event, and a value such as the descriptor.
TIMED_OUT_MS = HANDSHAKE_MS * 4 // 5  # Allows for a thread that has read the start of the handshake late.


class HandshakeWatch:
    """Filters the events of a socket with one endpoint. Its monitor must include `EVENT_CONNECTED`."""

    def __init__(self) -> None:
        self._connected_at_ms = 0

    def event_of(self, message: bytes, now_ms: int) -> int:
        """Return the event of a monitor message, or 0 if the socket's owner must ignore it.

        ZeroMQ reports a handshake that has timed out like a rejected key. Only the disconnection that follows counts.
        """
        event = read_event(message)
        if event == zmq.EVENT_CONNECTED:
            self._connected_at_ms = now_ms
            return 0
        has_timed_out = now_ms - self._connected_at_ms >= TIMED_OUT_MS
        return 0 if event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL and has_timed_out else event


def read_event(message: bytes) -> int:
    """Return the event of a monitor message. Reset a new connection whose source is its own destination."""
    event, descriptor = EVENT.unpack(message)
    if event == zmq.EVENT_CONNECTED:
        with suppress(OSError):  # ZeroMQ may have closed the descriptor, and a file may have reused it.
            connection = _socket.socket(fileno=descriptor)
            try:
                if connection.getsockname() == connection.getpeername():
                    connection.setsockopt(_socket.SOL_SOCKET, _socket.SO_LINGER, pack("ii", 1, 0))  # No TIME_WAIT.
                    connection.shutdown(_socket.SHUT_RD)  # ZeroMQ notices, and connects again.
            finally:
                connection.detach()
    return int(event)
