"""Redis or Valkey, a primary with two replicas, all in memory: a put is done when a replica has it as well.

Each batch of puts is followed by one `WAIT`, which confirms the whole batch. Gets go to the primary.
"""

import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from rivals.system import NAMES, VALUE, Connection, free_node_ports, running
from zdynamo.devtools.local_cluster import HOST

WAIT = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n"  # for one replica, up to 5 s
REPLICATED = (b":1\r\n", b":2\r\n")  # Successful replies to WAIT.
VALUE_FOLLOWS = b"$%d\r\n" % len(VALUE)


class Redis(Connection):
    """A RESP connection to the primary."""

    def __init__(self, port: int) -> None:
        names = [name.encode() for name in NAMES]
        puts = [_command(b"SET", name, VALUE) for name in names]
        super().__init__(port, {"put": puts, "get": [_command(b"GET", name) for name in names]})
        self._port = port
        self._asked = 0
        self._put = False

    def read_back(self, name: str) -> bytes:
        return told(self._port, f"GET {name}").splitlines()[1]

    def _send(self, op: str, requests: Sequence[bytes]) -> None:
        self._asked, self._put = len(requests), op == "put"
        self._socket.sendall(b"".join([*requests, WAIT] if self._put else requests))

    def _answers(self) -> tuple[int, int]:
        replies = self._receive()
        while replies_in(replies) < self._asked + self._put:
            replies += self._receive()
        done = successes(replies, self._put)
        return done, self._asked - done


def replies_in(received: bytes) -> int:
    """Count complete replies. A value occupies two lines, and any other reply one."""
    return received.count(b"\r\n") - received.count(VALUE_FOLLOWS)


def successes(replies: bytes, put: bool) -> int:
    """Count the puts that were replicated, or the gets that returned the value."""
    if put:
        return replies.count(b"+OK\r\n") if replies.endswith(REPLICATED) else 0
    return replies.count(VALUE)


def _command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def told(port: int, line: str) -> bytes:
    """Send an inline command and return the reply, or empty bytes if the connection fails."""
    try:
        with socket.create_connection((HOST, port), timeout=5) as connection:
            connection.sendall(f"{line}\r\nQUIT\r\n".encode())
            return b"".join(iter(lambda: connection.recv(4096), b""))
    except ConnectionError:
        return b""


@contextmanager
def redis(program: str) -> Iterator[Redis]:
    """Start and fill a primary with two replicas, and yield a connection. Raises: ClusterFailed, SystemFailed."""
    primary, *replicas = free_node_ports()
    usual = [program, "--bind", HOST, "--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0", "--port"]
    follow = ["--replicaof", HOST, str(primary)]
    commands = [[*usual, str(primary)], *([*usual, str(port), *follow] for port in replicas)]
    with (
        running(commands, lambda: told(primary, "INFO replication").count(b"state=online") == 2),
        Redis(primary) as connection,
    ):
        yield connection
