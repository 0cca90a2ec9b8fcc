"""A three-member etcd cluster with its default timeouts, for the comparison with linearizable buckets."""

import re
import select
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cache
from threading import Event

from harness.cluster import wait_until

from benchmarks.consensus.load import Acknowledged, Failure, Operation
from benchmarks.systems.etcd import Etcd, are_healthy, followers_and_leader, read_back, running_members
from benchmarks.systems.grpc import field_of, framed, head_of, message_of
from benchmarks.systems.system import RECEIVE_BYTES, VALUE, Connection, Server
from zdynamo.devtools.local_cluster import HOST

WRITE_INTERVAL_SECONDS = 0.01
COUNTER = b"count=%012d"  # The prefix identifies the value in a response, which is not decoded.
COUNTER_PATTERN = re.compile(rb"count=(\d{12})")


class EtcdConnection(Etcd):
    """Puts or gets keys that are as long as the standard benchmark keys."""

    def __init__(self, port: int, operation: Operation) -> None:
        super().__init__(port)
        self._values = [VALUE] if operation == "put" else []

    def send(self, requests: Sequence[bytes], now: float) -> None:
        super().send([message_of(key, *self._values) for key in requests], now)


class CompareAndSwapLoop(Etcd):
    """Increments a counter, one increment at a time.

    Each attempt is one transaction that also returns the current value, so a retry needs no separate read.
    """

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self._calls.bodies = self._bodies = list[bytes]()
        self._key = b""
        self._count = 0

    def send(self, requests: Sequence[bytes], now: float) -> None:
        [self._key] = requests
        message = transaction(self._key, self._count)
        self._calls.begin(transaction_head(len(message)), 1, message, now)
        self._flush()

    def parse(self, received: bytes) -> tuple[list[float], int]:
        answered, failed = super().parse(received)
        if answered:
            swapped, self._count = outcome_of(b"".join(self._bodies), self._count)
            self._bodies.clear()
            if not swapped:
                self.send([self._key], answered.pop())
        return answered, failed


@cache
def transaction_head(message_bytes: int) -> tuple[bytes, bytes]:
    return head_of(HOST, "/etcdserverpb.KV/Txn", message_bytes)


def transaction(key: bytes, count: int) -> bytes:
    """Encode a TxnRequest that increments the counter if its value is `count`, and otherwise reads the counter."""
    value_equals = b"\x10\x03" + field_of(3, key) + field_of(7, COUNTER % count)
    is_absent = b"\x10\x00" + field_of(3, key) + b"\x20\x00"  # The key's version is 0.
    put = field_of(2, field_of(1, key) + field_of(2, COUNTER % (count + 1)))
    get = field_of(1, field_of(1, key))
    return framed(field_of(1, value_equals if count else is_absent) + field_of(2, put) + field_of(3, get))


def outcome_of(response: bytes, count: int) -> tuple[bool, int]:
    """Return whether the transaction that expected `count` has succeeded, and the counter's value afterwards."""
    current = COUNTER_PATTERN.search(response)
    return (False, int(current[1])) if current else (True, count + 1)


class EtcdStore:
    """Implements `Store`."""

    def __init__(self, members: dict[int, Server]) -> None:
        self._members = members
        self._follower, _, self._leader = followers_and_leader(members)

    def proposers(self) -> list[int]:
        return [self._leader]

    def proposer_of(self, key: bytes) -> int:
        return self._leader

    def connect(self, port: int, operation: Operation) -> Connection:
        return CompareAndSwapLoop(port) if operation == "increment" else EtcdConnection(port, operation)

    def read_counter(self, key: bytes) -> int:
        return int(read_back(self._follower, key.decode()).partition(b"=")[2])

    def write_until(self, stop: Event, key: bytes, acknowledged: list[Acknowledged], errors: list[str]) -> None:
        """Send writes to a follower at a fixed interval, so that the gap contains no client timeout.

        The writes that etcd drops during an election are not errors, because a client would retry them.
        """
        with closing(self.connect(self._follower, "put")) as connection:
            while not stop.is_set():
                connection.send([key], sent := time.perf_counter())
                while (remaining := sent + WRITE_INTERVAL_SECONDS - time.perf_counter()) > 0:
                    if select.select([connection.socket], [], [], remaining)[0]:
                        succeeded, _ = connection.parse(connection.socket.recv(RECEIVE_BYTES))
                        acknowledged += [(started, time.perf_counter()) for started in succeeded]

    @contextmanager
    def failing(self, key: bytes, failure: Failure) -> Iterator[None]:
        victim = self._members[self._leader]
        victim.kill() if failure == "kill" else victim.process.send_signal(signal.SIGSTOP)
        yield
        victim.restart() if failure == "kill" else victim.process.send_signal(signal.SIGCONT)
        wait_until(lambda: are_healthy(self._members))
        self._follower, _, self._leader = followers_and_leader(self._members)


@contextmanager
def etcd(program: str) -> Iterator[EtcdStore]:
    """Start an etcd cluster. Raises: ClusterFailed, SystemFailed."""
    with running_members(program) as members:
        yield EtcdStore(members)
