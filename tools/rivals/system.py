"""The workload, measurement loop and process management shared by the compared systems."""

import os
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from typing import Protocol, Self

from harness.cluster import POLL_SECONDS, READY_SECONDS
from harness.verdict import run_folder
from msgspec import Struct

from zdynamo.devtools.local_cluster import HOST, PORTS_PER_NODE, free_ports
from zdynamo.errors import ZdynamoError

KEYS = 10_000
NAMES = [f"key-{number:07}" for number in range(KEYS)]
VALUE_BYTES = 100
VALUE = os.urandom(VALUE_BYTES // 2).hex().encode()  # Hex avoids the line breaks that delimit Redis replies.
FILL_IN_FLIGHT = 64
SILENT_SECONDS = 10.0  # Response timeout.
RECEIVE_BYTES = 2**18


class SystemFailed(ZdynamoError):
    """A compared system failed to start or to serve the workload."""


class Turn(Struct):
    """The result of one measurement."""

    ops_s: float  # successes
    requests: int
    errors: int


class System(Protocol):
    """A running system that stores all benchmark keys."""

    def measure(self, op: str, in_flight: int, seconds: float) -> Turn:
        """Measure puts or gets for `seconds`, with `in_flight` concurrent requests."""

    def read_back(self, name: str) -> bytes:
        """Read a key independently of the benchmark connection."""


class Connection(ABC):
    """A closed-loop load generator that pipelines requests over one TCP connection."""

    def __init__(self, port: int, requests: dict[str, list[bytes]]) -> None:
        """Connect to `port`. `requests` maps each operation to one encoded request per key."""
        self._socket = socket.create_connection((HOST, port), SILENT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._requests = {op: each * 2 for op, each in requests.items()}  # Doubled so that slices can wrap around.
        self._next = 0

    def __enter__(self) -> Self:
        """Warm up by writing and reading every key. Raises: SystemFailed if all puts or all gets fail."""
        for op in ("put", "get"):
            if not self._run(op, FILL_IN_FLIGHT, requests=KEYS).ops_s:
                raise SystemFailed(f"{type(self).__name__}: not one {op} could be done")
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def measure(self, op: str, in_flight: int, seconds: float) -> Turn:
        return self._run(op, in_flight, seconds=seconds)

    def _run(self, op: str, in_flight: int, *, seconds: float = inf, requests: float = inf) -> Turn:
        """Send requests until either limit is reached, then wait for the remaining responses."""
        asked = done = failed = 0
        began = now = time.perf_counter()
        while (more := now - began < seconds and asked < requests) or done + failed < asked:
            if more and (room := in_flight - (asked - done - failed)):
                self._send(op, self._requests[op][self._next : self._next + room])
                self._next = (self._next + room) % KEYS
                asked += room
            good, bad = self._answers()
            done, failed, now = done + good, failed + bad, time.perf_counter()
        return Turn(done / (now - began), asked, failed)

    @abstractmethod
    def _send(self, op: str, requests: Sequence[bytes]) -> None:
        """Send the requests as one batch."""

    @abstractmethod
    def _answers(self) -> tuple[int, int]:
        """Wait for responses and return the numbers of successes and failures."""

    def _receive(self) -> bytes:
        try:
            received = self._socket.recv(RECEIVE_BYTES)
        except TimeoutError:
            raise SystemFailed(f"{type(self).__name__} has said nothing for {SILENT_SECONDS:.0f} s") from None
        if not received:
            raise SystemFailed(f"{type(self).__name__} has closed the connection")
        return received


def free_node_ports() -> list[int]:
    """Return a free port for each of three nodes, which may also use port + 1. Raises: ClusterFailed."""
    first = free_ports(3)
    return [first + PORTS_PER_NODE * node for node in range(3)]


@contextmanager
def running(commands: Sequence[Sequence[str]], ready: Callable[[], bool]) -> Iterator[None]:
    """Run each command in a temporary directory and wait for `ready`. Kill the processes when the context exits.

    Raises: SystemFailed if a process exits or startup times out.
    """
    with run_folder("peers") as folder, ExitStack() as stack:
        logs = [folder / str(number) / "log" for number in range(len(commands))]
        processes = [stack.enter_context(_process(*each)) for each in zip(commands, logs, strict=True)]
        give_up = time.monotonic() + READY_SECONDS
        while not ready():
            ended = [log for process, log in zip(processes, logs, strict=True) if process.poll() is not None]
            if ended or time.monotonic() > give_up:
                said = (ended or logs)[0].read_text(errors="replace").splitlines() or ["it said nothing"]
                raise SystemFailed(f"{commands[0][0]} does not run: {said[-1]}")
            time.sleep(POLL_SECONDS)
        yield


@contextmanager
def _process(command: Sequence[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command in its log's directory, in a separate process group that does not receive Ctrl-C."""
    log.parent.mkdir()
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()
