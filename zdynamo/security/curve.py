"""Encrypted links: CURVE on a socket, as who is knocked at and as who knocks.

ZeroMQ goes on trying where the key is another one, but gives up for good where only one side encrypts.
"""

from typing import Any

import zmq

from zdynamo.security.keys import CurvePair

Socket = zmq.Socket[Any]

TURNED_AWAY = (  # events of a monitor
    zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)


def is_for_the_key(event: int, port_key: bytes) -> bool:
    """Whether a connection has failed for the key that it was tried with. In the clear it may just have broken."""
    return bool(event & TURNED_AWAY) and (bool(port_key) or event != zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL)


def serve(socket: Socket, pair: CurvePair | None) -> None:
    """Let in who knows the public half. None: everybody, in the clear. Before the socket is bound."""
    if pair is not None:
        socket.curve_server = True
        socket.curve_secretkey = pair.secret


def set_curve_client(socket: Socket, port_key: bytes) -> None:
    """Connect to who is served with that pair, as nobody in particular; b"": in the clear."""
    if port_key:
        socket.curve_publickey, socket.curve_secretkey = zmq.curve_keypair()
        socket.curve_serverkey = port_key


class KeyChoice:
    """Which of several keys to try next, at one address."""

    __slots__ = ("_count", "_missed", "place")

    def __init__(self, count: int) -> None:
        self._count = count
        self.place = 0  # of the one to try
        self._missed = 0  # in a row

    def fits(self) -> None:
        self._missed = 0

    def misses(self) -> bool:
        """The next one is tried now. Returns: whether none of them fits, so that it can wait."""
        self.place = (self.place + 1) % self._count
        self._missed += 1
        return self._missed % self._count == 0

    @property
    def is_news(self) -> bool:
        """Whether all have just been tried for the first time since one has fitted."""
        return self._missed == self._count
