"""The send thread, which never waits for a peer. Each peer has a DEALER, and a second one for large transfers.

A frame waits only briefly for a connection. ZeroMQ would queue it for the whole outage, and a forwarded write would
then be applied long after its deadline. The protocol treats a discarded frame like any other lost message.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import msgspec
import zmq

from zdynamo.common.security.curve import HANDSHAKE_FAILED as FAILED
from zdynamo.common.security.curve import KeyChoice, is_key_rejected, set_curve_client
from zdynamo.common.system import monotonic
from zdynamo.common.system.connections import HEARTBEAT_TIMEOUT_MS, HEARTBEATS, set_options
from zdynamo.common.system.monitors import HandshakeWatch
from zdynamo.common.system.resolver import NameResolver
from zdynamo.protocol.cluster import NodeId
from zdynamo.server.net.sockets import KEY_RETRY_MS, SEND_HWM, close_monitored, connect, external_socket, open_monitor
from zdynamo.server.threads.channels import LINGER_MS, NOW, Channels, Readiness, Socket, offer

PEERS, FRAMES, PIECES, NON_MEMBER = b"p", b"f", b"b", b"s"  # Message types on the outbox.
FULL, LOST = b"full", b"lost"  # Reports that a peer's queue is full, or that its connection is lost.
KEY_REJECTED = b"away"  # Reports that a peer uses another key, or none.
NON_MEMBERS_MAX = 8  # Concurrent connections to non-members. The oldest is evicted.
NON_MEMBER_TIMEOUT_MS = 2_000  # Time allowed for delivering a message to a non-member.
HELD_MS_MAX = HEARTBEAT_TIMEOUT_MS  # A frame that has waited longer for a connection is discarded.
RECHECK_MS = 1_000  # Interval for checking DNS changes and retrying connections that lacked a descriptor.
WATCHED = zmq.EVENT_CONNECTED | zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | FAILED
MESSAGES_MAX = 256  # Consecutive messages read from one socket.


class PeerAddress(msgspec.Struct, array_like=True, frozen=True):
    """A peer's connection target. A change of generation or address requires a new connection."""

    id: NodeId
    generation: int
    address: str


_peers = msgspec.msgpack.Decoder(list[PeerAddress])
encode_peers = msgspec.msgpack.Encoder().encode
# A message on the outbox is one encoded list. Each part of a multipart message would pass the GIL between the threads.
pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(list[bytes]).decode


def _parts_of(outbox: Socket) -> list[bytes]:
    """Receive a message from the outbox. Raises zmq.Again if none is queued."""
    packed = outbox.recv(NOW)
    return _unpack(packed) if packed else [b""]


class HeldFrame(NamedTuple):
    """A frame or piece that waits for a connection."""

    frame: bytes
    is_piece: bool
    expires_at_ms: int


@dataclass(slots=True)
class Connection:
    """A DEALER to a peer, and its monitor socket."""

    target: PeerAddress
    endpoint: str  # The resolved address. Empty until the name resolves.
    dealer: Socket
    monitor: Socket
    is_monitored: bool  # False for an inproc pipe or an invalid endpoint, which have no monitor events.
    is_up: bool = False
    bulk: Socket | None = None  # Carries pieces, so that they do not delay the frames on `dealer`.
    held: deque[HeldFrame] = field(default_factory=deque)
    handshakes: HandshakeWatch = field(default_factory=HandshakeWatch)

    def discard_expired(self, now_ms: int) -> None:
        while self.held and self.held[0].expires_at_ms <= now_ms:
            self.held.popleft()

    def close_bulk(self, linger_ms: int = 0) -> None:
        if self.bulk is not None:
            self.bulk.close(linger_ms)
            self.bulk = None


class Sender:
    """Sends frames to peers. Reads their addresses and the frames from `outbox`, and reports errors on `failures`."""

    def __init__(
        self, channels: Channels, *, process_id: bytes, resolver: NameResolver, port_keys: tuple[bytes, ...] = (b"",),
        clock: Callable[[], int] = monotonic.now_ms,
    ) -> None:  # fmt: skip
        """Create the channel ends. `port_keys` are the public keys to try in handshakes (see `security.curve`).

        Routing IDs start with `process_id` and are never reused, because a ROUTER could otherwise confuse a closing
        connection with its replacement.
        """
        self._context = channels.context
        self._process_id = process_id
        self._now_ms = clock
        self._connection_count = 0  # connections so far
        self._outbox = channels.source("outbox")
        self._failures = channels.sink("failures")
        self._resolver = resolver
        self._peers: dict[bytes, PeerAddress] = {}
        self._connections: dict[bytes, Connection] = {}
        self._port_keys = port_keys
        self._choices: defaultdict[bytes, KeyChoice] = defaultdict(partial(KeyChoice, len(port_keys)))  # by peer
        self._non_members: list[tuple[Socket, int]] = []  # Each socket with the time at which to close it.
        self._readiness = Readiness(self._outbox)
        self._readiness.watch(resolver.fd)
        self._full: Counter[bytes] = Counter()  # Frames dropped in this iteration, by peer.
        self._lost: set[bytes] = set()  # Peers found unreachable in this iteration.
        self._recheck_at_ms: int | None = None  # When to recheck connections. If None, only when the peers change.

    @property
    def has_input(self) -> bool:
        return self._readiness.has_input

    def run(self) -> None:
        """Run until an empty message closes the outbox."""
        try:
            while self.turn():
                pass
        finally:
            self._close()

    def turn(self) -> bool:
        """Run one event-loop iteration. Return False if the outbox is closed."""
        timeout_ms = NON_MEMBER_TIMEOUT_MS if self._non_members else None
        if self._recheck_at_ms is not None:
            timeout_ms = max(0, self._recheck_at_ms - self._now_ms())
        for ready in self._readiness.wait(timeout_ms):
            if isinstance(ready, int):
                self._resolver.poll()
                self._connect()
            elif ready is not self._outbox:
                self._on_monitor_event(ready)
        for parts in self._readiness.take(self._outbox, MESSAGES_MAX, _parts_of):
            if not parts[0]:
                return False
            self._handle(parts)
        if self._recheck_at_ms is not None and self._now_ms() >= self._recheck_at_ms:
            self._connect()
        while self._non_members and self._non_members[0][1] <= self._now_ms():
            self._non_members.pop(0)[0].close(0)
        if self._full or self._lost:
            self._report_failures()
        return True

    def _handle(self, parts: list[bytes]) -> None:
        """Handle one message from the outbox."""
        kind = parts[0]
        if kind == FRAMES:
            for peer, frame in zip(parts[1::2], parts[2::2], strict=True):
                self._send(peer, frame, is_piece=False)
        elif kind == PIECES:
            self._send(parts[1], parts[2], is_piece=True)
        elif kind == PEERS:
            self._peers = {peer.id.encode(): peer for peer in _peers.decode(parts[1])}
            self._connect()
        else:
            for port_key in self._port_keys:
                self._send_to_non_member(port_key, parts[1].decode(), parts[2])

    def _send(self, peer: bytes, frame: bytes, *, is_piece: bool) -> None:
        connection = self._connections.get(peer)
        if connection is None:
            if peer in self._peers:
                self._lost.add(peer)
        elif connection.is_monitored and not connection.is_up:
            self._hold(peer, connection, HeldFrame(frame, is_piece, self._now_ms() + HELD_MS_MAX))
        elif is_piece:
            self._send_piece(peer, connection, frame)
        else:
            self._send_frame(peer, connection, frame)

    def _hold(self, peer: bytes, connection: Connection, frame: HeldFrame) -> None:
        connection.discard_expired(self._now_ms())
        if len(connection.held) < SEND_HWM:
            connection.held.append(frame)
        else:
            self._full[peer] += 1

    def _send_held(self, peer: bytes, connection: Connection) -> None:
        connection.dealer.getsockopt(zmq.EVENTS)  # Lets the socket see a connection that has only just been made.
        connection.discard_expired(self._now_ms())
        while connection.held:
            held = connection.held.popleft()
            self._send(peer, held.frame, is_piece=held.is_piece)

    def _send_frame(self, peer: bytes, connection: Connection, frame: bytes) -> None:
        try:
            connection.dealer.send(frame, NOW)
        except zmq.Again:
            if connection.target.address.startswith("inproc:"):  # An inproc pipe closes without a monitor event.
                self._lost.add(peer)
            else:
                self._full[peer] += 1

    def _send_piece(self, peer: bytes, connection: Connection, piece: bytes) -> None:
        try:
            if connection.bulk is None:
                connection.bulk = external_socket(self._context, zmq.DEALER)
                set_options(connection.bulk, HEARTBEATS)  # Pings do not test this connection.
                set_curve_client(connection.bulk, self._port_keys[self._choices[peer].place])
                connect(connection.bulk, connection.endpoint)
            connection.bulk.send(piece, NOW)
        except zmq.ZMQError:  # The process has no descriptor left, or the queue is full of abandoned pieces.
            connection.close_bulk()
            self._full[peer] += 1

    def _report_failures(self) -> None:
        while self._full:
            peer, dropped = self._full.popitem()
            offer(self._failures, [FULL, peer, b"%d" % dropped])
        while self._lost:
            offer(self._failures, [LOST, self._lost.pop()])

    def _connect(self) -> None:
        """Ensure that there is exactly one main connection to each peer, at its latest known endpoint."""
        for peer in self._connections.keys() - self._peers.keys():
            self._disconnect(peer)
            self._choices.pop(peer, None)
        complete = True
        for peer, target in self._peers.items():
            connection = self._connections.get(peer)
            known = self._resolver.endpoints(target.address, reached=connection is not None and connection.is_up)
            endpoint = known[0] if known else ""
            if connection is None or (connection.target, connection.endpoint) != (target, endpoint):
                complete &= self._replace(peer, target, endpoint)
        self._recheck_at_ms = None if complete and not self._resolver.in_use else self._now_ms() + RECHECK_MS

    def _replace(self, peer: bytes, target: PeerAddress, endpoint: str) -> bool:
        """Open or replace the connection to a peer. Return False if no descriptor is available."""
        if peer in self._connections:
            self._disconnect(peer, LINGER_MS)  # Queued frames may be responses to the peer's new process.
        dealer = None
        try:
            dealer = external_socket(self._context, zmq.DEALER)
            set_curve_client(dealer, self._port_keys[self._choices[peer].place])
            dealer.immediate = True  # Discard the queue when the connection is lost.
            self._connection_count += 1
            dealer.routing_id = b"%s-%d" % (self._process_id, self._connection_count)
            monitor = open_monitor(dealer, WATCHED)
        except zmq.ZMQError:
            if dealer is not None:
                dealer.close(0)
            self._lost.add(peer)
            return False
        is_valid = connect(dealer, endpoint)  # Otherwise, sends report a full queue.
        is_monitored = is_valid and not endpoint.startswith("inproc:")
        self._connections[peer] = Connection(target, endpoint, dealer, monitor, is_monitored)
        self._readiness.watch(monitor)
        return True

    def _disconnect(self, peer: bytes, linger_ms: int = 0) -> None:
        connection = self._connections.pop(peer)
        self._readiness.unwatch(connection.monitor)
        close_monitored(connection.dealer, connection.monitor, linger_ms)
        connection.close_bulk(linger_ms)

    def _on_monitor_event(self, monitor: Socket) -> None:
        peer = next((peer for peer, each in self._connections.items() if each.monitor is monitor), None)
        if peer is None:  # the connection has just been replaced
            return
        connection, choice = self._connections[peer], self._choices[peer]
        for parts in self._readiness.take(monitor, MESSAGES_MAX):
            if not (event := connection.handshakes.event_of(parts[0], self._now_ms())):
                continue
            connection.is_up = event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if connection.is_up:
                choice.on_success()
                self._send_held(peer, connection)
                continue
            self._lost.add(peer)
            connection.close_bulk()  # Its queued pieces must not be delivered after a reconnection.
            if is_key_rejected(event, self._port_keys[choice.place]):
                self._on_key_rejected(peer, connection.target, connection.endpoint)
                return

    def _on_key_rejected(self, peer: bytes, target: PeerAddress, endpoint: str) -> None:
        """Handle a rejected handshake by trying the next key, or by scheduling a retry if all keys have failed.

        ZeroMQ does not reconnect automatically if only one side encrypts.
        """
        choice = self._choices[peer]
        if not choice.on_failure() and self._replace(peer, target, endpoint):
            return
        if peer in self._connections:
            self._disconnect(peer)
        self._recheck_at_ms = self._now_ms() + KEY_RETRY_MS
        if choice.is_first_failed_cycle:
            offer(self._failures, [KEY_REJECTED, peer, target.address.encode()])

    def _send_to_non_member(self, port_key: bytes, address: str, frame: bytes) -> None:
        """Send a frame over a temporary connection. The frame is dropped if the host name is not resolved yet."""
        if len(self._non_members) >= NON_MEMBERS_MAX:
            self._non_members.pop(0)[0].close(0)
        try:
            dealer = external_socket(self._context, zmq.DEALER)
        except zmq.ZMQError:  # out of descriptors
            return
        set_curve_client(dealer, port_key)
        for endpoint in self._resolver.endpoints(address)[:1]:
            connect(dealer, endpoint)
        if not offer(dealer, [frame]):
            dealer.close(0)
            return
        self._non_members.append((dealer, self._now_ms() + NON_MEMBER_TIMEOUT_MS))

    def _close(self) -> None:
        for peer in list(self._connections):
            self._disconnect(peer, LINGER_MS)
        for dealer, _ in self._non_members:
            dealer.close(0)
        self._outbox.close(0)
        self._failures.close(0)
