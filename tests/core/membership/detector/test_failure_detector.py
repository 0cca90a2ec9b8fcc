"""Raising, probing and refuting suspicions."""

import pytest
from support.memberships import LoneMembership, logged_events
from support.nodes import member

from zdynamo.core.events import LogEvent, Send, Tick
from zdynamo.core.membership.detector.failure_detector import INDIRECT_PINGS_MAX, REPORTED_SUSPECTS_MAX
from zdynamo.core.membership.detector.flap_damping import RESTART_WINDOW_MS
from zdynamo.core.membership.detector.suspicion import RELAYS_MAX
from zdynamo.core.membership.events import MembershipEffect, NewView, Publish
from zdynamo.core.membership.gossip import HEARTBEAT_GAP_MIN_MS
from zdynamo.protocol.cluster import MemberState, NodeId
from zdynamo.protocol.gossip import Heartbeat
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.peer import IndirectPing, IndirectPong, PeerMessage, Ping, Pong


class Cluster(LoneMembership):
    """Node `a` with scripted peers, all initially alive."""

    process_runs = True

    def __init__(self, *others: NodeId, random_seed: int = 1, min_members: int = 1) -> None:
        super().__init__(random_seed=random_seed, min_members=min_members)
        self.others = others
        self.rumor(*(member(node) for node in others))
        self.tick()
        for node in others:
            self.receive(node, Pong(10**6))
        self.beat_all()
        self.effects.clear()

    def tick(self) -> list[MembershipEffect]:
        """Advance to the next timer and tick. The process thread responds unless it is stalled."""
        self.ms = max(self.ms + 1, self.membership.next_due_ms)
        effects = self.step(Tick())
        for message in sent(effects, self.id) if self.process_runs else ():
            assert isinstance(message, Ping)
            self.receive(self.id, Pong(message.sequence))
        return effects

    def run(self, for_ms: int, *, answering: tuple[NodeId, ...] = ()) -> list[MembershipEffect]:
        """Advance time. Responsive peers send heartbeats and reply immediately."""
        effects: list[MembershipEffect] = []
        end_ms = self.ms + for_ms
        while self.membership.next_due_ms <= end_ms:
            tick_effects = self.tick()
            effects += tick_effects
            for node in answering:
                effects += self.heartbeat(node)
                for message in sent(tick_effects, node):
                    if isinstance(message, Ping):
                        effects += self.receive(node, Pong(message.sequence))
        self.ms = end_ms
        return effects

    def beat_all(self) -> None:
        for node in self.others:
            self.heartbeat(node)

    def loses(self, node: NodeId, cause: str = "lost") -> list[MembershipEffect]:
        return self.receive(self.id, PathLost(node, cause))  # type: ignore[arg-type]


def sent(effects: list[MembershipEffect], to: NodeId) -> list[PeerMessage]:
    return [effect.message for effect in effects if isinstance(effect, Send) and effect.to == to]


def probes(effects: list[MembershipEffect]) -> list[tuple[NodeId, IndirectPing]]:
    mails = [effect for effect in effects if isinstance(effect, Send)]
    return [(mail.to, mail.message) for mail in mails if isinstance(mail.message, IndirectPing)]


def heartbeats(effects: list[MembershipEffect]) -> list[Heartbeat]:
    announced = [effect.message for effect in effects if isinstance(effect, Publish)]
    return [message for message in announced if isinstance(message, Heartbeat)]


def answered(a: Cluster, asked: list[tuple[NodeId, IndirectPing]], *, reached: bool, stalled: bool = False) -> None:
    for relay, probe in asked:
        a.receive(relay, IndirectPong(probe.number, probe.target, reached, stalled))


def test_a_lost_path_raises_a_suspicion_with_a_ping_and_three_indirect_pings() -> None:
    a = Cluster("b", "c", "d", "e", "f")

    lost = a.loses("b")
    now_ms = a.ms
    effects = a.tick()

    assert [type(effect) for effect in lost] == [LogEvent, NewView]
    assert (logged_events(lost), a.state("b")) == (["member.suspected"], "suspect")
    assert a.ms == now_ms + 1
    assert [type(message) for message in sent(effects, "b")] == [Ping]
    assert len(probes(effects)) == RELAYS_MAX
    assert {probe for _, probe in probes(effects)} == {IndirectPing(probes(effects)[0][1].number, "b", 150)}
    assert {relay for relay, _ in probes(effects)} < set("cdef")


def test_only_the_local_node_can_report_a_lost_path() -> None:
    a = Cluster("b", "c")

    assert a.receive("c", PathLost("b", "lost")) == []
    assert a.loses("nobody") == []
    assert a.loses(a.id) == []


def test_the_view_shows_a_suspect_before_messages_are_sent_to_it() -> None:
    a = Cluster("b", "c")

    effects = a.run(1_000, answering=("c",))

    kinds = [type(effect) for effect in effects]
    ask = next(number for number, effect in enumerate(effects) if isinstance(effect, Send) and effect.to == "c"
               and isinstance(effect.message, IndirectPing))  # fmt: skip
    assert NewView in kinds[:ask]


def test_a_member_that_no_relay_reaches_is_down() -> None:
    a = Cluster("b", "c", "d", "e")
    a.loses("b")
    asked = probes(a.tick())

    answered(a, asked, reached=False)
    effects = a.run(400, answering=("c", "d", "e"))

    assert (logged_events(effects), a.state("b")) == (["member.down"], "down")


def test_a_member_that_only_a_relay_reaches_is_unreachable() -> None:
    a = Cluster("b", "c", "d", "e")
    a.loses("b")
    asked = probes(a.tick())

    answered(a, asked[:2], reached=False)
    answered(a, asked[2:], reached=True)
    effects = a.run(700, answering=("c", "d", "e"))

    assert (logged_events(effects), a.state("b")) == (["member.unreachable"], "unreachable")


@pytest.mark.parametrize(("stalled", "states"), [(False, ["suspect", "down"]), (True, ["suspect", "suspect"])])
def test_a_recently_stalled_relay_confirms_nothing(stalled: bool, states: list[MemberState]) -> None:
    a = Cluster("b", "c", "d", "e")
    a.loses("b")
    asked = probes(a.tick())

    answered(a, asked, reached=False, stalled=stalled)
    seen = []
    for for_ms in (250, 550):
        a.run(for_ms, answering=("c", "d", "e"))
        seen.append(a.state("b"))

    assert seen == states


def test_an_isolated_node_delays_its_accusations() -> None:
    a = Cluster("b", "c", "d", "e")

    effects = a.run(5_000)

    downs = [
        number for number, effect in enumerate(effects) if isinstance(effect, LogEvent) and effect.name == "member.down"
    ]
    a = Cluster("b", "c", "d", "e")
    early = logged_events(a.run(2_400))
    late = logged_events(a.run(400))
    assert len(downs) == 4
    assert (set(early), late) == ({"member.suspected"}, ["member.down"] * 4)


def test_a_node_with_a_stalled_process_thread_marks_no_peer_down_and_keeps_pinging_the_thread() -> None:
    a = Cluster("b", "c", "d", "e")
    a.process_runs = False

    hanging = a.run(10_000)
    a.process_runs = True
    a.run(100)

    assert set(logged_events(hanging)) == {"member.suspected"}
    assert len(sent(hanging, a.id)) > 1
    assert sent(a.tick(), a.id) == []


def test_healthy_relays_are_preferred() -> None:
    a = Cluster("b", "c", "d", "e", "f", "g")
    for node in ("c", "d", "g"):
        a.heartbeat(node, stalled_ms=300)

    a.loses("b")

    assert {relay for relay, _ in probes(a.tick())} > {"e", "f"}


def test_relays_are_chosen_at_random() -> None:
    asked = set()
    for random_seed in range(20):
        a = Cluster("b", "c", "d", "e", "f", random_seed=random_seed)
        a.loses("b")
        asked.add(frozenset(relay for relay, _ in probes(a.tick())))

    assert len(asked) == 4


@pytest.mark.slow
def test_probes_in_flight_are_bounded_and_a_suspect_waits_for_its_turn() -> None:
    names = [f"m{number:02}" for number in range(60)]
    a = Cluster(*names)
    victims, others = names[:40], tuple(names[40:])
    for victim in victims:
        a.loses(victim)

    first = probes(a.tick())
    early = [a.state(victim) for victim in victims]
    effects = a.run(290, answering=others)
    not_asked = [victim for victim in victims if victim not in {probe.target for _, probe in first}]

    assert INDIRECT_PINGS_MAX - RELAYS_MAX < len(first) <= INDIRECT_PINGS_MAX
    assert set(early) == {"suspect"}
    assert probes(effects) == []
    assert {a.state(victim) for victim in not_asked} == {"suspect"}

    a.run(5_000, answering=others)

    asked = {probe.target for _, probe in probes(a.effects)}
    assert asked == set(victims)
    assert {a.state(victim) for victim in victims} == {"down"}


def test_a_relay_pings_the_target_and_reports_the_response() -> None:
    a = Cluster("b", "c")

    (ping,) = a.receive("c", IndirectPing(7, "b", 300))
    assert isinstance(ping, Send)
    answer = a.receive("b", Pong(ping.message.sequence))  # type: ignore[union-attr]

    assert ping.to == "b"
    assert answer == [Send("c", IndirectPong(7, "b", reached=True, stalled=False))]


def test_a_relay_reports_an_unanswered_probe() -> None:
    a = Cluster("b", "c")
    a.receive("c", IndirectPing(7, "b", 300))

    early = a.run(299, answering=("c",))
    late = a.run(1, answering=("c",))

    assert [message for message in sent(early, "c") if isinstance(message, IndirectPong)] == []
    assert [message for message in sent(late, "c") if isinstance(message, IndirectPong)] == [
        IndirectPong(7, "b", False, False)
    ]


def test_a_relay_reports_its_own_stall() -> None:
    a = Cluster("b", "c")
    a.receive("c", IndirectPing(7, "b", 300))

    a.ms += 800
    woken = a.step(Tick())
    later = a.run(300, answering=("c",))

    assert [message for message in sent(woken, "c") if isinstance(message, IndirectPong)] == []
    assert IndirectPong(7, "b", False, True) in sent(later, "c")


def test_a_probe_from_or_about_a_non_member_is_ignored() -> None:
    a = Cluster("b")

    assert a.receive("nobody", IndirectPing(7, "b", 300)) == []
    assert a.receive("b", IndirectPing(7, "nobody", 300)) == []
    assert a.receive("nobody", IndirectPong(7, "b", True, False)) == []
    assert a.receive("b", IndirectPong(7, "b", True, False)) == []


def test_a_suspicion_is_announced_immediately_with_the_known_incarnation() -> None:
    a = Cluster("b", "c", "d")
    a.heartbeat("b", incarnation=4)
    a.ms += HEARTBEAT_GAP_MIN_MS

    a.loses("b")
    announced = heartbeats(a.tick())

    assert [each.suspects for each in announced] == [(("b", 4),)]


def test_announced_suspicions_are_bounded() -> None:
    names = [f"m{number:02}" for number in range(40)]
    a = Cluster(*names)
    for name in names:
        a.loses(name)

    announced = heartbeats(a.run(300))

    assert {len(each.suspects) for each in announced} == {REPORTED_SUSPECTS_MAX}


def test_a_member_that_has_never_responded_is_not_announced_as_a_suspect() -> None:
    a = LoneMembership()
    a.rumor(member("b"))
    a.ms = a.membership.next_due_ms

    a.step(Tick())
    a.ms += 200
    announced = heartbeats(a.step(Tick()))

    assert [each.suspects for each in announced] == [()]


def test_a_suspected_node_announces_a_new_incarnation_and_pings_the_accuser() -> None:
    a = Cluster("b", "c")
    a.ms += HEARTBEAT_GAP_MIN_MS

    effects = a.heartbeat("b", suspects=((a.id, 0),))

    assert [each.incarnation for each in heartbeats(effects)] == [1]
    assert [type(message) for message in sent(effects, "b")] == [Ping]
    assert sent(effects, "c") == []


def test_an_accusation_of_an_earlier_incarnation_raises_it_no_further() -> None:
    a = Cluster("b", "c")
    a.ms += HEARTBEAT_GAP_MIN_MS
    a.heartbeat("b", suspects=((a.id, 0),))

    again = [a.heartbeat(node, suspects=((a.id, announced),)) for node, announced in (("b", 0), ("c", 0), ("c", 2**60))]

    assert [heartbeats(effects) for effects in again] == [[], [], []]
    assert a.membership.detector.incarnation == 1


def test_refuting_heartbeats_are_rate_limited() -> None:
    a = Cluster("b", "c")
    a.ms += HEARTBEAT_GAP_MIN_MS

    announced = [heartbeats(a.heartbeat("b", suspects=((a.id, incarnation),))) for incarnation in range(5)]
    soon = heartbeats(a.run(HEARTBEAT_GAP_MIN_MS))

    assert [[each.incarnation for each in beats] for beats in announced] == [[1], [], [], [], []]
    assert [each.incarnation for each in soon] == [5]


def test_suspicions_from_an_earlier_process_are_ignored() -> None:
    a = Cluster("b", "c")
    a.ms += HEARTBEAT_GAP_MIN_MS

    effects = a.heartbeat("b", generation=0, incarnation=9, suspects=((a.id, 0),))

    assert effects == []
    a.loses("b")
    assert a.membership.detector.suspects == (("b", 0),)


def test_a_refutation_restarts_the_silence_timeout() -> None:
    a = Cluster("b", "c", "d")
    a.run(1_000, answering=("c", "d"))
    suspected = a.state("b")

    refuted_ms = a.ms
    a.heartbeat("b", incarnation=1)
    effects = a.tick()
    answered(a, probes(effects), reached=False)
    a.run(500, answering=("c", "d"))
    early = a.state("b")
    a.run(200, answering=("c", "d"))

    assert (suspected, early, a.state("b")) == ("suspect", "suspect", "down")
    assert a.ms - refuted_ms > 600
    assert [type(message) for message in sent(effects, "b")] == [Ping]


def test_a_stalled_node_announces_the_stall_and_suspects_no_peer() -> None:
    a = Cluster("b", "c")

    a.ms += 700
    woken = a.step(Tick())
    (first,) = heartbeats(woken)
    later = a.run(2_000, answering=("b", "c"))

    assert logged_events(woken + later) == []
    assert 400 <= first.stalled_ms <= 700
    assert heartbeats(later)[-1].stalled_ms == 0


def test_events_queued_during_a_stall_are_not_treated_as_late() -> None:
    """The first event after a stall may be a heartbeat or a lost path instead of a tick."""
    a = Cluster("b", "c")

    a.ms += 5_000
    effects = a.heartbeat("b")
    more = a.run(300, answering=("b", "c"))

    assert logged_events(effects + more) == ["node.paused"]


def test_a_stall_is_counted_once() -> None:
    a = Cluster("b", "c")

    a.ms += 700
    for _ in range(5):
        a.heartbeat("b")
    a.step(Tick())

    assert a.membership.detector.health.stalled_ms(a.ms) <= 700


def test_an_idle_node_wakes_mostly_for_heartbeats() -> None:
    a = Cluster("b", "c", "d", "e", min_members=5)  # all own data as soon as they have joined
    a.run(2_000, answering=a.others)

    wakings = 0
    end_ms = a.ms + 10_000
    while a.membership.next_due_ms <= end_ms:
        wakings += 1
        for message in a.tick():
            if isinstance(message, Send) and isinstance(message.message, Ping):
                a.receive(message.to, Pong(message.message.sequence))
        a.beat_all()

    assert wakings <= 55


def test_a_flapping_member_is_logged_and_kept_down_until_stable() -> None:
    a = Cluster("b", "c", "d")
    for _ in range(3):
        a.run(4_000, answering=("c", "d"))
        for _ in range(40):
            if a.state("b") == "alive":
                break
            a.run(200, answering=("b", "c", "d"))
    notes = [effect for effect in a.effects if isinstance(effect, LogEvent) and effect.name == "member.flapping"]

    assert [note.fields["steady_ms"] for note in notes] == [1_000, 2_000]


def test_a_crash_looping_member_is_logged_and_marked_down() -> None:
    a = Cluster("b", "c")

    for generation in range(2, 7):
        a.rumor(member("b", version=generation, generation=generation))
    effects = a.run(100, answering=("b", "c"))
    early = a.state("b")
    a.run(RESTART_WINDOW_MS, answering=("b", "c"))

    assert logged_events(a.effects).count("member.down") == 1
    assert logged_events(effects) == ["member.flapping"]
    assert (early, a.state("b")) == ("down", "alive")
