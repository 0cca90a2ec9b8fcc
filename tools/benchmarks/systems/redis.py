"""An in-memory Redis or Valkey primary with two replicas. A put completes when one replica acknowledges it.

Each batch of puts is followed by one `WAIT`, which confirms the whole batch. Gets go to the primary.
"""

import socket
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial

from benchmarks.systems.system import NAMES, VALUE, Connection, Generator, Load, Workload, free_node_ports, running
from zdynamo.devtools.local_cluster import HOST

WAIT = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n"  # for one replica, up to 5 s
REPLICATED = (b":1\r\n", b":2\r\n")  # Successful replies to WAIT.
VALUE_FOLLOWS = b"$%d\r\n" % len(VALUE)


class Redis(Connection):
    """A RESP connection to the primary."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._replies = b""
        self._count = 0  # The size of the batch in flight.
        self._has_puts = False
        self._started = 0.0

    def send(self, requests: Sequence[bytes], now: float) -> None:
        batch = b"".join(requests)
        self._replies, self._count, self._has_puts, self._started = b"", len(requests), b"SET" in batch, now
        self.socket.sendall(batch + WAIT if self._has_puts else batch)

    def parse(self, received: bytes) -> tuple[list[float], int]:
        self._replies += received
        if replies_in(self._replies) < self._count + self._has_puts:
            return [], 0
        succeeded = successes(self._replies)
        return [self._started] * succeeded, self._count - succeeded


class Gateway(Connection):
    """A RESP connection to zdynamo's gateway, with one command in flight. A reply to SET needs no `WAIT`."""

    def __init__(self, port: int, token: str) -> None:
        super().__init__(port)
        self._reply = b""
        self._started = 0.0
        if token:
            self.socket.sendall(_command(b"AUTH", token.encode()))
            self.socket.recv(4096)  # If it is an error, every command fails.

    def send(self, requests: Sequence[bytes], now: float) -> None:
        self._reply, self._started = b"", now
        self.socket.sendall(requests[0])

    def parse(self, received: bytes) -> tuple[list[float], int]:
        self._reply += received
        if not replies_in(self._reply):
            return [], 0
        return ([self._started], 0) if self._reply == b"+OK\r\n" or VALUE in self._reply else ([], 1)


def commands(*set_options: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return a SET and a GET for each key."""
    keys = [name.encode() for name in NAMES]
    return [_command(b"SET", key, VALUE, *set_options) for key in keys], [_command(b"GET", key) for key in keys]


def replies_in(received: bytes) -> int:
    """Count complete replies. A value occupies two lines, and any other reply one."""
    return received.count(b"\r\n") - received.count(VALUE_FOLLOWS)


def successes(replies: bytes) -> int:
    """Count the gets that returned the value and the puts that were replicated."""
    return replies.count(VALUE) + (replies.count(b"+OK\r\n") if replies.endswith(REPLICATED) else 0)


def _command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def _query(port: int, line: str) -> bytes:
    """Send an inline command and return the reply, or empty bytes if the connection fails."""
    try:
        with socket.create_connection((HOST, port), timeout=5) as connection:
            connection.sendall(f"{line}\r\nQUIT\r\n".encode())
            return b"".join(iter(lambda: connection.recv(4096), b""))
    except ConnectionError:
        return b""


class RedisSystem:
    """Implements `System`. Rows for Python clients use the minimal client too."""

    def __init__(self, port: int, pids: list[int]) -> None:
        """Write every key once. Raises: SystemFailed."""
        self.pids = pids
        self._port = port
        self._generator = Generator(partial(Redis, port), *commands())
        self._generator.fill()

    def connect(self, workload: Workload) -> AbstractContextManager[Load]:
        return self._generator.connect(workload)

    def read_back(self, name: str) -> bytes:
        return _query(self._port, f"GET {name}").splitlines()[1]


@contextmanager
def redis(program: str) -> Iterator[RedisSystem]:
    """Start and fill a primary with two replicas. Raises: ClusterFailed, SystemFailed."""
    primary, *replicas = free_node_ports()
    base = [program, "--bind", HOST, "--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0", "--port"]
    follow = ["--replicaof", HOST, str(primary)]
    lines = [[*base, str(primary)], *([*base, str(port), *follow] for port in replicas)]
    with running(lines, lambda: _query(primary, "INFO replication").count(b"state=online") == 2) as servers:
        yield RedisSystem(primary, [server.process.pid for server in servers])
