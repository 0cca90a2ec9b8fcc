"""A minimal blocking Redis client, which is the same for Redis, Sentinel and the gateway."""

import socket
from contextlib import closing
from typing import Any

from benchmarks.systems.system import TIMEOUT_SECONDS, SystemFailed

Address = tuple[str, int]


class ErrorReply(SystemFailed):
    """The server replied with an error."""


class Connection:
    """A RESP2 connection that sends one inline command at a time."""

    def __init__(self, address: Address, timeout_s: float = TIMEOUT_SECONDS, source: str = "") -> None:
        """Connect from the host `source`, or from any host if it is empty. Raises: OSError."""
        self.socket = socket.create_connection(address, timeout_s, (source, 0) if source else None)
        self._replies = self.socket.makefile("rb")

    def close(self) -> None:
        self._replies.close()
        self.socket.close()

    def call(self, command: str) -> Any:
        """Send a command and return its reply. Raises: ErrorReply, OSError."""
        self.send(command)
        return self.receive()

    def send(self, command: str) -> None:
        self.socket.sendall(f"{command}\r\n".encode())

    def receive(self) -> Any:
        line = self._read_line()
        kind, text = line[0], line[1:]
        if kind == "-":
            raise ErrorReply(text)
        if kind == "+":
            return text
        if kind == ":":
            return int(text)
        if text == "-1":
            return None
        if kind == "*":
            return [self.receive() for _ in range(int(text))]
        return self._read_line()  # No bulk string in these benchmarks contains a line break.

    def _read_line(self) -> str:
        line = self._replies.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        return line[:-2].decode(errors="replace")


def query(address: Address, command: str) -> Any:
    """Send a command on a new connection. Return its reply, or None after any failure."""
    try:
        with closing(Connection(address)) as connection:
            return connection.call(command)
    except (OSError, ErrorReply):
        return None
