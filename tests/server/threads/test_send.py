"""The send thread keeps one connection per peer and never blocks."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait
from typing import Any

import pytest
import zmq
from support.clusters import WITHIN_S, eventually, leak_checked_context, open_sockets
from support.dns import FakeDns

from zdynamo.cli.devtools.local_cluster import _is_free, free_ports
from zdynamo.common.system.resolver import RETRY_S, LookUp, NameResolver
from zdynamo.server.threads import send
from zdynamo.server.threads.channels import Channels, Socket, offer, waiting
from zdynamo.server.threads.send import PeerAddress, Sender

NO_ADDRESSES = [
    "",
    "nonsense",
    "127.0.0.1x7401",
    "127.0.0.1:port",
    "127.0.0.1:99999999",
    "://",
    "ftp://a:1",
    "a\x00b:1",
]


class SenderHarness:
    def __init__(self, context: zmq.Context[Any], resolver: NameResolver) -> None:
        channels = Channels(context, "a")
        self.outbox, self.evidence = channels.sink("outbox"), channels.source("failures")
        sending = Sender(channels, process_id=b"process-a", resolver=resolver)
        self.thread = threading.Thread(target=sending.run)
        self.thread.start()

    def connect(self, *peers: PeerAddress) -> None:
        self.outbox.send(send.pack([send.PEERS, send.encode_peers(list(peers))]))

    def send(self, *peers_and_frames: bytes) -> None:
        self.outbox.send(send.pack([send.FRAMES, *peers_and_frames]))

    def stop(self) -> None:
        offer(self.outbox, [b""])
        self.thread.join(WITHIN_S)
        self.outbox.close(0)
        self.evidence.close(0)


@contextmanager
def sending(context: zmq.Context[Any], look_up: LookUp | None = None, source: str = "") -> Iterator[SenderHarness]:
    each = SenderHarness(context, NameResolver(look_up or FakeDns({}), source=source))
    try:
        yield each
    finally:
        each.stop()


@contextmanager
def peer(context: zmq.Context[Any], address: str, rcvhwm: int = 1_000) -> Iterator[Socket]:
    router = context.socket(zmq.ROUTER)
    router.linger, router.rcvhwm = 0, rcvhwm
    router.rcvtimeo = int(WITHIN_S * 1000)
    router.bind(address)
    try:
        yield router
    finally:
        router.close(0)


def test_frames_reach_their_recipient_and_identify_the_sending_process() -> None:
    with (
        leak_checked_context() as context,
        peer(context, "inproc://b") as b,
        peer(context, "inproc://c") as c,
        sending(context) as node,
    ):
        node.connect(PeerAddress("b", 1, "inproc://b"), PeerAddress("c", 1, "inproc://c"))
        node.send(b"b", b"for b", b"c", b"for c", b"b", b"more for b")
        received = [b.recv_multipart(), b.recv_multipart(), c.recv_multipart()]

    assert [frame for _, frame in received] == [b"for b", b"more for b", b"for c"]
    assert all(sender_id.startswith(b"process-a") for sender_id, _ in received)


def test_frames_for_unknown_peers_are_dropped() -> None:
    with leak_checked_context() as context, peer(context, "inproc://b") as b, sending(context) as node:
        node.connect(PeerAddress("b", 1, "inproc://b"))
        node.send(b"nobody", b"lost", b"b", b"for b")

        assert b.recv_multipart()[1] == b"for b"


def test_a_peer_at_another_address_gets_a_new_connection() -> None:
    with (
        leak_checked_context() as context,
        peer(context, "inproc://b1"),
        peer(context, "inproc://b2") as new,
        sending(context) as node,
    ):
        node.connect(PeerAddress("b", 1, "inproc://b1"))
        node.connect(PeerAddress("b", 1, "inproc://b2"))
        node.send(b"b", b"hello")

        assert new.recv_multipart()[1] == b"hello"


@pytest.mark.slow
def test_frames_sent_before_a_reconnect_still_arrive() -> None:
    frames = [b"%d" % number + bytes(200_000) for number in range(100)]
    with leak_checked_context() as context, peer(context, "tcp://127.0.0.1:*") as b, sending(context) as node:
        address = b.last_endpoint.decode()
        node.connect(PeerAddress("b", 1, address))
        node.send(b"b", b"first")
        b.recv_multipart()

        node.send(*(part for frame in frames for part in (b"b", frame)))
        node.connect(PeerAddress("b", 2, address))

        assert [b.recv_multipart()[1] for _ in frames] == frames


def test_a_peer_in_another_generation_gets_a_new_connection() -> None:
    with leak_checked_context() as context, sending(context) as node:
        with peer(context, "tcp://127.0.0.1:*") as b:
            address = b.last_endpoint.decode()
            node.connect(PeerAddress("b", 1, address))
            node.send(b"b", b"first")
            first = b.recv_multipart()[1]
        with peer(context, "tcp://127.0.0.1:*") as b:
            node.connect(PeerAddress("b", 2, b.last_endpoint.decode()))
            node.send(b"b", b"second")
            second = b.recv_multipart()[1]

    assert (first, second) == (b"first", b"second")


def test_connections_use_the_configured_source_address() -> None:
    with (
        leak_checked_context() as context,
        peer(context, "tcp://127.0.0.1:*") as b,
        sending(context, source="127.0.0.77") as node,
    ):
        node.connect(PeerAddress("b", 1, b.last_endpoint.decode().removeprefix("tcp://")))
        node.send(b"b", b"for b")
        _, frame = b.recv_multipart(copy=False)

    assert frame.get("Peer-Address") == "127.0.0.77"


def test_a_peer_is_reached_by_name_while_another_lookup_stalls() -> None:
    with (
        leak_checked_context() as context,
        peer(context, "tcp://127.0.0.2:*") as b,
        FakeDns({"b.test": ["127.0.0.2"]}) as server,
        sending(context, server) as node,
    ):
        server.stalled = {"c.test"}
        node.connect(PeerAddress("c", 1, "c.test:7401"), PeerAddress("b", 1, f"b.test:{port_of(b)}"))

        def arrives() -> bool:
            node.send(b"c", b"for c", b"b", b"for b")
            return bool(b.poll(10))

        assert eventually(arrives)
        assert [b"full", b"c"] in [parts[:2] for parts in waiting(node.evidence, 100)]


@pytest.mark.slow
def test_a_connection_follows_a_dns_change() -> None:
    with (
        leak_checked_context() as context,
        FakeDns({"b.test": ["127.0.0.2"]}) as server,
        sending(context, server) as node,
    ):
        with peer(context, "tcp://127.0.0.2:*") as b:
            port = port_of(b)
            node.connect(PeerAddress("b", 1, f"b.test:{port}"))
            eventually(lambda: node.send(b"b", b"x") or b.poll(10))
        with peer(context, f"tcp://127.0.0.3:{port}") as b:
            server.table["b.test"] = ["127.0.0.3"]

            assert eventually(lambda: node.send(b"b", b"x") or b.poll(10))


def test_a_replaced_connection_may_have_a_monitor_event_in_the_same_turn() -> None:
    now_s = 0.0
    with leak_checked_context() as context, FakeDns({"b.test": ["127.0.0.2"]}) as server:
        channels = Channels(context, "a")
        orders, told = channels.sink("outbox"), channels.source("failures")
        resolver = NameResolver(server, clock=lambda: now_s)
        sending = Sender(channels, process_id=b"a", resolver=resolver)
        with peer(context, "tcp://127.0.0.2:*") as b:
            address = f"b.test:{port_of(b)}"
            orders.send(send.pack([send.PEERS, send.encode_peers([PeerAddress("b", 1, address)])]))
            sending.turn()
            wait([resolver.fd], WITHIN_S)
            with b.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED) as handshakes:
                sending.turn()
                assert handshakes.poll(WITHIN_S * 1000)  # The sender's monitor has an event too.
                b.disable_monitor()

            with peer(context, f"tcp://127.0.0.3:{port_of(b)}"):
                server.table["b.test"] = ["127.0.0.3"]
                now_s += RETRY_S
                resolver.endpoints(address)
                wait([resolver.fd], WITHIN_S)
                goes_on = sending.turn()

        orders.send(b"")
        sending.run()
        for socket in (orders, told):
            socket.close(0)

    assert goes_on


@pytest.mark.parametrize("kind", [send.FRAMES, send.PIECES])
def test_a_frame_that_waited_too_long_for_a_connection_is_never_delivered(kind: bytes) -> None:
    now_ms, address = 0, f"tcp://127.0.0.1:{free_ports(1)}"
    with leak_checked_context() as context:
        channels = Channels(context, "a")
        orders, told = channels.sink("outbox"), channels.source("failures")
        sender = Sender(channels, process_id=b"a", resolver=NameResolver(FakeDns({})), clock=lambda: now_ms)
        orders.send(send.pack([send.PEERS, send.encode_peers([PeerAddress("b", 1, address)])]))
        sender.turn()
        for frame in (b"stale", b"recent"):
            orders.send(send.pack([kind, b"b", frame]))
            sender.turn()
            now_ms += send.HELD_MS_MAX // 2

        with peer(context, address) as b:
            while sender._connections[b"b"].held:  # Each turn waits for one event of the connection.
                sender.turn()
            first = b.recv_multipart()[1]

        orders.send(b"")
        sender.run()
        for socket in (orders, told):
            socket.close(0)

    assert first == b"recent"


def test_frames_queued_on_a_lost_connection_are_not_delivered_on_the_next() -> None:
    port = free_ports(1)
    address = f"tcp://127.0.0.1:{port}"
    with leak_checked_context() as context, sending(context) as node:
        with peer(context, address, rcvhwm=1) as b:
            node.connect(PeerAddress("b", 1, address))
            node.send(*[b"b", bytes(100_000)] * 100)
            b.recv_multipart()
        assert eventually(lambda: list(waiting(node.evidence, 10)))
        eventually(lambda: _is_free(port))

        with peer(context, address) as b:
            node.send(b"b", b"recent")

            assert b.recv_multipart()[1] == b"recent"


def port_of(bound: Socket) -> str:
    return bound.last_endpoint.decode().rpartition(":")[2]


def test_a_full_queue_reports_dropped_frames_and_does_not_block_other_peers() -> None:
    with leak_checked_context() as context, peer(context, "inproc://b") as b, sending(context) as node:
        node.connect(PeerAddress("gone", 1, "tcp://127.0.0.1:1"), PeerAddress("b", 1, "inproc://b"))
        for _ in range(1500):
            node.send(b"gone", b"x")
        node.send(b"b", b"for b")

        assert b.recv_multipart()[1] == b"for b"
        told: list[list[bytes]] = []
        eventually(lambda: told.extend(waiting(node.evidence, 1500)) or sum(int(parts[2]) for parts in told) == 500)
        assert {tuple(parts[:2]) for parts in told} == {(b"full", b"gone")}


def test_a_lost_connection_is_reported() -> None:
    with leak_checked_context() as context, sending(context) as node:
        with peer(context, "tcp://127.0.0.1:*") as b:
            node.connect(PeerAddress("b", 1, b.last_endpoint.decode()))
            node.send(b"b", b"x")
            b.recv_multipart()

        assert eventually(lambda: list(waiting(node.evidence, 10))) == [[b"lost", b"b"]]


def test_sending_to_a_stopped_inproc_peer_reports_it_lost() -> None:
    with leak_checked_context() as context, sending(context) as node:
        with peer(context, "inproc://b") as b:
            node.connect(PeerAddress("b", 1, "inproc://b"))
            node.send(b"b", b"x")
            b.recv_multipart()

        def told() -> list[list[bytes]]:
            node.send(b"b", b"in vain")  # The first frame may still enter the closing pipe.
            return list(waiting(node.evidence, 10))

        assert eventually(told)[0] == [b"lost", b"b"]


@pytest.mark.slow
def test_the_thread_survives_descriptor_exhaustion_and_connects_later() -> None:
    with leak_checked_context() as context:
        context.set(zmq.MAX_SOCKETS, 20)
        with peer(context, "inproc://b") as b, peer(context, "inproc://c") as c, sending(context) as node:
            node.connect(PeerAddress("c", 1, "inproc://c"))
            node.send(b"c", b"first")
            first = c.recv_multipart()[1]
            taken = all_that_there_are(context)
            node.connect(PeerAddress("c", 1, "inproc://c"), PeerAddress("b", 1, "inproc://b"))
            told = eventually(lambda: list(waiting(node.evidence, 10)))
            node.outbox.send(send.pack([send.NON_MEMBER, b"inproc://b", b"refused"]))
            node.send(b"c", b"second")
            second = c.recv_multipart()[1]
            for each in taken:
                each.close(0)

            def arrives() -> bool:
                node.send(b"b", b"for b")
                return bool(b.poll(10))

            assert (first, told, second) == (b"first", [[b"lost", b"b"]], b"second")
            assert eventually(arrives)


def all_that_there_are(context: zmq.Context[Any]) -> list[Socket]:
    taken: list[Socket] = []
    with suppress(zmq.ZMQError):
        while True:
            taken.append(context.socket(zmq.PAIR))
    return taken


@pytest.mark.parametrize("address", NO_ADDRESSES)
def test_an_invalid_peer_address_does_not_affect_other_peers(address: str) -> None:
    with leak_checked_context() as context, peer(context, "inproc://b") as b, sending(context) as node:
        node.connect(PeerAddress("bad", 1, address), PeerAddress("b", 1, "inproc://b"))
        node.connect(PeerAddress("bad", 1, address), PeerAddress("b", 1, "inproc://b"))
        node.send(b"bad", b"lost", b"b", b"for b")

        assert b.recv_multipart()[1] == b"for b"


@pytest.mark.parametrize("address", NO_ADDRESSES)
def test_an_invalid_non_member_address_is_tolerated(address: str) -> None:
    with leak_checked_context() as context, peer(context, "inproc://b") as b, sending(context) as node:
        node.connect(PeerAddress("b", 1, "inproc://b"))
        for _ in range(20):
            node.outbox.send(send.pack([send.NON_MEMBER, address.encode(), b"refused"]))
        node.send(b"b", b"for b")

        assert b.recv_multipart()[1] == b"for b"


def test_sending_to_a_non_member_does_not_block() -> None:
    with leak_checked_context() as context, peer(context, "inproc://outside") as non_member, sending(context) as node:
        node.outbox.send(send.pack([send.NON_MEMBER, b"inproc://outside", b"refused"]))

        assert non_member.recv_multipart()[1] == b"refused"


def test_the_thread_stops_when_its_outbox_closes_even_if_peers_are_gone() -> None:
    with leak_checked_context() as context, sending(context) as node:
        node.connect(PeerAddress("gone", 1, "tcp://127.0.0.1:1"))
        node.send(b"gone", b"x")

        offer(node.outbox, [b""])
        node.thread.join(WITHIN_S)

        assert not node.thread.is_alive()


def test_connections_to_non_members_are_bounded_and_close_after_their_timeout() -> None:
    now_ms = 0
    with leak_checked_context() as context, peer(context, "inproc://outside") as non_member:
        channels = Channels(context, "a")
        outbox, failures = channels.sink("outbox"), channels.source("failures")
        sender = Sender(channels, process_id=b"a", resolver=NameResolver(FakeDns({})), clock=lambda: now_ms)

        def connections_after(*parts: bytes) -> int:
            outbox.send(send.pack(list(parts)))
            sender.turn()
            return [socket.type for socket in open_sockets(context)].count(zmq.DEALER)

        counts, received = [], []
        for _ in range(2):
            for _ in range(send.NON_MEMBERS_MAX + 1):
                counts.append(connections_after(send.NON_MEMBER, b"inproc://outside", b"refused"))
                received.append(non_member.recv_multipart()[1])
            now_ms += send.NON_MEMBER_TIMEOUT_MS
            counts.append(connections_after(send.FRAMES))
        offer(outbox, [b""])
        sender.run()
        outbox.close(0)
        failures.close(0)

    assert counts == [*range(1, send.NON_MEMBERS_MAX + 1), send.NON_MEMBERS_MAX, 0] * 2
    assert received == [b"refused"] * 2 * (send.NON_MEMBERS_MAX + 1)
