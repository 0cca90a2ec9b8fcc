"""The state of a relayed connection: two sockets and one flow per direction."""

import contextlib
import os
import random
import select
import socket
import struct
from collections import deque

import psutil

from fault_tests.relay.links import SOURCE_VARIABLE, Impairment

RESET = struct.pack("ii", 1, 0)  # SO_LINGER: close by a reset

Address = tuple[str, int]


class Flow:
    """One direction of a connection."""

    def __init__(self, connection: "Connection", source: "Endpoint", sink: "Endpoint", impairment: Impairment) -> None:
        self.connection = connection
        self.source, self.sink = source, sink
        self.impairment = impairment
        self.queue: deque[tuple[float, memoryview]] = deque()  # (delivery time, data)
        self.queued = 0
        self.due_at = 0.0  # Delivery time of the last queued chunk. Prevents reordering.
        self.free_at = 0.0  # When bandwidth is available for the next chunk.
        self.stalled_until = 0.0
        self.blocked = False  # The sink is not writable.
        self.ended = False  # The source has closed.
        self.wakes_at = 0.0  # Time of the pending timer, if in the future.

    def can_send(self, now: float) -> bool:
        return not self.impairment.cut and now >= self.stalled_until

    def schedule_delivery(self, size: int, now: float, rng: random.Random) -> float:
        """Reserve bandwidth for a chunk of `size` bytes and return its delivery time."""
        impairment = self.impairment
        if impairment.bytes_per_s:
            self.free_at = max(now, self.free_at) + size / impairment.bytes_per_s
            now = self.free_at
        jitter_ms = impairment.jitter_ms * rng.random() if impairment.jitter_ms else 0.0
        self.due_at = max(self.due_at, now + (impairment.latency_ms + jitter_ms) / 1000)
        return self.due_at


class Endpoint:
    """One socket of a connection."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = sock
        self.mask = 0
        self.incoming: Flow  # from this socket
        self.outgoing: Flow  # to this socket


class Connection:
    """A relayed connection from a caller (`near`) to a node (`far`). While `deferred`, `far` is not yet connected."""

    def __init__(self, near: socket.socket, forward: Impairment, back: Impairment) -> None:
        self.near = Endpoint(near)
        self.far = Endpoint(socket.socket())
        self.forward = Flow(self, self.near, self.far, forward)
        self.back = Flow(self, self.far, self.near, back)
        self.near.incoming = self.far.outgoing = self.forward
        self.far.incoming = self.near.outgoing = self.back
        self.deferred = True
        self.closed = False

    @property
    def flows(self) -> tuple[Flow, Flow]:
        return self.forward, self.back

    def end(self, *, reset: bool) -> None:
        self.closed = True
        for end in (self.near, self.far):
            if reset:
                with contextlib.suppress(OSError):
                    end.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            end.socket.close()


def is_closed_by_peer(connected: socket.socket) -> bool:
    """Return True if the peer has closed the connection."""
    poller = select.poll()
    poller.register(connected, select.POLLRDHUP)
    return bool(poller.poll(0))


def find_sidecars() -> dict[tuple[Address, Address], str]:
    """Return the `SOURCE_VARIABLE` of each descendant of the relay's parent, by its sockets' two addresses."""
    names: dict[tuple[Address, Address], str] = {}
    for process in psutil.Process(os.getppid()).children(recursive=True):
        with contextlib.suppress(psutil.Error):  # The process has exited.
            if name := process.environ().get(SOURCE_VARIABLE):
                names |= {(each.laddr, each.raddr): name for each in process.net_connections("tcp4")}
    return names
