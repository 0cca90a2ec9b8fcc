"""The router thread exchanges gossip, publishes views and tolerates invalid input."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import pytest
import zmq
from msgspec.structs import replace
from support.clusters import WITHIN_S, eventually, leak_checked_context, open_sockets
from support.dns import FakeDns

from zdynamo.common.system.resolver import LookUp, NameResolver
from zdynamo.core.events import ToRouter
from zdynamo.core.membership.events import Profile, SavedMembership
from zdynamo.core.membership.membership import Membership
from zdynamo.core.settings import MembershipTiming
from zdynamo.errors import StoreFailed
from zdynamo.protocol import codec
from zdynamo.protocol.cluster import Addresses, Constants, MemberRecord
from zdynamo.protocol.gossip import Heartbeat, Rumor, heartbeat_topic, topics_for
from zdynamo.protocol.internal import View
from zdynamo.protocol.keyspace import HASH_VERSION
from zdynamo.protocol.layouts import Ballot, LayoutPrepare, LayoutPromise
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.protocol.peer import Hello, Table
from zdynamo.server.clock import now
from zdynamo.server.log import Log
from zdynamo.server.net.seeds import SEEDS_MAX
from zdynamo.server.net.sockets import external_socket
from zdynamo.server.threads import router
from zdynamo.server.threads.channels import CAPACITY, Channels, Socket, offer, waiting
from zdynamo.server.threads.router import STOP, Router

# The cluster stays in the forming state, and so reacts to other clusters.
CONSTANTS = Constants(16, 3, HASH_VERSION, min_members=9)
GOSSIP_BYTES_MAX = 2**20
FAST = MembershipTiming(heartbeat_ms=10)


class RouterHarness:
    """The router thread of a bootstrapping node, and a peer's PUB socket to which it subscribes."""

    def __init__(
        self, context: zmq.Context[Any], resolver: NameResolver, save: Any = None, log: Log | None = None
    ) -> None:
        channels = Channels(context, "a")
        self.news, self.views, self.mail = channels.sink("news"), channels.source("views"), channels.source("mail")
        pub, sub = (
            external_socket(context, zmq.PUB),
            external_socket(context, zmq.SUB, message_bytes_max=GOSSIP_BYTES_MAX),
        )
        sub.setsockopt(zmq.SUBSCRIBE, b"")
        pub.bind("inproc://a-gossip")
        self.peer = external_socket(context, zmq.PUB)
        self.peer.bind("inproc://b-gossip")
        self.listener = external_socket(context, zmq.SUB)
        self.listener.setsockopt(zmq.SUBSCRIBE, b"")
        self.listener.connect("inproc://a-gossip")
        profile = Profile(
            name="a", addresses=Addresses("a:1", "a:2", "inproc://a-gossip", ""), zone="", weight=1, seeds=(),
            found=True, constants=CONSTANTS,
        )  # fmt: skip
        membership = Membership(saved=SavedMembership(), profile=profile, timing=FAST, random=Random(1), now=now())
        routing = Router(
            membership, channels, pub=pub, subs=[sub], save=save or (lambda saved: None), log=log or Log("a"),
            resolver=resolver, is_cut_from=lambda sender: sender == "cut-off",
        )  # fmt: skip
        self.thread = threading.Thread(target=routing.run)
        self.thread.start()
        first = self.next_view()
        self.cluster, self.me, self.layout = first.cluster, first.me.id, first.layout

    def next_view(self) -> View:
        assert self.views.poll(int(WITHIN_S * 1000))
        return codec.decode_view(self.views.recv())

    def receive(self, message: object, cluster: str | None = None) -> None:
        letter = ToRouter(self.cluster if cluster is None else cluster, "b", message)  # type: ignore[arg-type]
        offer(self.news, [router.NEWS, router.encode_letter(letter)])

    def is_alive(self) -> bool:
        """Return True if the router still publishes heartbeats."""
        while self.listener.poll(0):
            self.listener.recv()
        return self.listener.poll(int(WITHIN_S * 1000)) > 0

    def stop(self) -> None:
        offer(self.news, [STOP])
        self.thread.join(WITHIN_S)
        for socket in (self.news, self.views, self.mail, self.peer, self.listener):
            socket.close(0)


@contextmanager
def routing(
    context: zmq.Context[Any],
    save: Callable[[SavedMembership], None] | None = None,
    look_up: LookUp | None = None,
    log: Log | None = None,
) -> Iterator[RouterHarness]:
    each = RouterHarness(context, NameResolver(look_up or FakeDns({})), save, log)
    try:
        yield each
    finally:
        each.stop()


def record(node: str, version: int = 1, gossip: str = "inproc://b-gossip", client: str = "b:1") -> MemberRecord:
    return MemberRecord(node, version, node, 1, f"process-{node}", 0, Addresses(client, "b:2", gossip, ""), "", 1)


def names(view: View) -> set[str]:
    return {member.record.name for member in view.members}


def test_heartbeats_are_published_to_subscribers() -> None:
    with leak_checked_context() as context, routing(context) as node:
        received = [codec.decode_gossip(node.listener.recv()) for _ in range(5)]

    assert len([message for message in received if isinstance(message, Heartbeat) and message.id == node.me]) >= 3


class FullDisk:
    """Membership storage that fails while the disk is full."""

    def __init__(self) -> None:
        self.saved: list[SavedMembership] = []
        self.full = False

    def save(self, membership: SavedMembership) -> None:
        if self.full:
            raise StoreFailed("membership.json cannot be written (No space left on device)")
        self.saved.append(membership)

    def knows(self, *members: str) -> bool:
        return {record.name for record in self.saved[-1].records} == set(members)


@pytest.mark.slow
def test_a_member_discovered_on_a_full_disk_is_saved_when_space_returns() -> None:
    disk = FullDisk()
    with leak_checked_context() as context, routing(context, disk.save) as node:
        disk.full = True
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        seen = node.next_view()
        alive = node.is_alive()
        before = disk.knows("a")
        disk.full = False
        eventually(lambda: node.is_alive() and disk.knows("a", "b"))

    assert (names(seen), alive, before) == ({"a", "b"}, True, True)


def test_an_unsaved_vote_is_not_sent_but_new_members_are_still_published() -> None:
    disk = FullDisk()
    with leak_checked_context() as context, routing(context, disk.save) as node:
        node.receive(Table((record("b"),), node.layout, answer=False))
        seen = node.next_view()
        disk.full = True
        node.receive(LayoutPrepare(node.layout.number + 1, Ballot(1, "process-b")))
        node.receive(Hello(1, NEWEST_LEVEL, record("c"), CONSTANTS, 0, ""))
        while "c" not in names(seen):
            seen = node.next_view()
        letters = [router.decode_mail(parts[0]).message for parts in waiting(node.mail, CAPACITY)]

    assert all(member.state != "down" for member in seen.members)  # Otherwise a failure triggered this view.
    assert not any(isinstance(letter, LayoutPromise) for letter in letters)


def test_a_repeated_promise_is_saved_once() -> None:
    disk, promises = FullDisk(), 0
    with leak_checked_context() as context, routing(context, disk.save) as node:
        node.receive(Table((record("b"),), node.layout, answer=False))
        for _ in range(3):
            node.receive(LayoutPrepare(node.layout.number + 1, Ballot(1, "process-b")))
        while promises < 3:
            assert node.mail.poll(int(WITHIN_S * 1000))
            promises += isinstance(router.decode_mail(node.mail.recv()).message, LayoutPromise)

    assert sum(saved.vote.promised.attempt for saved in disk.saved) == 1


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_change_to_the_own_record_is_not_announced_before_it_is_saved() -> None:
    disk = FullDisk()
    with leak_checked_context() as context, routing(context, disk.save) as node:
        disk.full = True
        later = replace(record("a", 50), generation=7, id=node.me)
        node.receive(Table((later,), node.layout, answer=False))
        node.thread.join(WITHIN_S)

        assert (node.thread.is_alive(), node.views.poll(0)) == (False, 0)


def test_the_router_subscribes_to_a_discovered_member() -> None:
    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        first = node.next_view()

        rumor = codec.encode(Rumor(node.cluster, "b", (record("c", gossip="inproc://c-gossip"),), None))
        eventually(lambda: node.peer.send(rumor) or node.views.poll(10))
        second = node.next_view()

    assert (names(first), names(second)) == ({"a", "b"}, {"a", "b", "c"})


def test_the_router_drops_the_gossip_of_a_member_from_which_it_is_cut_off() -> None:
    def send_rumors() -> bool:
        for sender, subject in (("cut-off", "c"), ("b", "d")):
            node.peer.send(codec.encode(Rumor(node.cluster, sender, (record(subject),), None)))
        return bool(node.views.poll(10))

    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        node.next_view()

        eventually(send_rumors)

        assert names(node.next_view()) == {"a", "b", "d"}


@pytest.mark.parametrize("address", ["", "nonsense", "127.0.0.1x7401", "127.0.0.1:port", "://", "ftp://a:1"])
def test_invalid_member_addresses_are_tolerated(address: str) -> None:
    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("bad", gossip=address, client=address), CONSTANTS, 0, ""))
        first = node.next_view()
        node.receive(Hello(1, NEWEST_LEVEL, record("bad", 2), CONSTANTS, 0, ""))
        second = node.next_view()
        node.receive(Hello(1, NEWEST_LEVEL, record("bad", 3, gossip=address), CONSTANTS, 0, ""))
        third = node.next_view()

        assert [names(view) for view in (first, second, third)] == [{"a", "bad"}] * 3
        assert node.is_alive()


def test_the_router_subscribes_to_the_new_address_of_a_moved_member() -> None:
    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        node.next_view()
        node.peer.close(0)
        node.peer = external_socket(context, zmq.PUB)
        node.peer.bind("inproc://b-moved")

        node.receive(Hello(1, NEWEST_LEVEL, record("b", 2, gossip="inproc://b-moved"), CONSTANTS, 0, ""))
        node.next_view()
        rumor = codec.encode(Rumor(node.cluster, "b", (record("c", gossip="inproc://c"),), None))
        eventually(lambda: node.peer.send(rumor) or node.views.poll(10))

        assert "c" in names(node.next_view())


def test_the_router_resubscribes_to_a_restarted_member_at_the_same_inproc_address() -> None:
    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        node.next_view()
        node.peer.close(0)
        node.peer = external_socket(context, zmq.PUB)
        eventually(lambda: bound(node.peer, "inproc://b-gossip"))

        node.receive(Hello(1, NEWEST_LEVEL, replace(record("b", 2), generation=2), CONSTANTS, 0, ""))
        node.next_view()
        rumor = codec.encode(Rumor(node.cluster, "b", (record("c", gossip="inproc://c"),), None))
        eventually(lambda: node.peer.send(rumor) or node.views.poll(10))

        assert "c" in names(node.next_view())


def bound(socket: Socket, address: str) -> bool:
    """Bind with retries, because a closed socket releases its address asynchronously."""
    try:
        socket.bind(address)
    except zmq.ZMQError:
        return False
    return True


def test_a_subscription_survives_when_another_member_moves_from_the_same_address() -> None:
    with leak_checked_context() as context, routing(context) as node:
        for version, gossip in ((1, "inproc://b-gossip"), (2, "inproc://elsewhere")):
            for name in ("b", "c") if version == 1 else ("c",):
                node.receive(Hello(1, NEWEST_LEVEL, record(name, version, gossip=gossip), CONSTANTS, 0, ""))
                node.next_view()

        rumor = codec.encode(Rumor(node.cluster, "b", (record("d"),), None))
        eventually(lambda: node.peer.send(rumor) or node.views.poll(10))

        assert "d" in names(node.next_view())


@pytest.mark.slow
def test_a_subscription_follows_a_dns_change_while_another_lookup_stalls() -> None:
    with (
        leak_checked_context() as context,
        FakeDns({"b.test": ["127.0.0.2"]}) as server,
        routing(context, look_up=server) as node,
    ):
        port = node.peer.bind_to_random_port("tcp://127.0.0.2")
        server.stalled = {"c.test"}
        for name in "cb":
            node.receive(Hello(1, NEWEST_LEVEL, record(name, gossip=f"{name}.test:{port}"), CONSTANTS, 0, ""))
        gossip_until_known(node, "d")
        node.peer.close(0)
        node.peer = external_socket(context, zmq.PUB)
        node.peer.bind(f"tcp://127.0.0.3:{port}")
        server.table["b.test"] = ["127.0.0.3"]

        gossip_until_known(node, "e")


def gossip_until_known(node: RouterHarness, name: str) -> None:
    """Announce members to the router through a peer's gossip."""
    rumor = codec.encode(Rumor(node.cluster, "b", (record(name),), None))
    eventually(lambda: node.peer.send(rumor) or (node.views.poll(10) and name in names(node.next_view())))


@pytest.mark.slow
def test_all_addresses_of_a_seed_are_contacted_as_soon_as_its_name_resolves() -> None:
    with leak_checked_context() as context, FakeDns({}) as server, routing(context, look_up=server) as node:
        seeds = [external_socket(context, zmq.ROUTER) for _ in range(2)]
        port = seeds[0].bind_to_random_port("tcp://127.0.0.2")
        seeds[1].bind(f"tcp://127.0.0.3:{port}")

        node.receive(
            Hello(1, NEWEST_LEVEL, record("x", client=f"seed.test:{port}"), CONSTANTS, 0, "a:1"), cluster="another"
        )
        eventually(lambda: server.lookups)
        server.table["seed.test"] = ["127.0.0.2", "127.0.0.3"]
        asked = [seed.poll(int(WITHIN_S * 1000)) > 0 for seed in seeds]
        for seed in seeds:
            seed.close(0)

    assert asked == [True, True]


class RecordingLog(Log):
    """Records log events."""

    def __init__(self) -> None:
        super().__init__("a")
        self.events: list[tuple[str, dict[str, object]]] = []

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        self.events.append((name, fields))


@pytest.mark.slow
def test_an_unresolvable_member_is_logged_once() -> None:
    log = RecordingLog()
    with leak_checked_context() as context, FakeDns({}) as server, routing(context, look_up=server, log=log) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b", gossip="b.test:7402"), CONSTANTS, 0, ""))
        eventually(lambda: len(server.lookups) > 1 and node.is_alive())

    reason = "cannot resolve the host b.test (Name or service not known): check the name, or use an IP address"
    assert [event for event in log.events if event[0] == "name.unknown"] == [
        ("name.unknown", {"address": "b.test:7402", "reason": reason})
    ]


@pytest.mark.slow
def test_address_aliases_from_another_cluster_use_bounded_memory() -> None:
    with leak_checked_context() as context, routing(context) as node:
        for number in range(500):
            non_member = record("x", client=f"inproc://nobody-{number}")
            node.receive(Hello(1, NEWEST_LEVEL, non_member, CONSTANTS, 0, "a:1"), cluster="another")
        node.receive(Table((), node.layout, answer=False))
        eventually(lambda: not node.news.poll(0, zmq.POLLIN))

        assert [socket.type for socket in open_sockets(context)].count(zmq.DEALER) <= SEEDS_MAX


def test_the_router_drops_garbage_from_a_member_and_continues() -> None:
    random = Random(1)
    known = [
        codec.encode(Heartbeat("cluster", "b", "process", 2, 3)),
        codec.encode(Rumor("cluster", "b", (record("c"),), None)),
    ]
    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        node.next_view()
        known.append(codec.encode(Rumor(node.cluster, "b", (record("c"),), None)))

        for number in range(5000):
            node.peer.send(mutated(random, known[number % 3]) if number % 4 else random.randbytes(number % 99))
            if not number % 500:
                assert node.is_alive()

        rumor = codec.encode(Rumor(node.cluster, "b", (record("last"),), None))
        eventually(lambda: node.peer.send(rumor) or (node.views.poll(10) and "last" in names(node.next_view())))
        assert node.is_alive()


def mutated(random: Random, frame: bytes) -> bytes:
    changed = bytearray(frame)
    for _ in range(random.randint(1, 3)):
        changed[random.randrange(len(changed))] = random.randrange(256)
    return bytes(changed)


@pytest.mark.slow
def test_messages_dropped_on_a_full_channel_are_counted_and_reported_later() -> None:
    with leak_checked_context() as context, routing(context) as node:
        node.receive(Hello(1, NEWEST_LEVEL, record("b"), CONSTANTS, 0, ""))
        # Each causes a response.
        letter = router.encode_letter(ToRouter(node.cluster, "b", Table((), node.layout, answer=True)))

        for _ in range(CAPACITY + 500):
            node.news.send_multipart([router.NEWS, letter])
        node.receive(Hello(1, NEWEST_LEVEL, record("c", client="c:1"), CONSTANTS, 0, ""))
        eventually(lambda: "c" in names(node.next_view()))  # The router has now processed all messages.
        received = eventually(
            lambda: (
                offer(node.news, [router.NEWS, letter])
                and next((parts for parts in waiting(node.mail, CAPACITY) if len(parts) > 1), None)
            )
        )

    assert received[0] == b"mail.dropped"
    assert 500 <= int(received[1]) < CAPACITY  # Includes a variable number of pings.


@pytest.mark.slow
def test_a_large_cluster_uses_topics_for_heartbeats_and_still_receives_broadcasts() -> None:
    with leak_checked_context() as context, routing(context) as node, context.socket(zmq.XPUB) as peers:
        peers.rcvtimeo = int(WITHIN_S * 1000)
        peers.bind("inproc://peers")
        records = tuple(record(f"m{index:02}", gossip="inproc://peers") for index in range(FAST.full_mesh_max))

        node.receive(Table(records, node.layout, answer=False))
        while not (neighbours := node.next_view().neighbours):
            pass
        expected = topics_for(neighbours)

        assert len(neighbours) == FAST.neighbours
        assert {peers.recv()[1:] for _ in expected} == expected
        peers.send(codec.encode(Rumor(node.cluster, "m00", (record("new"),), None)))
        while "new" not in names(node.next_view()):
            pass
        assert any(node.listener.recv_multipart()[0] == heartbeat_topic(node.me) for _ in range(200))


@pytest.mark.slow
def test_gossip_resumes_after_a_message_over_the_limit() -> None:
    with leak_checked_context() as context, routing(context) as node, context.socket(zmq.XPUB) as peer:
        peer.linger, peer.rcvtimeo = 0, int(WITHIN_S * 1000)
        address = f"127.0.0.1:{peer.bind_to_random_port('tcp://127.0.0.1')}"
        node.receive(Hello(1, NEWEST_LEVEL, record("b", gossip=address), CONSTANTS, 0, ""))
        peer.recv()  # The subscription.

        peer.send(bytes(GOSSIP_BYTES_MAX + 1))
        while peer.recv()[0]:  # An unsubscription shows that the router has closed the connection.
            pass

        eventually(lambda: peer.poll(10) and peer.recv()[0])
