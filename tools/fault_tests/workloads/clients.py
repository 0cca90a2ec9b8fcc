"""Experiment clients, which connect from separate addresses and track retried writes and direct reads."""

from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import zmq

from zdynamo.client import Client
from zdynamo.errors import Malformed
from zdynamo.protocol.client import Delete, Get, Put, Vote
from zdynamo.protocol.codec import decode_answers, decode_requests

if TYPE_CHECKING:  # An earlier release imports this module too; see `old_client.py`.
    from fault_tests.faults.cluster import ChaosCluster


class LoadClient:
    """A client that several load threads share. It records which writes were retried."""

    def __init__(self, name: str, addresses: list[str], deadline_ms: int, source: str = "") -> None:
        """Connect from the host `source`. If `source` is empty, the operating system chooses the address."""
        self.name = name
        self._context = RetryTracker(source)
        self._connect = partial(Client, *addresses, deadline_ms=deadline_ms, context=self._context)
        self.client = self._connect()

    def reconnect(self) -> None:
        """Replace the client with a new one. No other thread may be using it."""
        self.client.close()
        self.client = self._connect()

    def retried(self, key: str, value: bytes = b"") -> bool:
        """Return True if a completed write was retried, and forget the write. Omit `value` for a delete."""
        write = key.encode(), value
        retried = write in self._context.retried
        self._context.retried.discard(write)
        return retried

    def was_direct(self) -> bool:
        """Return True if the last get was sent once and answered by a vote. No other thread may use the client."""
        match list(self._context.reads):
            case [Get() as get, vote]:
                return bool(get.layout) and not isinstance(vote, Get) and vote.request == get.request
        return False

    def close(self) -> None:
        self.client.close()
        self._context.destroy(0)


def clients_of(cluster: "ChaosCluster", deadline_ms: int) -> list[LoadClient]:
    """Create one client for each client name of the cluster's network."""
    return [client_at(cluster, name, deadline_ms) for name in cluster.network.clients]


def client_at(cluster: "ChaosCluster", name: str, deadline_ms: int) -> LoadClient:
    """Create a client. With network faults, `name` selects the source address that identifies the client's links."""
    return LoadClient(name, cluster.addresses, deadline_ms, cluster.source_of(name))


class RetryTracker(zmq.Context[Any]):
    """A ZeroMQ context whose sockets record retried writes, and the latest gets and votes."""

    retried: set[tuple[bytes, bytes]] = set()  # (key, value). pyzmq allows only attributes declared on the class.
    reads: deque[Any] = deque()  # The last two messages that are a get, or a vote with a result.
    _source = ""

    def __init__(self, source: str) -> None:
        super().__init__()
        self.retried = set()
        self.reads = deque(maxlen=2)
        self._source = source

    def socket(self, socket_type: int, socket_class: Any = None, **options: Any) -> Any:
        socket = super().socket(socket_type, socket_class or _TrackedSocket, **options)
        if isinstance(socket, _TrackedSocket):
            socket.retried, socket.source = self.retried, self._source
            socket.reads = self.reads
        return socket


class _TrackedSocket(zmq.Socket[bytes]):
    retried: set[tuple[bytes, bytes]] = set()
    reads: deque[Any] = deque()
    source = ""

    def connect(self, addr: str) -> Any:
        scheme, _, address = addr.partition("://")
        return super().connect(f"tcp://{self.source}:0;{address}" if scheme == "tcp" and self.source else addr)

    def send(self, data: Any, flags: int = 0, *arguments: Any, **options: Any) -> Any:
        try:
            requests = decode_requests(data)
        except (Malformed, TypeError):
            requests = []
        self.retried.update(
            (request.key, request.value if isinstance(request, Put) else b"")
            for request in requests
            if isinstance(request, Put | Delete) and request.attempt > 1
        )
        self.reads.extend(request for request in requests if isinstance(request, Get))
        return super().send(data, flags, *arguments, **options)

    def recv(self, *arguments: Any, **options: Any) -> Any:
        frame = super().recv(*arguments, **options)
        with suppress(Malformed):
            self.reads.extend(filter(_is_vote_with_result, decode_answers(frame)))
        return frame


def _is_vote_with_result(response: Any) -> bool:
    return type(response) is Vote and response.result is not None
