"""The workload, measurement loop and process management shared by the compared systems."""

import os
import re
import selectors
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from math import inf
from pathlib import Path
from typing import Protocol

from harness.cluster import POLL_SECONDS, READY_SECONDS, run_folder
from msgspec import Struct

from zdynamo.devtools.local_cluster import HOST, PORTS_PER_NODE, free_ports
from zdynamo.errors import ZdynamoError

KEYS = 10_000
NAMES = [f"key-{number:07}" for number in range(KEYS)]
VALUE_BYTES = 100
VALUE = os.urandom(VALUE_BYTES // 2).hex().encode()  # Hex avoids the line breaks that delimit Redis replies.
FILL_IN_FLIGHT = 256
WARM_UP_SECONDS = 0.05
TIMEOUT_SECONDS = 10.0
RECEIVE_BYTES = 2**16


class SystemFailed(ZdynamoError):
    """A compared system failed to start or to serve the workload."""


class Workload(Struct, frozen=True):
    """An operation mix, concurrency level and client type to measure on each system."""

    op: str  # "put", "get" or "mixed".
    in_flight: int
    driver: str = ""  # "connections", "async", or empty for one pipelining client.

    @property
    def name(self) -> str:
        return f"{self.op}-{self.driver}" if self.driver else self.op

    @property
    def clients(self) -> int:
        return self.in_flight if self.driver == "connections" else 1


class Sample(Struct):
    """The result of one measurement."""

    ops_s: float  # Successful requests per second.
    p99_ms: float
    client_us: float  # Client CPU time per request.
    errors: int


# Runs a workload for some seconds. Returns the latencies of the successful requests and the number of errors.
Load = Callable[[float], tuple[list[float], int]]


class System(Protocol):
    """A running system that stores all benchmark keys."""

    def measure(self, workload: Workload, seconds: float) -> Sample:
        """Open new connections and measure the workload."""

    def read_back(self, name: str, /) -> bytes:
        """Read a key independently of the benchmark connections."""


def sample(load: Load, seconds: float) -> Sample:
    """Warm up the connections, then time one run of `load`, including the wait for its last responses."""
    load(WARM_UP_SECONDS)
    started, cpu_started = time.perf_counter(), time.process_time()
    latencies, errors = load(seconds)
    elapsed, cpu = time.perf_counter() - started, time.process_time() - cpu_started
    p99 = sorted(latencies)[int(len(latencies) * 0.99)] if latencies else 0.0
    return Sample(len(latencies) / elapsed, 1e3 * p99, 1e6 * cpu / (len(latencies) + errors), errors)


class Connection(ABC):
    """A TCP connection that pipelines pre-encoded requests."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), TIMEOUT_SECONDS)
        self.socket.settimeout(None)  # A timeout would add a system call to every send and receive.
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self) -> None:
        self.socket.close()

    @abstractmethod
    def send(self, requests: Sequence[bytes], now: float) -> None:
        """Send the requests as one batch."""

    @abstractmethod
    def parse(self, received: bytes) -> tuple[list[float], int]:
        """Return the send times of the requests that have now succeeded, and the number that have failed."""


class Baseline:
    """A closed-loop load generator for a system that zdynamo is compared with, such as Redis or etcd."""

    def __init__(
        self,
        connect: Callable[[], Connection],
        read_back: Callable[[str], bytes],
        puts: list[bytes],
        gets: list[bytes],
    ) -> None:
        """Write every key once. `puts` and `gets` have one request per key. Raises: SystemFailed."""
        self._connect = connect
        self.read_back = read_back
        mixed = [(gets if index % 2 else puts)[index] for index in range(KEYS)]
        self._requests = {"put": puts * 2, "get": gets * 2, "mixed": mixed * 2}  # Doubled so that slices wrap around.
        with closing(connect()) as connection:
            if self._run([connection], Workload("put", FILL_IN_FLIGHT), inf, KEYS)[1]:
                raise SystemFailed(f"{type(connection).__name__} failed to store the initial keys")

    def measure(self, workload: Workload, seconds: float) -> Sample:
        with ExitStack() as stack:
            connections = [stack.enter_context(closing(self._connect())) for _ in range(workload.clients)]
            return sample(partial(self._run, connections, workload), seconds)

    def _run(
        self, connections: list[Connection], workload: Workload, seconds: float, total: float = inf
    ) -> tuple[list[float], int]:
        """Send for `seconds` or until `total` requests are sent. Return the latencies and the number of errors."""
        requests, end = self._requests[workload.op], time.perf_counter() + seconds
        idle = dict.fromkeys(connections, workload.in_flight // len(connections))  # Requests that each may start.
        latencies: list[float] = []
        sent = errors = 0
        with selectors.DefaultSelector() as selector:
            for connection in connections:
                selector.register(connection.socket, selectors.EVENT_READ, connection)
            while (is_sending := (now := time.perf_counter()) < end and sent < total) or len(latencies) + errors < sent:
                while is_sending and idle:
                    connection, count = idle.popitem()
                    connection.send(requests[sent % KEYS : sent % KEYS + count], now)
                    sent += count
                for connection, received in receive(selector):
                    now = time.perf_counter()
                    succeeded, failed = connection.parse(received)
                    latencies += [now - started for started in succeeded]
                    errors += failed
                    if succeeded or failed:
                        idle[connection] = len(succeeded) + failed
        return latencies, errors


def receive(selector: selectors.BaseSelector) -> Iterator[tuple[Connection, bytes]]:
    """Wait for data, and yield each readable connection with its bytes. Raises: SystemFailed."""
    ready = selector.select(TIMEOUT_SECONDS)
    if not ready:
        raise SystemFailed(f"a baseline system did not respond within {TIMEOUT_SECONDS:.0f} s")
    for key, _ in ready:
        received = key.data.socket.recv(RECEIVE_BYTES)
        if not received:
            raise SystemFailed(f"{type(key.data).__name__} closed the connection")
        yield key.data, received


def version_of(program: str) -> str:
    """Return the first version number that `program --version` prints."""
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    match = re.search(r"\d+\.\d+\.\d+", output)
    return match[0] if match else "unknown"


def free_node_ports() -> list[int]:
    """Return a free port for each of three nodes, which may also use port + 1. Raises: ClusterFailed."""
    first = free_ports(3)
    return [first + PORTS_PER_NODE * node for node in range(3)]


class Server:
    """A process that runs in its log's directory, in a separate process group that does not receive Ctrl-C."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        self.log = log
        self._command = command
        log.parent.mkdir()
        self.restart()

    def restart(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self._command, cwd=self.log.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextmanager
def running(commands: Sequence[Sequence[str]], ready: Callable[[], bool]) -> Iterator[list[Server]]:
    """Run each command in a temporary directory and wait for `ready`. Kill the processes when the context exits.

    Raises: SystemFailed if a process exits or startup times out.
    """
    with run_folder("peers") as folder, ExitStack() as stack:
        servers: list[Server] = []
        for number, command in enumerate(commands):
            servers.append(Server(command, folder / str(number) / "log"))
            stack.callback(servers[-1].kill)
        deadline = time.monotonic() + READY_SECONDS
        while not ready():
            exited = [server for server in servers if server.process.poll() is not None]
            if exited or time.monotonic() > deadline:
                lines = (exited or servers)[0].log.read_text(errors="replace").splitlines() or ["no output"]
                raise SystemFailed(f"a server failed to start: {lines[-1]}")
            time.sleep(POLL_SECONDS)
        yield servers
