"""An in-memory Redis or Valkey primary with two replicas. A put completes when one replica acknowledges it.

Each batch of puts is followed by one `WAIT`, which confirms the whole batch. Gets go to the primary.
"""

import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from benchmarks.systems.system import NAMES, VALUE, Baseline, Connection, free_node_ports, running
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


@contextmanager
def redis(program: str) -> Iterator[Baseline]:
    """Start and fill a primary with two replicas. Raises: ClusterFailed, SystemFailed."""
    primary, *replicas = free_node_ports()
    base = [program, "--bind", HOST, "--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0", "--port"]
    follow = ["--replicaof", HOST, str(primary)]
    commands = [[*base, str(primary)], *([*base, str(port), *follow] for port in replicas)]
    puts = [_command(b"SET", name.encode(), VALUE) for name in NAMES]
    gets = [_command(b"GET", name.encode()) for name in NAMES]
    with running(commands, lambda: _query(primary, "INFO replication").count(b"state=online") == 2):
        yield Baseline(partial(Redis, primary), lambda name: _query(primary, f"GET {name}").splitlines()[1], puts, gets)
