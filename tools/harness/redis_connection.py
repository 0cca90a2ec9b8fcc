"""A minimal RESP2 client, for Redis, Sentinel and the gateway. The environment of a release has no Redis library."""

import socket
from typing import Any, Self

Address = tuple[str, int]


class RedisError(Exception):
    """An error reply. Its text begins with the code."""


class RedisConnection:
    """A blocking connection."""

    def __init__(self, port: int, timeout_s: float = 60, *, host: str = "127.0.0.1") -> None:
        self._socket = socket.create_connection((host, port), timeout_s)
        self._stream = self._socket.makefile("rb")

    def call(self, *words: object) -> Any:
        """Send a command and return its reply, in which a status is a str and a bulk string is bytes.

        Raises:
            RedisError: The reply is an error.
        """
        self.send(*words)
        return self.receive()

    def send(self, *words: object) -> None:
        arguments = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        request = b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in arguments)
        self._socket.sendall(b"*%d\r\n%b" % (len(arguments), request))

    def receive(self) -> Any:
        if isinstance(reply := self._read(), RedisError):
            raise reply
        return reply

    def _read(self) -> Any:
        if not (line := self._stream.readline()):
            raise ConnectionError("the gateway closed the connection")
        kind, text = line[:1], line[1:-2].decode(errors="backslashreplace")
        if kind in b"+-":
            return text if kind == b"+" else RedisError(text)
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        return self._stream.read(number + 2)[:-2] if kind == b"$" else [self._read() for _ in range(number)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()
        self._socket.close()
