"""The peer handshake: sending, accepting and rejecting Hello."""

import itertools
from dataclasses import dataclass

import pytest
from msgspec import msgpack
from msgspec.structs import replace
from support.nodes import CLUSTER, LoneNode, member, sent, view

from zdynamo.core.events import Effect, FromPeer, FromRouter, LogEvent, Send, SendToAddress, ToRouter, ViewChanged
from zdynamo.core.membership.validation import NUMBER_MAX
from zdynamo.core.peers.handshake import HELLO_INTERVAL_MS, REFUSAL_INTERVAL_MS, REFUSED_MAX, RELEASE
from zdynamo.protocol.cluster import MemberView
from zdynamo.protocol.internal import View
from zdynamo.protocol.levels import NEWEST, OLDEST
from zdynamo.protocol.peer import Frame, Hello, IndirectPong, PeerMessage, Ping, Pong, Refusal


@dataclass
class HandshakeNode:
    """A node to which the test delivers arbitrary frames."""

    node: LoneNode

    def frame(
        self,
        *messages: PeerMessage,
        cluster: str = CLUSTER,
        sender: str = "b",
        generation: int = 1,
        to: str = "a",
        to_generation: int = 1,
    ) -> list[Effect]:
        return self.node.step(FromPeer(Frame(cluster, sender, generation, to, to_generation, messages)))


def silent_node() -> HandshakeNode:
    """Return a node that sent its Hellos long ago and has received none."""
    node = LoneNode(view(me="a", others=""))
    node.view = view()
    node.step(ViewChanged(node.view))
    node.monotonic_ms += HELLO_INTERVAL_MS
    return HandshakeNode(node)


def acquainted_node() -> HandshakeNode:
    node = LoneNode()
    node.monotonic_ms += HELLO_INTERVAL_MS
    return HandshakeNode(node)


def hello(node: LoneNode, peer: str = "b", generation: int = 1, **fields: object) -> Hello:
    return replace(node.hello(peer), member=member(peer, generation), **fields)


def test_a_new_view_greets_every_peer_once() -> None:
    node = LoneNode(view(me="a", others=""))

    first = node.step(ViewChanged(view()))
    again = node.step(ViewChanged(view(number=2)))

    greeting = Hello(7, 7, member("a"), view().constants, 0, "", NEWEST, None, RELEASE)
    store_id = node.node.marks.store_ids.own  # The first process of a store names it after its first mark.
    greeting = replace(greeting, store_id=store_id, first_mark=store_id)
    assert sent(first, Hello) == [(peer, replace(greeting, to_address=f"{peer}:client")) for peer in "bc"]
    assert sent(again, Hello) == []


def test_a_member_in_a_new_generation_is_greeted_and_the_others_are_not() -> None:
    node = LoneNode()

    effects = node.step(ViewChanged(with_generation(view(number=2), "b", 2)))

    assert [to for to, _ in sent(effects, Hello)] == ["b"]


def test_a_node_in_a_new_generation_greets_every_peer() -> None:
    node = LoneNode()

    effects = node.step(ViewChanged(with_generation(view(number=2), "a", 2)))

    assert [to for to, _ in sent(effects, Hello)] == ["b", "c"]


def test_a_message_without_hello_is_dropped_and_its_sender_greeted() -> None:
    receiver = silent_node()

    effects = receiver.frame(Ping(1))

    assert sent(effects, Pong) == []
    assert [to for to, _ in sent(effects, Hello)] == ["b"]
    assert receiver.node.node.counters["frames.unexpected"] == 1


def test_repeated_greetings_are_rate_limited() -> None:
    receiver = silent_node()

    greeted = 0
    for _ in range(100):
        greeted += len(sent(receiver.frame(Ping(1)), Hello))
        receiver.node.monotonic_ms += 5

    assert greeted == 500 // HELLO_INTERVAL_MS


def test_a_hello_that_acknowledges_ours_is_not_answered() -> None:
    receiver = silent_node()

    effects = receiver.frame(hello(receiver.node, heard_generation=1))

    assert sent(effects, Hello) == []
    assert [type(effect) for effect in effects] == [ToRouter]


def test_a_hello_that_does_not_acknowledge_ours_is_answered() -> None:
    receiver = silent_node()

    effects = receiver.frame(hello(receiver.node, heard_generation=0))

    ((to, answer),) = sent(effects, Hello)
    assert to == "b"
    assert answer.heard_generation == 1  # type: ignore[attr-defined]


def test_messages_are_accepted_after_hello() -> None:
    receiver = silent_node()

    receiver.frame(hello(receiver.node))

    assert receiver.frame(Ping(7)) == [Send("b", Pong(7))]


def test_messages_after_a_hello_in_the_same_frame_are_accepted() -> None:
    receiver = silent_node()

    effects = receiver.frame(hello(receiver.node), Ping(7))

    assert sent(effects, Pong) == [("b", Pong(7))]


@pytest.mark.parametrize(
    "wrong",
    [{"generation": 2}, {"generation": 0}, {"to_generation": 2}, {"to_generation": 0}, {"to": "c"}, {"to": ""}],
    ids=str,
)
def test_a_frame_for_another_generation_or_node_is_dropped_and_its_sender_greeted(wrong: dict[str, object]) -> None:
    receiver = acquainted_node()

    effects = receiver.frame(Ping(1), **wrong)  # type: ignore[arg-type]

    assert sent(effects, Pong) == []
    assert [to for to, _ in sent(effects, Hello)] == ["b"]


def test_a_frame_from_an_unknown_peer_without_hello_is_ignored() -> None:
    receiver = acquainted_node()

    assert receiver.frame(Ping(1), sender="unknown") == []
    assert receiver.node.node.counters["frames.unexpected"] == 1


def test_a_hello_from_an_unknown_peer_goes_to_the_router() -> None:
    receiver = acquainted_node()
    greeting = hello(receiver.node, "d")

    assert receiver.frame(greeting, sender="d") == [ToRouter(CLUSTER, "d", greeting)]


def test_a_late_frame_from_a_member_not_yet_in_the_view_is_tolerated() -> None:
    """With a stale member table, a Hello arrives before the view that contains its sender."""
    node = acquainted_node()
    node.frame(hello(node.node, "x"), sender="x")

    assert node.frame(Ping(1), sender="x", to_generation=7) == []
    assert [to for to, _ in sent(node.node.step(ViewChanged(view(others="bcx", number=2))), Hello)] == ["x"]


def test_a_node_of_another_cluster_is_rejected_and_both_sides_get_the_reason() -> None:
    receiver = acquainted_node()
    greeting = hello(receiver.node, "x")

    effects = receiver.frame(greeting, Ping(1), cluster="another", sender="x")

    reason = f"this node belongs to cluster {CLUSTER}, but the peer belongs to another"
    assert effects == [
        ToRouter("another", "x", greeting),
        LogEvent("peer.refused", {"sender": "x", "address": "x:peer", "reason": reason}, "warning", is_throttled=True),
        SendToAddress("x:peer", Refusal(reason)),
    ]
    told = receiver.frame(Refusal("why"), cluster="yet another", sender="y")
    assert told == [LogEvent("peer.refused_us", {"sender": "y", "reason": "why"}, "warning", is_throttled=True)]


def test_rejections_of_a_non_member_are_rate_limited() -> None:
    receiver = acquainted_node()

    refused = []
    for _ in range(30):
        effects = receiver.frame(hello(receiver.node, "x"), cluster="another", sender="x")
        refused += [receiver.node.monotonic_ms] * any(isinstance(effect, SendToAddress) for effect in effects)
        receiver.node.monotonic_ms += REFUSAL_INTERVAL_MS // 10

    assert [later - earlier for earlier, later in itertools.pairwise(refused)] == [REFUSAL_INTERVAL_MS] * 2


def test_tracking_of_non_members_is_bounded() -> None:
    receiver = acquainted_node()

    for number in range(REFUSED_MAX + 1):
        receiver.frame(Ping(1), cluster="another", sender=f"x{number}")

    remembered = receiver.frame(Ping(1), cluster="another", sender=f"x{REFUSED_MAX}")
    forgotten = receiver.frame(Ping(1), cluster="another", sender="x0")
    assert [type(effect) for effect in remembered + forgotten] == [LogEvent]


def test_a_non_member_gets_a_response_only_to_hello() -> None:
    """Only a Hello carries a return address."""
    receiver = acquainted_node()

    effects = receiver.frame(Ping(1), cluster="another", sender="x")

    assert [type(effect) for effect in effects] == [LogEvent]


def greet_at_level_6(fields: int) -> list[Effect]:
    """Greet and ping a node as a release does that knows only this many fields of a Hello."""
    node = LoneNode(replace(view(), level=OLDEST))
    current = hello(node, generation=2, highest=6, level=OLDEST, heard_mark=None)
    known = msgpack.decode(msgpack.encode(current))[: 1 + fields]
    messages = msgpack.decode(msgpack.encode(known), type=Hello), Ping(1)
    return node.step(FromPeer(Frame(CLUSTER, "b", 2, "a", 1, messages)))


def test_a_peer_of_0_13_is_accepted_at_level_6() -> None:
    assert sent(greet_at_level_6(fields=8), Pong)


def test_a_peer_of_0_12_is_refused_by_name_although_it_has_level_6() -> None:
    logged, refusal = greet_at_level_6(fields=7)

    assert logged.name == "peer.refused"
    assert refusal.message.reason.startswith("b runs zdynamo 0.12 or earlier: upgrade every node to 0.13 first")


@pytest.mark.parametrize(
    ("greeting", "reason"),
    [
        (
            {"lowest": 8, "highest": 9, "release": "9.1"},
            f"no feature level in common: a ({RELEASE}) accepts 7 to 7, b (9.1) accepts 8 to 9; upgrade the older node",
        ),
        (
            {"lowest": 1, "highest": 2},
            f"no feature level in common: a ({RELEASE}) accepts 7 to 7, b accepts 1 to 2; upgrade the older node",
        ),
        ({"partitions": 32}, "partitions differs: 16 here, 32 there"),
        ({"n": 5}, "n differs: 3 here, 5 there"),
        ({"hash_version": 2}, "hash_version differs: 1 here, 2 there"),
    ],
)
def test_an_incompatible_peer_is_rejected_with_the_reason(greeting: dict[str, object], reason: str) -> None:
    receiver = silent_node()
    versions = {key: value for key, value in greeting.items() if key in ("lowest", "highest", "release")}
    constants = {key: value for key, value in greeting.items() if key not in versions}
    theirs = hello(receiver.node, constants=replace(receiver.node.view.constants, **constants), **versions)

    effects = receiver.frame(theirs, Ping(1))

    assert [effect for effect in effects if isinstance(effect, SendToAddress)] == [
        SendToAddress("b:peer", Refusal(reason))
    ]
    assert not sent(effects, Pong)


def test_a_newer_compatible_version_is_accepted() -> None:
    receiver = silent_node()

    effects = receiver.frame(hello(receiver.node, highest=7), Ping(1))

    assert sent(effects, Pong) == [("b", Pong(1))]


@pytest.mark.parametrize("generation", [0, -1, NUMBER_MAX, 2**64 - 1])
def test_a_hello_with_an_invalid_generation_does_not_break_the_link(generation: int) -> None:
    receiver = acquainted_node()

    receiver.frame(hello(receiver.node, "b", generation))
    receiver.frame(hello(receiver.node, "b", generation), generation=generation)
    effects = receiver.frame(Ping(1))

    assert sent(effects, Pong) == [("b", Pong(1))]
    assert receiver.node.node.frame("b", ()).to_generation == 1


def test_a_hello_for_another_member_does_not_break_the_link() -> None:
    receiver = acquainted_node()

    receiver.frame(hello(receiver.node, "c", generation=9))

    assert receiver.node.node.frame("b", ()).to_generation == 1


def test_a_message_to_a_peer_that_is_not_alive_is_preceded_by_hello() -> None:
    """The peer may have restarted."""
    node = LoneNode(view(down="b"))

    effects = node.step(FromRouter("b", Ping(1)))

    assert [(effect.to, type(effect.message)) for effect in effects if isinstance(effect, Send)] == [
        ("b", Hello),
        ("b", Ping),
    ]


def test_a_message_to_a_live_peer_is_sent_without_hello() -> None:
    assert LoneNode().step(FromRouter("b", Ping(1))) == [Send("b", Ping(1, sent_at_ms=1_000))]


@pytest.mark.parametrize("to", ["a", "nobody"])
def test_a_message_to_this_node_or_an_unknown_node_is_dropped(to: str) -> None:
    assert LoneNode().step(FromRouter(to, IndirectPong(1, "b", True, False))) == []


def test_a_self_ping_is_answered_immediately() -> None:
    """The router uses it to check that the process thread is running."""
    assert LoneNode().step(FromRouter("a", Ping(7))) == [ToRouter(CLUSTER, "a", Pong(7))]


def with_generation(seen: View, node: str, generation: int) -> View:
    members = tuple(
        MemberView(member(node, generation), each.state, each.phi) if each.record.id == node else each
        for each in seen.members
    )
    return replace(seen, members=members, me=member(node, generation) if seen.me.id == node else seen.me)


@pytest.mark.parametrize("forged", [{"generation": 2, "version": 1}, {"generation": 2**40, "version": 9}], ids=str)
def test_a_forged_hello_from_a_later_generation_does_not_lock_out_the_real_peer(forged: dict[str, int]) -> None:
    node = LoneNode()
    members = tuple(
        replace(known, record=replace(known.record, version=3)) if known.record.id == "b" else known
        for known in node.view.members
    )
    node.step(ViewChanged(replace(node.view, number=2, members=members)))

    HandshakeNode(node).frame(replace(node.hello("b"), member=member("b", **forged)), generation=forged["generation"])

    assert sent(HandshakeNode(node).frame(Ping(5)), Pong) == [("b", Pong(5))]


def test_a_peer_that_has_lost_its_handshake_gets_one_response_at_once() -> None:
    receiver = silent_node()
    receiver.frame(Ping(1))
    receiver.frame(hello(receiver.node, heard_generation=1))

    responses = [len(sent(receiver.frame(hello(receiver.node, heard_generation=0)), Hello)) for _ in range(2)]

    assert responses == [1, 0]
