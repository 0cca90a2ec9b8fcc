"""A TCP relay whose links can be cut, slowed and made lossy while they carry a cluster's traffic.

The relay is a single-threaded process whose argument is a `relay.links.Setup`. Each line on stdin is a list of
`ImpairedLink` that replaces the current impairments. The relay acknowledges startup and each update with an empty line,
or prints an error. It exits when stdin closes.

An impairment applies to one direction of traffic, regardless of which side connected. A silent cut delays data, new
connections and disconnections until the cut heals. The relay stops listening for a node that is not listening, so a
dead node refuses connections as it would without the relay. Unlike on a real network, traffic resumes immediately after
a cut, without TCP's retransmission backoff.
"""

import heapq
import os
import random
import selectors
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from itertools import count

import msgspec

from fault_tests.relay.connections import Address, Connection, Endpoint, Flow, find_sidecars, is_closed_by_peer
from fault_tests.relay.links import ForwardedPort, ImpairedLink, Impairment, Setup

CHUNK_BYTES = 256 * 1024  # read at a time
BUFFER_BYTES = 1024 * 1024  # Buffered per direction of a connection before TCP backpressure applies.
RETRY_SECONDS = 0.05  # Interval between probes of a node that is not listening.
CONNECTIONS_MAX = 400  # At this limit, connections waiting on a cut are evicted first, then new ones are rejected.
STDIN = 0
HEALTHY = Impairment()
READ, WRITE = selectors.EVENT_READ, selectors.EVENT_WRITE


class RelayServer:
    """Forwards all connections and applies their links' impairments."""

    def __init__(self, setup: Setup) -> None:
        """Listen on all forwarded ports. Raises: OSError."""
        self._sources = setup.sources
        self._has_sidecars = setup.has_sidecars
        self._unidentified: dict[Connection, Address] = {}  # The callers from unknown hosts since the last update.
        self._rng = random.Random(setup.seed)
        self._impairments: dict[tuple[str, str], Impairment] = {}
        self._connections: dict[Connection, tuple[str, ForwardedPort]] = {}  # Source name and destination.
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = count()
        self._selector = selectors.DefaultSelector()
        self._listeners: dict[ForwardedPort, socket.socket] = {}  # Only for nodes that are listening.
        for port in setup.ports:
            self._listen(port)

    def run(self, control: int = STDIN) -> None:
        """Forward traffic and apply updates from the file descriptor `control` until end of file."""
        self._selector.register(control, READ, None)
        unread = b""
        while True:
            timeout = max(0.0, self._timers[0][0] - time.monotonic()) if self._timers else None
            for key, mask in self._selector.select(timeout):
                if key.data is None:
                    data = os.read(control, 2**20)
                    if not data:
                        return
                    *lines, unread = (unread + data).split(b"\n")
                    for line in lines:
                        self._set_impairments(msgspec.json.decode(line, type=list[ImpairedLink]))
                elif isinstance(key.data, Endpoint):
                    self._on_ready(key.data, mask)
                else:
                    self._accept(key.data)
            self._run_timers()

    def _set_impairments(self, links: list[ImpairedLink]) -> None:
        self._impairments = {(link.source, link.target): link.impairment for link in links}
        self._identify_sidecars()
        for connection, (source, port) in list(self._connections.items()):
            for flow, impairment in zip(connection.flows, self._between(source, port.node), strict=True):
                if flow.impairment != impairment:
                    flow.impairment, flow.stalled_until = impairment, 0.0
                    self._schedule_losses(flow)
            self._advance(connection)
        reply()

    def _identify_sidecars(self) -> None:
        """Name the sources of the connections that sidecars have opened. The search is too slow to run on accept."""
        names = find_sidecars() if self._unidentified else {}
        for connection, caller in self._unidentified.items():
            port = self._connections[connection][1]
            self._connections[connection] = (names.get((caller, split_address(port.address)), ""), port)
        self._unidentified.clear()

    def _between(self, source: str, target: str) -> tuple[Impairment, Impairment]:
        """Return the impairments from `source` to `target` and in the reverse direction."""
        forward, back = (source, target), (target, source)
        return self._impairments.get(forward, HEALTHY), self._impairments.get(back, HEALTHY)

    def _listen(self, port: ForwardedPort) -> None:
        listener = socket.create_server(split_address(port.address), backlog=128)
        listener.setblocking(False)
        self._listeners[port] = listener
        self._selector.register(listener, READ, port)

    def _stop_listening(self, port: ForwardedPort) -> None:
        """Refuse connections until the node listens again."""
        listener = self._listeners.pop(port, None)
        if listener:
            self._selector.unregister(listener)
            listener.close()
            self._probe(port)

    def _probe(self, port: ForwardedPort) -> None:
        probe = socket.socket()
        probe.setblocking(False)
        probe.connect_ex(split_address(port.target))
        self._schedule(time.monotonic() + RETRY_SECONDS, partial(self._check_probe, port, probe))

    def _check_probe(self, port: ForwardedPort, probe: socket.socket) -> None:
        listens = is_connected(probe)
        probe.close()
        if listens:
            self._listen(port)
        else:
            self._probe(port)

    def _accept(self, port: ForwardedPort) -> None:
        listener = self._listeners.get(port)
        if listener is None:  # Closed earlier in this loop iteration.
            return
        try:
            sock, caller = listener.accept()
        except OSError:  # The caller has already disconnected.
            return
        if len(self._connections) >= CONNECTIONS_MAX and not self._evict_deferred():
            sock.close()
            return
        source = self._sources.get(caller[0], "")
        connection = Connection(sock, *self._between(source, port.node))
        self._connections[connection] = (source, port)
        if self._has_sidecars and not source:
            self._unidentified[connection] = caller
        for flow in connection.flows:
            self._schedule_losses(flow)
        self._advance(connection)

    def _evict_deferred(self) -> bool:
        deferred = next((connection for connection in self._connections if connection.deferred), None)
        if deferred:
            self._close(deferred)
        return deferred is not None

    def _advance(self, connection: Connection) -> None:
        """Close the connection, open it or forward its queued data, as its impairments require."""
        cuts = {flow.impairment.cut for flow in connection.flows}
        if "refused" in cuts:
            self._close(connection, reset=True)
            return
        if connection.deferred:
            if "silent" in cuts:
                return
            if is_closed_by_peer(connection.near.socket):
                self._close(connection)
                return
            connection.deferred = False
            connection.far.socket.connect_ex(split_address(self._connections[connection][1].target))
            connection.forward.blocked = True  # The socket becomes writable once connected.
        for flow in connection.flows:
            self._forward(flow)

    def _on_ready(self, end: Endpoint, mask: int) -> None:
        if mask & WRITE and not end.outgoing.connection.closed:
            end.outgoing.blocked = False
            self._forward(end.outgoing)
        if mask & READ and not end.incoming.connection.closed:
            self._read(end.incoming)

    def _read(self, flow: Flow) -> None:
        try:
            data = flow.source.socket.recv(CHUNK_BYTES)
        except BlockingIOError:
            return
        except ConnectionRefusedError:
            port = self._connections[flow.connection][1]
            self._close(flow.connection, reset=True)
            self._stop_listening(port)
            return
        except OSError:
            data = b""
        if data:
            now = time.monotonic()
            flow.queue.append((flow.schedule_delivery(len(data), now, self._rng), memoryview(data)))
            flow.queued += len(data)
        else:
            flow.ended = True
        self._forward(flow)

    def _forward(self, flow: Flow) -> None:
        """Send the queued chunks that are due and schedule the next attempt."""
        if flow.connection.closed:
            return
        now = time.monotonic()
        while flow.queue and flow.queue[0][0] <= now and not flow.blocked and flow.can_send(now):
            due_at, chunk = flow.queue.popleft()
            try:
                sent = flow.sink.socket.send(chunk)
            except BlockingIOError:
                sent = 0
            except OSError:
                self._on_send_error(flow)
                return
            flow.queued -= sent
            if sent < len(chunk):
                flow.queue.appendleft((due_at, chunk[sent:]))
                flow.blocked = True
        if flow.ended and not flow.queue and flow.can_send(now):
            self._close(flow.connection)
            return
        at = max(flow.queue[0][0] if flow.queue and not flow.blocked else 0.0, flow.stalled_until)
        if at > now and not flow.impairment.cut and not now < flow.wakes_at <= at:
            flow.wakes_at = at
            self._schedule(at, partial(self._forward, flow))
        self._watch(flow.source)
        self._watch(flow.sink)

    def _on_send_error(self, flow: Flow) -> None:
        """Reset the connection after a failed send, or close it later if the return path is cut or stalled."""
        back = flow.sink.incoming
        back.ended = True
        flow.queue.clear()
        flow.queued = 0
        flow.blocked = True
        if back.can_send(time.monotonic()):
            self._close(flow.connection, reset=True)
        else:
            self._watch(flow.source)
            self._watch(flow.sink)

    def _watch(self, end: Endpoint) -> None:
        """Update the events that the selector monitors for this socket."""
        incoming, now = end.incoming, time.monotonic()
        deferred = incoming.connection.deferred
        reads = not deferred and not incoming.ended and incoming.queued < BUFFER_BYTES and incoming.can_send(now)
        writes = not deferred and end.outgoing.blocked and end.outgoing.can_send(now) and not end.incoming.ended
        mask = (READ if reads else 0) | (WRITE if writes else 0)
        if mask == end.mask:
            return
        if not end.mask:
            self._selector.register(end.socket, mask, end)
        elif mask:
            self._selector.modify(end.socket, mask, end)
        else:
            self._selector.unregister(end.socket)
        end.mask = mask

    def _close(self, connection: Connection, *, reset: bool = False) -> None:
        if connection.closed:
            return
        del self._connections[connection]
        self._unidentified.pop(connection, None)
        for end in (connection.near, connection.far):
            if end.mask:
                self._selector.unregister(end.socket)
        connection.end(reset=reset)

    def _schedule_losses(self, flow: Flow) -> None:
        for per_s, loss in ((flow.impairment.resets_per_s, self._reset), (flow.impairment.stalls_per_s, self._stall)):
            if per_s:
                self._schedule(time.monotonic() + self._rng.expovariate(per_s), partial(loss, flow, flow.impairment))

    def _reset(self, flow: Flow, impairment: Impairment) -> None:
        if flow.impairment is impairment:
            self._close(flow.connection, reset=True)

    def _stall(self, flow: Flow, impairment: Impairment) -> None:
        if flow.impairment is impairment and not flow.connection.closed:
            now = time.monotonic()
            flow.stalled_until = now + impairment.stall_ms / 1000
            self._schedule(now + self._rng.expovariate(impairment.stalls_per_s), partial(self._stall, flow, impairment))
            self._forward(flow)

    def _schedule(self, at: float, callback: Callable[[], None]) -> None:
        heapq.heappush(self._timers, (at, next(self._numbers), callback))

    def _run_timers(self) -> None:
        now = time.monotonic()
        while self._timers and self._timers[0][0] <= now:
            heapq.heappop(self._timers)[2]()


def split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def is_connected(probe: socket.socket) -> bool:
    try:
        probe.getpeername()
    except OSError:
        return False
    return True


def reply(problem: str = "") -> None:
    print(problem, flush=True)


def main() -> int:
    try:
        server = RelayServer(msgspec.json.decode(sys.argv[1], type=Setup))
    except OSError as error:
        reply(f"cannot listen ({error}): the relay requires 127.0.0.0/8, which only Linux configures by default")
        return 1
    reply()
    server.run()
    return 0


if __name__ == "__main__":
    sys.exit(main())
