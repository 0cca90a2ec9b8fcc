"""The send thread: a main DEALER for each peer and, once needed, a bulk DEALER. It never waits for a peer."""

from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import partial
from struct import unpack_from

import msgspec
import zmq

from zdynamo.protocol.cluster import NodeId
from zdynamo.security.curve import TURNED_AWAY as FAILED
from zdynamo.security.curve import KeyChoice, is_for_the_key, set_curve_client
from zdynamo.server.clock import now
from zdynamo.server.net.sockets import STRANGE_MS, border, connect
from zdynamo.server.threads.channels import LINGER_MS, NOW, Channels, Readiness, Socket, frames_of, offer
from zdynamo.system.connections import HEARTBEATS, set_options
from zdynamo.system.resolver import NameResolver

PEERS, FRAMES, PIECES, STRANGER = b"p", b"f", b"b", b"s"  # on the outbox
FULL, LOST = b"full", b"lost"  # as evidence: the queue to a peer has no room, its connection is gone
TURNED_AWAY = b"away"  # as evidence: a peer has another key, or none
STRANGERS_MAX = 8  # connections to strangers at a time; the oldest makes room
STRANGER_MS = 2_000  # that a message to a stranger has to get through
LOOK_MS = 1_000  # between two looks at where peers are, if they have names or there was no descriptor for one
WATCHED = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | FAILED
MESSAGES_MAX = 256  # taken from one socket in a row


class PeerAddress(msgspec.Struct, array_like=True, frozen=True):
    """Where to connect to for a peer; another generation or address is another connection."""

    id: NodeId
    generation: int
    address: str


_peers = msgspec.msgpack.Decoder(list[PeerAddress])
encode_peers = msgspec.msgpack.Encoder().encode


@dataclass(slots=True)
class Connection:
    """A DEALER to a peer, and the socket that tells of its connection."""

    target: PeerAddress
    endpoint: str  # where its address has led; "" while its name is not known
    dealer: Socket
    monitor: Socket
    is_up: bool = False
    bulk: Socket | None = None  # Carries pieces, so that they do not delay the frames on `dealer`.

    def close_bulk(self, linger_ms: int = 0) -> None:
        if self.bulk is not None:
            self.bulk.close(linger_ms)
            self.bulk = None


class Sender:
    """Owns the DEALERs. `outbox` says whom to connect to and what to send; `evidence` tells who cannot be reached."""

    def __init__(
        self, channels: Channels, *, process_id: bytes, resolver: NameResolver, port_keys: tuple[bytes, ...] = (b"",)
    ) -> None:
        """`process_id`: of this process. Routing ids begin with it and are never used twice, or a ROUTER could take a
        connection that is just closing for the one that has just been made. `port_keys`: to knock with, see
        `security.curve`.
        """
        self._context = channels.context
        self._process_id = process_id
        self._made = 0  # connections so far
        self._outbox = channels.source("outbox")
        self._evidence = channels.sink("evidence")
        self._resolver = resolver
        self._peers: dict[bytes, PeerAddress] = {}
        self._connections: dict[bytes, Connection] = {}
        self._port_keys = port_keys
        self._choices: defaultdict[bytes, KeyChoice] = defaultdict(partial(KeyChoice, len(port_keys)))  # by peer
        self._strangers: list[tuple[Socket, int]] = []  # with the time they are closed at
        self._readiness = Readiness(self._outbox)
        self._readiness.watch(resolver.fd)
        self._full: Counter[bytes] = Counter()  # frames that the queue to a peer had no room for in this turn
        self._lost: set[bytes] = set()  # peers that could not be reached in this turn
        self._look_at_ms: int | None = None  # when to look again at where peers are; None: when others are wanted

    def run(self) -> None:
        """Until the outbox says that it is closed (an empty message)."""
        try:
            while self.turn():
                pass
        finally:
            self._close()

    def turn(self) -> bool:
        """Wait for something to do, and do it. False: the outbox is closed."""
        timeout_ms = STRANGER_MS if self._strangers else None
        if self._look_at_ms is not None:
            timeout_ms = max(0, self._look_at_ms - now().monotonic_ms)
        for ready in self._readiness.wait(timeout_ms):
            if isinstance(ready, int):
                self._resolver.news()
                self._connect()
            elif ready is not self._outbox:
                self._connection_event(ready)
        for parts in self._readiness.take(self._outbox, MESSAGES_MAX, frames_of):
            if not parts[0].bytes:
                return False
            self._take(parts)
        now_ms = now().monotonic_ms
        if self._look_at_ms is not None and now_ms >= self._look_at_ms:
            self._connect()
        while self._strangers and self._strangers[0][1] <= now_ms:
            self._strangers.pop(0)[0].close(0)
        self._tell()
        return True

    def _take(self, parts: list[zmq.Frame]) -> None:
        """A message of the outbox."""
        kind = parts[0].bytes
        if kind == FRAMES:
            for peer, frame in zip(parts[1::2], parts[2::2], strict=True):
                self._send(peer.bytes, frame)
        elif kind == PIECES:
            self._send_piece(parts[1].bytes, parts[2])
        elif kind == PEERS:
            self._peers = {peer.id.encode(): peer for peer in _peers.decode(parts[1].bytes)}
            self._connect()
        else:
            self._send_stranger(parts[1].bytes.decode(), parts[2].bytes)

    def _send(self, peer: bytes, frame: zmq.Frame) -> None:
        connection = self._connections.get(peer)
        if connection is None:
            if peer in self._peers:
                self._lost.add(peer)
            return
        try:
            connection.dealer.send(frame, NOW, copy=False)
        except zmq.Again:
            if connection.target.address.startswith("inproc:"):  # its pipe goes with the peer, and nobody tells
                self._lost.add(peer)
            else:
                self._full[peer] += 1

    def _send_piece(self, peer: bytes, piece: zmq.Frame) -> None:
        connection = self._connections.get(peer)
        if connection is None:
            self._send(peer, piece)  # Reports the peer as lost.
            return
        try:
            if connection.bulk is None:
                connection.bulk = border(self._context, zmq.DEALER)
                set_options(connection.bulk, HEARTBEATS)  # Pings do not test this connection.
                set_curve_client(connection.bulk, self._port_keys[self._choices[peer].place])
                connect(connection.bulk, connection.endpoint)
            connection.bulk.send(piece, NOW, copy=False)
        except zmq.ZMQError:  # The process has no descriptor left, or the queue is full of abandoned pieces.
            connection.close_bulk()
            self._full[peer] += 1

    def _tell(self) -> None:
        while self._full:
            peer, dropped = self._full.popitem()
            offer(self._evidence, [FULL, peer, b"%d" % dropped])
        while self._lost:
            offer(self._evidence, [LOST, self._lost.pop()])

    def _connect(self) -> None:
        """One connection to each peer, where it is now as far as is known."""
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
        self._look_at_ms = None if complete and not self._resolver.in_use else now().monotonic_ms + LOOK_MS

    def _replace(self, peer: bytes, target: PeerAddress, endpoint: str) -> bool:
        """False if there is no descriptor for a new connection."""
        if peer in self._connections:
            self._disconnect(peer, LINGER_MS)  # the process that is there by now may have asked for what is on its way
        dealer = None
        try:
            dealer = border(self._context, zmq.DEALER)
            set_curve_client(dealer, self._port_keys[self._choices[peer].place])
            self._made += 1
            dealer.routing_id = b"%s-%d" % (self._process_id, self._made)
            monitor = dealer.get_monitor_socket(WATCHED)
        except zmq.ZMQError:
            if dealer is not None:
                dealer.close(0)
            self._lost.add(peer)
            return False
        monitor.linger = 0
        connect(dealer, endpoint)  # one that is not connected always has a full queue
        self._connections[peer] = Connection(target, endpoint, dealer, monitor)
        self._readiness.watch(monitor)
        return True

    def _disconnect(self, peer: bytes, linger_ms: int = 0) -> None:
        connection = self._connections.pop(peer)
        self._readiness.forget(connection.monitor)
        connection.dealer.disable_monitor()
        connection.monitor.close(0)
        connection.dealer.close(linger_ms)
        connection.close_bulk(linger_ms)

    def _connection_event(self, monitor: Socket) -> None:
        peer = next((peer for peer, each in self._connections.items() if each.monitor is monitor), None)
        if peer is None:  # the connection has just been replaced
            return
        connection, choice = self._connections[peer], self._choices[peer]
        for parts in self._readiness.take(monitor, MESSAGES_MAX):
            event = unpack_from("=H", parts[0])[0]
            connection.is_up = event == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if connection.is_up:
                choice.fits()
                continue
            self._lost.add(peer)
            connection.close_bulk()  # Its queued pieces must not be delivered after a reconnection.
            if is_for_the_key(event, self._port_keys[choice.place]):
                self._turned_away(peer, connection.target, connection.endpoint)
                return

    def _turned_away(self, peer: bytes, target: PeerAddress, endpoint: str) -> None:
        """Another key may fit. ZeroMQ would not try again by itself where only one side encrypts."""
        choice = self._choices[peer]
        if not choice.misses() and self._replace(peer, target, endpoint):
            return
        if peer in self._connections:
            self._disconnect(peer)
        self._look_at_ms = now().monotonic_ms + STRANGE_MS
        if choice.is_news:
            offer(self._evidence, [TURNED_AWAY, peer, target.address.encode()])

    def _send_stranger(self, address: str, frame: bytes) -> None:
        """Lost if its name has to be looked up first: a stranger that is still there is told again."""
        for port_key in self._port_keys:
            self._send_stranger_with(port_key, address, frame)

    def _send_stranger_with(self, port_key: bytes, address: str, frame: bytes) -> None:
        if len(self._strangers) >= STRANGERS_MAX:
            self._strangers.pop(0)[0].close(0)
        try:
            dealer = border(self._context, zmq.DEALER)
        except zmq.ZMQError:  # out of descriptors
            return
        set_curve_client(dealer, port_key)
        for endpoint in self._resolver.endpoints(address)[:1]:
            connect(dealer, endpoint)
        try:
            dealer.send(frame, NOW)
        except zmq.Again:
            dealer.close(0)
            return
        self._strangers.append((dealer, now().monotonic_ms + STRANGER_MS))

    def _close(self) -> None:
        for peer in list(self._connections):
            self._disconnect(peer, LINGER_MS)
        for dealer, _ in self._strangers:
            dealer.close(0)
        self._outbox.close(0)
        self._evidence.close(0)
