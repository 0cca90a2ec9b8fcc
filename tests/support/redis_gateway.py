"""Run the production Redis server in a thread, backed by an in-process cluster, and talk to it over a socket."""

import asyncio
import io
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Any, BinaryIO, NamedTuple, Self

import trustme

from support.clusters import running
from zdynamo.client.io.loop import LoopClient
from zdynamo.config.options import RedisSettings
from zdynamo.gateways.redis.database.buckets import BUCKETS
from zdynamo.gateways.redis.replies import NULL_ARRAY, Error, Pushes, Reply, SetReply, Status, Verbatim
from zdynamo.gateways.redis.server import Server, create_server
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.testkit.cluster import InProcessCluster

WITHIN_S = 30.0
TIMEOUT_MS = 20_000  # Long enough that no command times out on a busy machine.
BUCKET_SETTINGS = {name: {"consistency": "linearizable"} for name in BUCKETS}

Word = bytes | str | int | float


class Double(NamedTuple):
    """A double of RESP3, as it was sent."""

    text: bytes


def request(*words: Word) -> bytes:
    """Encode a command as an array of bulk strings."""
    arguments = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in arguments)


def read_reply(stream: BinaryIO) -> Reply:
    """Decode one reply. An error is returned as `Error`. Raises: EOFError at the end of the stream."""
    line = stream.readline()
    if not line:
        raise EOFError
    kind, text = line[:1], line[1:-2]
    if kind in b"+-":
        return Status(text) if kind == b"+" else Error(text)
    if kind == b"_" or line == b"$-1\r\n":
        return None
    if kind == b",":
        return Double(text)
    number = int(text)
    if kind == b":":
        return number
    if kind in b"$=":
        content = stream.read(number + 2)[:-2]
        return content if kind == b"$" else Verbatim(content.removeprefix(b"txt:"))
    elements: list[Any] = [read_reply(stream) for _ in range(2 * number if kind == b"%" else number)]
    if kind == b"%":
        return dict(zip(elements[::2], elements[1::2], strict=True))
    if kind == b">":
        return Pushes([elements])
    return SetReply(elements) if kind == b"~" else NULL_ARRAY if number < 0 else elements


def replies_in(data: bytes | bytearray) -> list[Reply]:
    stream, replies = io.BytesIO(data), []
    while stream.tell() < len(data):
        replies.append(read_reply(stream))
    return replies


def as_received(error: Error) -> Error:
    """Return one of the gateway's errors without the fields that are not sent."""
    return Error(error.text)


def code_of(reply: Reply) -> str:
    """Return the code of an error reply, such as ERR."""
    assert isinstance(reply, Error), reply
    return reply.text.partition(b" ")[0].decode()


def tls_contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the context of a server at 127.0.0.1, and the context of a client that trusts this server."""
    authority = trustme.CA()
    serving, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.issue_cert("127.0.0.1").configure_cert(serving)
    authority.configure_trust(trusting)
    return serving, trusting


class RedisClient:
    """A blocking connection to a loopback port."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        plain = socket.create_connection(("127.0.0.1", port), WITHIN_S)
        self.socket = tls.wrap_socket(plain, server_hostname="127.0.0.1") if tls else plain
        self._stream = self.socket.makefile("rb")

    def call(self, *words: Word) -> Any:
        self.socket.sendall(request(*words))
        return self.read()

    def pipeline(self, *lines: str) -> list[Any]:
        """Send inline commands together, and return their replies."""
        self.socket.sendall("".join(f"{line}\r\n" for line in lines).encode())
        return [self.read() for _ in lines]

    def read(self) -> Any:
        return read_reply(self._stream)

    def read_until_closed(self) -> list[Any]:
        return replies_in(self._stream.read())

    def close(self) -> None:
        self._stream.close()
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class RunningGateway(NamedTuple):
    port: int
    server: Server
    loop: asyncio.AbstractEventLoop

    @property
    def url(self) -> str:
        return f"redis://127.0.0.1:{self.port}"

    @property
    def metrics(self) -> Metrics:
        return self.server.gateway.metrics

    def connect(self, tls: ssl.SSLContext | None = None) -> RedisClient:
        return RedisClient(self.port, tls)

    def end(self) -> None:
        """Schedule the shutdown on the server's event loop, because the server is not thread-safe."""
        with suppress(RuntimeError):  # The loop is already closed.
            self.loop.call_soon_threadsafe(self.server.end)


@contextmanager
def redis_cluster(nodes: int = 1, **shape: Any) -> Iterator[InProcessCluster]:
    """Yield a ready cluster that has the gateway's buckets."""
    with running(nodes, buckets=BUCKET_SETTINGS, **shape) as cluster:
        yield cluster


def loop_client(cluster: InProcessCluster | str, token: str | None = None) -> LoopClient:
    """Return a client of an in-process cluster, or of the node at an address."""
    if isinstance(cluster, str):
        return LoopClient(cluster, token=token)
    return LoopClient(*cluster.addresses, context=cluster.context)


@contextmanager
def redis_gateway(
    cluster: InProcessCluster | str, *, token: str | None = None, tls: ssl.SSLContext | None = None,
    listening: socket.socket | None = None, **settings: Any,
) -> Iterator[RunningGateway]:  # fmt: skip
    """Serve a cluster, by default on a free port. `token` is the gateway's own, and `settings` are for `[redis]`."""
    listening = listening or socket.create_server(("127.0.0.1", 0))
    started: Future[RunningGateway] = Future()

    async def run() -> None:
        client = loop_client(cluster, token)
        await client.topology(deadline_ms=TIMEOUT_MS)
        options = RedisSettings(**{"timeout_ms": TIMEOUT_MS, **settings})
        server = create_server(client, options, Metrics(), ProcessLog("redis"))
        started.set_result(RunningGateway(listening.getsockname()[1], server, asyncio.get_running_loop()))
        await server.run(listening, tls)

    thread = threading.Thread(target=lambda: asyncio.run(run()))
    thread.start()
    gateway = started.result(WITHIN_S)
    try:
        yield gateway
    finally:
        gateway.end()
        thread.join(WITHIN_S)
