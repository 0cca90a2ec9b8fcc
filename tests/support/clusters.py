"""In-process clusters, and a client that sends and receives raw protocol frames."""

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Self

import zmq
from opentelemetry.sdk.trace import TracerProvider

from support import nodes
from zdynamo.config.options import Config
from zdynamo.protocol import codec
from zdynamo.protocol.client import (
    ClientAnswer,
    Delete,
    DescribeCluster,
    DescribeNode,
    Get,
    NodeDescription,
    Put,
    Topology,
)
from zdynamo.server.server import Server
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

WITHIN_S = 30.0  # Default timeout of every wait.
POLL_S = 0.01  # Polling without a pause would starve the threads that the test waits for.
DEADLINE_MS = 5_000

_numbers = itertools.count(1)


def new_request() -> bytes:
    return nodes.request_id(next(_numbers))


def put(key: bytes, value: bytes = b"v", **fields: Any) -> Put:
    return nodes.put(next(_numbers), key, value, **{"deadline_ms": DEADLINE_MS, **fields})


def get(key: bytes, **fields: Any) -> Get:
    return nodes.get(next(_numbers), key, **{"deadline_ms": DEADLINE_MS, **fields})


def delete(key: bytes, **fields: Any) -> Delete:
    return nodes.delete(next(_numbers), key, **{"deadline_ms": DEADLINE_MS, **fields})


def eventually(condition: Callable[[], Any], within_s: float = WITHIN_S) -> Any:
    """Return the first truthy result of `condition`, or fail at the timeout."""
    end = time.monotonic() + within_s
    while True:
        outcome = condition()
        if outcome:
            return outcome
        assert time.monotonic() < end, f"did not come about within {within_s} s"
        time.sleep(POLL_S)


class RawClient:
    """A DEALER socket connected to one node."""

    def __init__(self, context: zmq.Context[Any], address: str) -> None:
        self._dealer = context.socket(zmq.DEALER)
        self._dealer.linger = 0
        self._dealer.sndtimeo = int(WITHIN_S * 1000)  # A send to a stopped node must not block forever.
        self._dealer.connect(address if "://" in address else f"tcp://{address}")

    def send(self, *requests: object) -> None:
        self._dealer.send(codec.encode(list(requests)))

    def send_raw(self, *parts: bytes) -> None:
        self._dealer.send_multipart(parts)

    def receive(self, within_s: float = WITHIN_S) -> list[ClientAnswer]:
        """Return the responses in the next frame, or an empty list on timeout."""
        if not self._dealer.poll(int(within_s * 1000)):
            return []
        return codec.decode_answers(self._dealer.recv())

    def responses_to(self, requests: list[Any], within_s: float = WITHIN_S) -> dict[bytes, list[ClientAnswer]]:
        """Collect responses by request ID until every request has one or the timeout passes."""
        pending = {request.request for request in requests}
        responses: dict[bytes, list[ClientAnswer]] = {}
        end = time.monotonic() + within_s
        while pending - responses.keys() and time.monotonic() < end:
            for answer in self.receive(max(0.0, end - time.monotonic())):
                responses.setdefault(answer.request, []).append(answer)
        return responses

    def rest(self) -> dict[bytes, list[ClientAnswer]]:
        """Collect responses by request ID until none arrives for 0.1 seconds."""
        responses: dict[bytes, list[ClientAnswer]] = {}
        while batch := self.receive(0.1):
            for answer in batch:
                responses.setdefault(answer.request, []).append(answer)
        return responses

    def ask(self, request: Any) -> ClientAnswer:
        self.send(request)
        responses = self.responses_to([request]).get(request.request)
        assert responses, f"no answer to {request}"
        return responses[0]

    def topology(self) -> Topology | None:
        """Return the topology, or None if the node has not joined a cluster."""
        answer = self.ask(DescribeCluster(new_request(), ""))
        return answer if isinstance(answer, Topology) else None

    def description(self) -> NodeDescription:
        answer = self.ask(DescribeNode(new_request(), ""))
        assert isinstance(answer, NodeDescription)
        return answer

    def close(self) -> None:
        self._dealer.close(0)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def raw_client(cluster: InProcessCluster, name: str) -> RawClient:
    return RawClient(cluster.context, cluster.address(name))


@contextmanager
def running(nodes: int = 3, *, spans: TracerProvider | None = None, **shape: Any) -> Iterator[InProcessCluster]:
    """Yield a ready cluster, and stop it afterwards."""
    with InProcessCluster(Shape(nodes=nodes, **shape), spans=spans) as cluster:
        cluster.wait_until_ready()
        yield cluster


@contextmanager
def standalone_node(context: zmq.Context[Any], config: Config) -> Iterator[RawClient]:
    """Run one node with this configuration, and yield a client connected to it."""
    server = Server(config, context)
    server.start()
    try:
        with RawClient(context, server.addresses.client) as client:
            yield client
    finally:
        server.stop()


@contextmanager
def leak_checked_context() -> Iterator[zmq.Context[Any]]:
    """Yield a ZeroMQ context, and assert on exit that all its sockets are closed."""
    context: zmq.Context[Any] = zmq.Context()
    try:
        yield context
    finally:
        left = open_sockets(context)
        assert not left, f"sockets left open: {left}"
        context.term()


def open_sockets(context: zmq.Context[Any]) -> list[zmq.Socket[Any]]:
    return [socket for socket in context._sockets if not socket.closed]
