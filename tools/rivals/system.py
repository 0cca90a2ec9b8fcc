"""What each system is asked, how that is counted, and processes that end when we do."""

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
VALUE = os.urandom(VALUE_BYTES // 2).hex().encode()  # text, without the line breaks that Redis ends its answers with
FILL_IN_FLIGHT = 64
SILENT_SECONDS = 10.0  # after which no answer is expected any more
RECEIVE_BYTES = 2**18


class SystemFailed(ZdynamoError):
    """One of the systems does not run, or does not do what it is compared for."""


class Turn(Struct):
    """What came of one operation for some seconds."""

    ops_s: float  # successes
    requests: int
    errors: int


class System(Protocol):
    """One that runs, and has all keys."""

    def measure(self, op: str, in_flight: int, seconds: float) -> Turn:
        """Keep so many puts or gets going."""

    def read_back(self, name: str) -> bytes:
        """The value of that key, asked for in another way."""


class Connection(ABC):
    """A closed loop over one TCP connection, on which requests do not wait for the answers to others."""

    def __init__(self, port: int, requests: dict[str, list[bytes]]) -> None:
        """`requests`: of each operation, for each key, encoded."""
        self._socket = socket.create_connection((HOST, port), SILENT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._requests = {op: each * 2 for op, each in requests.items()}  # a slice may go on with the first key
        self._next = 0

    def __enter__(self) -> Self:
        """Put every key, then read every key: the warm-up. Raises: SystemFailed when none can be put or read."""
        for op in ("put", "get"):
            if not self._run(op, FILL_IN_FLIGHT, requests=KEYS).ops_s:
                raise SystemFailed(f"{type(self).__name__}: not one {op} could be done")
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def measure(self, op: str, in_flight: int, seconds: float) -> Turn:
        return self._run(op, in_flight, seconds=seconds)

    def _run(self, op: str, in_flight: int, *, seconds: float = inf, requests: float = inf) -> Turn:
        """Ask until time is up, or that often, and wait for the last answers."""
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
        """All at once."""

    @abstractmethod
    def _answers(self) -> tuple[int, int]:
        """Wait for some: how many have succeeded, and how many have failed."""

    def _receive(self) -> bytes:
        try:
            received = self._socket.recv(RECEIVE_BYTES)
        except TimeoutError:
            raise SystemFailed(f"{type(self).__name__} has said nothing for {SILENT_SECONDS:.0f} s") from None
        if not received:
            raise SystemFailed(f"{type(self).__name__} has closed the connection")
        return received


def free_node_ports() -> list[int]:
    """One for each of three nodes, which may use the next one too. Raises: ClusterFailed."""
    first = free_ports(3)
    return [first + PORTS_PER_NODE * node for node in range(3)]


@contextmanager
def running(commands: Sequence[Sequence[str]], ready: Callable[[], bool]) -> Iterator[None]:
    """A process for each, in a temporary folder. They are killed afterwards: nobody needs their data any more.

    Raises: SystemFailed when one has ended, or time is up, before they are ready.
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
    """One that writes into the folder of its log. Ctrl-C is for us, not for it."""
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
