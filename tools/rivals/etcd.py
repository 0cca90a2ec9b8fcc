"""etcd, three members: a put is done when two have it on disk, a get is linearizable. All requests go to the leader."""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from urllib.request import urlopen

from rivals.grpc import Calls, head_of, message_of
from rivals.system import NAMES, VALUE, Connection, free_node_ports, running
from zdynamo.devtools.local_cluster import HOST

METHODS = {"put": "/etcdserverpb.KV/Put", "get": "/etcdserverpb.KV/Range"}
ANSWER_BYTES_MIN = {"put": 1, "get": len(VALUE)}


class Etcd(Connection):
    """A gRPC connection to the etcd leader."""

    def __init__(self, leader: int, other: int) -> None:
        """Connect to the port `leader`. `other` is the port of the member that `read_back` queries."""
        names = [name.encode() for name in NAMES]
        messages = {"put": [message_of(name, VALUE) for name in names], "get": [message_of(name) for name in names]}
        super().__init__(leader, messages)
        self._other = other
        self._heads = {op: head_of(HOST, METHODS[op], len(each[0])) for op, each in messages.items()}
        self._calls = Calls()
        self._op = ""

    def read_back(self, name: str) -> bytes:
        asked = json.dumps({"key": b64encode(name.encode()).decode()}).encode()
        return b64decode(json.loads(told(self._other, "v3/kv/range", asked))["kvs"][0]["value"])

    def _send(self, op: str, requests: Sequence[bytes]) -> None:
        self._op = op
        self._calls.begin(self._heads[op], requests)
        self._flush()

    def _answers(self) -> tuple[int, int]:
        counts = self._calls.take(self._receive(), ANSWER_BYTES_MIN[self._op])
        self._flush()
        return counts

    def _flush(self) -> None:
        if self._calls.due:
            self._socket.sendall(self._calls.due)
            self._calls.due = b""


def told(port: int, path: str, body: bytes | None = None) -> str:
    """Return the body of a member's HTTP response, or an empty string if the request fails."""
    try:
        with urlopen(f"http://{HOST}:{port}/{path}", body, timeout=5) as answer:
            return str(answer.read(), "utf-8")
    except OSError:
        return ""


@contextmanager
def etcd(program: str) -> Iterator[Etcd]:
    """Start and fill an etcd cluster, and yield a connection. Raises: ClusterFailed, SystemFailed."""
    ports = free_node_ports()
    cluster = ",".join(f"{port}=http://{HOST}:{port + 1}" for port in ports)
    commands = [
        [
            program, f"--name={port}", "--data-dir=data", f"--initial-cluster={cluster}",
            f"--listen-client-urls=http://{HOST}:{port}", f"--advertise-client-urls=http://{HOST}:{port}",
            f"--listen-peer-urls=http://{HOST}:{port + 1}", f"--initial-advertise-peer-urls=http://{HOST}:{port + 1}",
        ]
        for port in ports
    ]  # fmt: skip
    with running(commands, lambda: all('"true"' in told(port, "health") for port in ports)):
        other, _, leader = sorted(ports, key=lambda port: "etcd_server_is_leader 1" in told(port, "metrics"))
        with Etcd(leader, other) as connection:
            yield connection
