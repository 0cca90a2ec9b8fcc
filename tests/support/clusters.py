"""A client that shows every frame as it is, and clusters in this process for it."""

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

WITHIN_S = 10.0  # what a test waits for comes about sooner, or it fails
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
    """The first true outcome. Raises: AssertionError if there is none in time. `condition` itself takes its time."""
    end = time.monotonic() + within_s
    while True:
        outcome = condition()
        if outcome:
            return outcome
        assert time.monotonic() < end, f"did not come about within {within_s} s"


class RawClient:
    """A DEALER to one node."""

    def __init__(self, context: zmq.Context[Any], address: str) -> None:
        self._dealer = context.socket(zmq.DEALER)
        self._dealer.linger = 0
        self._dealer.sndtimeo = int(WITHIN_S * 1000)  # to a node that has ended
        self._dealer.connect(address if "://" in address else f"tcp://{address}")

    def send(self, *requests: object) -> None:
        self._dealer.send(codec.encode(list(requests)))

    def send_raw(self, *parts: bytes) -> None:
        self._dealer.send_multipart(parts)

    def receive(self, within_s: float = WITHIN_S) -> list[ClientAnswer]:
        """The answers of the next frame, none if there is none in time."""
        if not self._dealer.poll(int(within_s * 1000)):
            return []
        return codec.decode_answers(self._dealer.recv())

    def responses_to(self, requests: list[Any], within_s: float = WITHIN_S) -> dict[bytes, list[ClientAnswer]]:
        """By request id what was answered, until each has an answer or time is up."""
        wanted = {request.request for request in requests}
        answers: dict[bytes, list[ClientAnswer]] = {}
        end = time.monotonic() + within_s
        while wanted - answers.keys() and time.monotonic() < end:
            for answer in self.receive(max(0.0, end - time.monotonic())):
                answers.setdefault(answer.request, []).append(answer)
        return answers

    def rest(self) -> dict[bytes, list[ClientAnswer]]:
        """By request id, all answers until no more come."""
        answers: dict[bytes, list[ClientAnswer]] = {}
        while several := self.receive(0.1):
            for answer in several:
                answers.setdefault(answer.request, []).append(answer)
        return answers

    def ask(self, request: Any) -> ClientAnswer:
        self.send(request)
        answers = self.responses_to([request]).get(request.request)
        assert answers, f"no answer to {request}"
        return answers[0]

    def topology(self) -> Topology | None:
        """None while the node has not joined."""
        answer = self.ask(DescribeCluster(new_request(), ""))
        self._dealer.poll(10)  # nothing comes: the pace of who asks again and again
        return answer if isinstance(answer, Topology) else None

    def description(self) -> NodeDescription:
        answer = self.ask(DescribeNode(new_request(), ""))
        self._dealer.poll(10)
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
    """A cluster that is ready; afterwards nothing of it is left."""
    with InProcessCluster(Shape(nodes=nodes, **shape), spans=spans) as cluster:
        cluster.wait_until_ready()
        yield cluster


@contextmanager
def standalone_node(context: zmq.Context[Any], config: Config) -> Iterator[RawClient]:
    """A client of a node that is no part of such a cluster."""
    server = Server(config, context)
    server.start()
    try:
        with RawClient(context, server.addresses.client) as client:
            yield client
    finally:
        server.stop()


@contextmanager
def leak_checked_context() -> Iterator[zmq.Context[Any]]:
    """A context in which no socket may be left open."""
    context: zmq.Context[Any] = zmq.Context()
    try:
        yield context
    finally:
        left = open_sockets(context)
        assert not left, f"sockets left open: {left}"
        context.term()


def open_sockets(context: zmq.Context[Any]) -> list[zmq.Socket[Any]]:
    return [socket for socket in context._sockets if not socket.closed]
