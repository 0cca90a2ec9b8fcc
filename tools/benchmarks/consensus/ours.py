"""A three-node zdynamo cluster with a linearizable bucket."""

import os
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from threading import Event

from harness.cluster import READY_SECONDS, REQUEST_MS, KillableCluster, kill, running_cluster

from benchmarks.consensus import zmtp
from benchmarks.consensus.load import Acknowledged, Failure, Operation
from benchmarks.systems.system import RECEIVE_BYTES, VALUE, Connection, SystemFailed
from zdynamo.client import Client
from zdynamo.errors import RequestError
from zdynamo.keyspace import partition_of
from zdynamo.protocol.client import ClientRequest, Done, Found, Get, Mutate, Mutated, Put
from zdynamo.protocol.codec import decode_answers, encode

BUCKET = "linearizable"
SUCCESS = (Done, Found, Mutated)


class ZdynamoConnection(Connection):
    """A connection to one node. Requests are not retried."""

    def __init__(self, port: int, cluster: str, operation: Operation) -> None:
        super().__init__(port)
        self._cluster = cluster
        self._operation = operation
        self._ids = (number.to_bytes(16, "big") for number in count(int.from_bytes(os.urandom(8), "big") << 64))
        self._started: dict[bytes, float] = {}
        self._received = bytearray()
        self.socket.sendall(zmtp.GREETING)
        self.socket.recv(len(zmtp.GREETING), socket.MSG_WAITALL)
        self.socket.sendall(zmtp.frame(zmtp.READY, zmtp.COMMAND))
        if not (ready := self.socket.recv(RECEIVE_BYTES)):
            raise SystemFailed("zdynamo closed the connection: run the benchmark without encryption")
        self.parse(ready)

    def send(self, requests: Sequence[bytes], now: float) -> None:
        issued_ms = int(time.time() * 1000)
        batch = [self._request(key, issued_ms) for key in requests]
        self._started.update((each.request, now) for each in batch)
        self.socket.sendall(zmtp.frame(encode(batch)))

    def parse(self, received: bytes) -> tuple[list[float], int]:
        self._received += received
        bodies = [body for flags, body in zmtp.pop_frames(self._received) if not flags & zmtp.COMMAND]
        responses = [(self._started.pop(each.request), each) for body in bodies for each in decode_answers(body)]
        succeeded = [started for started, response in responses if isinstance(response, SUCCESS)]
        return succeeded, len(responses) - len(succeeded)

    def _request(self, key: bytes, issued_ms: int) -> ClientRequest:
        request = next(self._ids)
        if self._operation == "get":
            return Get(request, self._cluster, REQUEST_MS, BUCKET, key)
        if self._operation == "put":
            return Put(request, self._cluster, REQUEST_MS, BUCKET, key, VALUE, "", issued_ms=issued_ms)
        return Mutate(request, self._cluster, REQUEST_MS, BUCKET, key, "increment", issued_ms, by=1)


class ZdynamoStore:
    """Implements `Store`."""

    def __init__(self, cluster: KillableCluster) -> None:
        self._cluster = cluster
        topology = cluster.topology()
        self._cluster_id = topology.cluster
        names = {member.record.id: member.record.name for member in topology.members}
        children = {child.name: child for child in cluster.children}
        self._first_owners = [children[names[owners[0]]] for owners in topology.owners]

    def proposers(self) -> list[int]:
        return [child.port for child in self._cluster.children]

    def proposer_of(self, key: bytes) -> int:
        return self._first_owners[partition_of(BUCKET.encode(), key, len(self._first_owners))].port

    def connect(self, port: int, operation: Operation) -> Connection:
        return ZdynamoConnection(port, self._cluster_id, operation)

    def read_counter(self, key: bytes) -> int:
        with Client(*self._cluster.addresses) as client:
            return int(client.get(key, bucket=BUCKET).value)

    def write_until(self, stop: Event, key: bytes, acknowledged: list[Acknowledged], errors: list[str]) -> None:
        """Write one value at a time with a `Client` that has the default settings."""
        with Client(*self._cluster.addresses) as client:
            while not stop.is_set():
                started = time.perf_counter()
                try:
                    client.put(key, VALUE, bucket=BUCKET)
                    acknowledged.append((started, time.perf_counter()))
                except RequestError as error:
                    errors.append(str(error))

    @contextmanager
    def failing(self, key: bytes, failure: Failure) -> Iterator[None]:
        victim = next(child for child in self._cluster.children if child.port == self.proposer_of(key))
        assert victim.process
        kill(victim) if failure == "kill" else victim.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._cluster.restart(victim) if failure == "kill" else victim.process.send_signal(signal.SIGCONT)
        self._cluster.wait_ready(READY_SECONDS)


@contextmanager
def zdynamo() -> Iterator[ZdynamoStore]:
    """Start a cluster on RocksDB and create the bucket. Raises: ClusterFailed, RequestError."""
    with running_cluster("linearizable", memory=False) as cluster:
        with Client(*cluster.addresses, deadline_ms=int(READY_SECONDS * 1000)) as client:
            client.create_bucket(BUCKET, consistency="linearizable")
        yield ZdynamoStore(cluster)
