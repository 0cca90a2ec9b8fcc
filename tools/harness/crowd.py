"""Simulated members that connect to one real node over separate connections.

They send the messages of an idle cluster at the usual rates. They own no data and mirror the node's view.
"""

import os
import time
from typing import Any, Self

import zmq

from zdynamo.admin.rpc import topology_of
from zdynamo.core.membership.member_table import MemberTable
from zdynamo.core.settings import MembershipTiming
from zdynamo.devtools.local_cluster import HOST
from zdynamo.protocol import codec
from zdynamo.protocol.cluster import Addresses, MemberRecord
from zdynamo.protocol.gossip import Heartbeat
from zdynamo.protocol.levels import NEWEST_LEVEL, OLDEST_LEVEL
from zdynamo.protocol.peer import Frame, Hello, PeerMessage, Ping, Pong, Table

JOINS_APART_S = 0.02
WAIT_MS = 1
SOCKETS_EACH = 3


class Crowd:
    """Simulated members that join on entering the context and are responsive only while `live` runs."""

    def __init__(self, address: str, members: int, timing: MembershipTiming) -> None:
        """Create members for the single node at the client address `address`. Raises: Unreachable, Refused."""
        self._timing = timing
        self._topology = topology_of(address, deadline_ms=5_000)
        self._node = self._topology.members[0].record
        self._table = MemberTable([self._node])
        self._context = zmq.Context()
        self._context.set(zmq.MAX_SOCKETS, SOCKETS_EACH * members + 10)
        self._from_node = self._context.socket(zmq.ROUTER)  # Shared by all members.
        self._pubs, self._dealers, self._subs = (
            [self._context.socket(kind) for _ in range(members)] for kind in (zmq.PUB, zmq.DEALER, zmq.SUB)
        )
        self._members = [self._new_member(number) for number in range(members)]
        self._places = {member.id: place for place, member in enumerate(self._members)}
        self._began_s = time.monotonic()
        self._said: dict[type, int] = {Heartbeat: 0, Ping: 0, Table: 0}  # Messages sent by all members, by type.

    def __enter__(self) -> Self:
        for dealer, sub in zip(self._dealers, self._subs, strict=True):
            dealer.connect(f"tcp://{self._node.addresses.peer}")
            sub.subscribe(b"")  # Never read: the members need no gossip, and the queue is large enough.
            sub.connect(f"tcp://{self._node.addresses.gossip}")
        for place, member in enumerate(self._members):
            self._table.merge([member])  # Mirror the node's next table update.
            self._greet(place, heard=0)
            self.live(JOINS_APART_S)
        return self

    def __exit__(self, *_: object) -> None:
        self._context.destroy(linger=0)

    def live(self, seconds: float) -> None:
        """Send periodic messages and respond to the node for `seconds`."""
        until_s = time.monotonic() + seconds
        while time.monotonic() < until_s:
            self._from_node.poll(WAIT_MS)
            while self._from_node.poll(0):
                self._answer(codec.decode_frame(self._from_node.recv_multipart()[-1]))
            self._speak()

    def _answer(self, frame: Frame) -> None:
        place = self._places[frame.to]
        for message in frame.messages:
            match message:
                case Ping(number):
                    self._send(place, Pong(number))
                case Hello(heard_generation=0):
                    self._greet(place, heard=self._node.generation)
                case Table(answer=True):
                    self._send(place, Table(self._table.records, self._topology.layout, answer=False))

    def _speak(self) -> None:
        """Send the periodic messages that are due, staggered evenly over the members."""
        timing, layout = self._timing, self._topology.layout
        for place in self._due(Heartbeat, timing.heartbeat_ms):
            me = self._members[place]
            heartbeat = Heartbeat(self._topology.cluster, me.id, me.process_id, self._table.digest, layout.digest)
            self._pubs[place].send(codec.encode(heartbeat))
        for place in self._due(Ping, timing.ping_ms):
            self._send(place, Ping(self._said[Ping]))
        for place in self._due(Table, timing.exchange_ms * len(self._members)):  # One member per exchange interval.
            self._send(place, Table(self._table.records, layout, answer=True))

    def _due(self, kind: type, every_ms: int) -> list[int]:
        """Advance the schedule and return the indexes of members due to send `kind`, each once per `every_ms`."""
        count, said = len(self._members), self._said[kind]
        self._said[kind] = int((time.monotonic() - self._began_s) * 1_000 * count / every_ms)
        return [turn % count for turn in range(said, self._said[kind])]

    def _greet(self, place: int, heard: int) -> None:
        """Send a Hello. `heard` is the node's generation if this member has received its Hello, otherwise 0."""
        me, node, constants = self._members[place], self._node, self._topology.constants
        hello = Hello(OLDEST_LEVEL, NEWEST_LEVEL, me, constants, heard, node.addresses.client)
        self._send(place, hello)

    def _send(self, place: int, message: PeerMessage) -> None:
        me, node = self._members[place], self._node
        frame = Frame(self._topology.cluster, me.id, me.generation, node.id, node.generation, (message,))
        self._dealers[place].send(codec.encode(frame))

    def _new_member(self, number: int) -> MemberRecord:
        addresses = Addresses(f"{HOST}:{number + 1}", _bound(self._from_node), _bound(self._pubs[number]), "")
        process_id, started_ms = os.urandom(8).hex(), time.time_ns() // 1_000_000
        return MemberRecord(
            os.urandom(8).hex(), 1, f"member{number}", 1, process_id, started_ms, addresses, "", 1, "waiting"
        )


def _bound(socket: "zmq.Socket[Any]") -> str:
    """Bind the socket to an additional free port and return the address."""
    socket.bind(f"tcp://{HOST}:*")
    return socket.getsockopt_string(zmq.LAST_ENDPOINT).removeprefix("tcp://")
