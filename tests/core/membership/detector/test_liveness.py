"""The liveness states of one member, as seen by one node."""

import pytest
from support.nodes import member

from zdynamo.core.membership.detector.flap_damping import RESTART_WINDOW_MS
from zdynamo.core.membership.detector.indirect_pings import IndirectProbe, Outcome
from zdynamo.core.membership.detector.liveness import REPROBE_MS, Liveness
from zdynamo.core.membership.detector.suspicion import FIRST_CONTACT_MS, Relays
from zdynamo.core.settings import MembershipTiming
from zdynamo.protocol.cluster import MemberState

TIMING = MembershipTiming()
NO_RELAYS, ONE = Relays(0, 0), Relays(1, 1)


class MonitoredMember:
    """A monitored member, checked whenever its timer is due. It responds to pings while `answers` is True."""

    def __init__(self, *, relays: Relays = NO_RELAYS, answers: bool = True, multiplier: float = 1.0) -> None:
        self.liveness = Liveness(TIMING, member("b"), 0)
        self.relays = relays
        self.answers = answers
        self.beats = True
        self.multiplier = multiplier
        self.ms = 0
        self.heard_ms: int | None = None  # Last response of the process thread. None means now.
        self.pings: list[int] = []  # Send times.
        self.probes: list[int] = []
        self.states: list[tuple[int, MemberState]] = []
        self._beat_ms = 0

    def run(self, for_ms: int) -> "MonitoredMember":
        end_ms = self.ms + for_ms
        while True:
            if self.beats and self.ms >= self._beat_ms:
                self.liveness.on_heartbeat(0, 0, self.ms)
                self._beat_ms = self.ms + TIMING.heartbeat_ms
            self.tick()
            beat_ms = self._beat_ms if self.beats else end_ms + 1
            due_ms = min(self.liveness.next_due_ms(self.ms), beat_ms)
            assert due_ms > self.ms
            if due_ms > end_ms:
                break
            self.ms = due_ms
        self.ms = end_ms
        return self

    def tick(self) -> None:
        number = len(self.pings) + 1
        before = self.liveness.state
        heard_ms = self.ms if self.heard_ms is None else self.heard_ms
        actions = self.liveness.tick(
            multiplier=self.multiplier,
            relays=self.relays,
            next_ping=number,
            process_active_at_ms=heard_ms,
            now_ms=self.ms,
        )
        if "probe" in actions:
            self.probes.append(self.ms)
        if self.liveness.state != before:
            self.states.append((self.ms, self.liveness.state))
        if "ping" in actions:
            self.pings.append(self.ms)
            if self.answers:
                self.on_pong(number)

    def on_pong(self, number: int | None = None) -> None:
        before = self.liveness.state
        self.liveness.on_pong(number or len(self.pings), self.ms)
        if self.liveness.state != before:
            self.states.append((self.ms, self.liveness.state))

    def relays_say(self, *outcomes: Outcome, wait_ms: int = 600) -> None:
        relays = [str(number) for number in range(len(outcomes))]
        probe = self.liveness.probe = IndirectProbe(1, frozenset(relays), self.ms + wait_ms)
        for relay, outcome in zip(relays, outcomes, strict=True):
            probe.on_response(relay, 1, outcome)

    def falls_silent(self) -> "MonitoredMember":
        self.beats = self.answers = False
        return self

    def fall_and_rise(self) -> int:
        """Fail and recover the member, and return how long it had to respond before it was alive."""
        self.falls_silent().run(2_000)
        assert self.state == "down"
        began_ms = self.ms
        self.beats = self.answers = True
        while self.state != "alive":
            self.run(100)
            assert self.ms - began_ms < 60_000
        return self.ms - began_ms

    @property
    def state(self) -> MemberState:
        return self.liveness.state


def alive(**options: object) -> MonitoredMember:
    """Return a member that has been alive for ten seconds."""
    watched = MonitoredMember(**options).run(10_000)  # type: ignore[arg-type]
    assert watched.states == [(0, "alive")]
    watched.states.clear()
    watched.pings.clear()
    return watched


def test_a_member_is_suspect_until_it_answers_its_first_ping() -> None:
    watched = MonitoredMember(answers=False)

    watched.tick()
    before = watched.state
    watched.on_pong()

    assert (watched.pings, before, watched.state) == ([0], "suspect", "alive")


def test_a_member_that_never_responds_has_a_grace_period_with_indirect_pings() -> None:
    watched = MonitoredMember(answers=False, relays=ONE)

    watched.run(FIRST_CONTACT_MS // 2)
    watched.relays_say("missed", wait_ms=2_000)
    watched.run(3_000)

    assert watched.probes[0] == FIRST_CONTACT_MS // 2
    assert watched.states == [(FIRST_CONTACT_MS, "down")]


def test_a_live_member_is_pinged_twice_per_second_along_with_heartbeats() -> None:
    watched = alive()

    watched.run(20_000)

    assert len(watched.pings) == 40
    assert {ping % TIMING.heartbeat_ms for ping in watched.pings} == {0}


def test_silence_raises_a_suspicion_and_triggers_frequent_pings() -> None:
    watched = alive().falls_silent()

    watched.run(1_200)

    ((suspected_ms, state),) = watched.states
    assert state == "suspect"
    assert 700 <= suspected_ms - 10_000 <= 800
    assert suspected_ms in watched.pings
    assert len([ping for ping in watched.pings if ping >= suspected_ms]) >= 3


def test_a_suspect_that_does_not_answer_is_down() -> None:
    watched = alive().falls_silent()

    watched.run(1_500)

    assert [state for _, state in watched.states] == ["suspect", "down"]


def test_heartbeats_do_not_save_a_member_whose_data_path_is_dead() -> None:
    watched = alive()
    watched.answers = False

    watched.run(3_000)

    assert [state for _, state in watched.states] == ["suspect", "down"]
    assert watched.states[0][0] - 10_000 >= 1_500


def test_a_lost_connection_raises_a_suspicion_pings_immediately_and_soon_marks_down() -> None:
    watched = alive().falls_silent()

    watched.liveness.on_path_lost("lost", 1, watched.ms)
    state = watched.state
    watched.run(500)

    assert state == "suspect"
    assert (watched.pings[0], watched.states) == (10_000, [(10_300, "down")])


def test_a_lost_connection_weighs_more_than_silence_but_counts_once() -> None:
    watched = alive().falls_silent().run(800)

    watched.liveness.on_path_lost("lost", 9, watched.ms)
    for _ in range(5):
        watched.run(100)
        watched.liveness.on_path_lost("lost", 99, watched.ms)

    assert [(ms, state) for ms, state in watched.states if state == "down"] == [(11_100, "down")]


def test_a_pong_clears_a_timeout_suspicion_and_starts_a_cooldown() -> None:
    watched = alive()

    for _ in range(70):
        watched.liveness.on_path_lost("timeouts", len(watched.pings) + 1, watched.ms)
        watched.run(100)

    assert watched.states == [(10_000, "alive"), (15_000, "alive")]


def test_no_member_is_marked_down_before_the_process_thread_has_responded() -> None:
    watched = alive()
    watched.answers = False
    watched.heard_ms = watched.ms

    standing_still = watched.run(10_000).state
    watched.heard_ms = None
    watched.run(100)

    assert (standing_still, watched.state) == ("suspect", "down")


def test_a_down_member_is_not_suspected_again() -> None:
    watched = alive().falls_silent().run(2_000)

    watched.liveness.on_path_lost("lost", 1, watched.ms)

    assert watched.state == "down"


def test_a_pong_from_before_the_suspicion_proves_nothing() -> None:
    """The pong was in flight when the member crashed."""
    watched = alive()
    watched.run(600)
    earlier = len(watched.pings)
    watched.falls_silent().liveness.on_path_lost("lost", earlier + 1, watched.ms)

    watched.on_pong(earlier)
    before = watched.state
    watched.run(10)
    watched.on_pong()

    assert (before, watched.state) == ("suspect", "alive")


def test_a_pong_from_before_the_suspicion_does_not_revive_a_down_member() -> None:
    watched = alive()
    watched.run(600)
    earlier = len(watched.pings)
    watched.falls_silent().liveness.on_path_lost("lost", earlier + 1, watched.ms)
    watched.run(1_000)

    watched.on_pong(earlier)

    assert watched.state == "down"


def test_only_an_answered_ping_brings_a_member_back() -> None:
    watched = alive().falls_silent().run(5_000)

    watched.liveness.on_heartbeat(7, 0, watched.ms)
    after_heartbeat = watched.state
    watched.on_pong()

    assert (after_heartbeat, watched.state) == ("down", "alive")


def test_a_stalled_node_suspects_no_member() -> None:
    watched = alive()

    watched.ms += 60_000
    watched.liveness.shift(60_000)
    watched.tick()

    assert watched.states == []


def test_a_local_stall_does_not_count_toward_the_suspicion_timeout() -> None:
    watched = alive().falls_silent()
    watched.liveness.on_path_lost("lost", 1, watched.ms)
    watched.run(200)

    watched.ms += 5_000
    watched.liveness.shift(5_000)
    watched.run(500)

    assert watched.states == [(15_300, "down")]


@pytest.mark.parametrize(("multiplier", "expected_ms"), [(1.0, 1_323), (2.0, 2_646)])
def test_an_unhealthy_node_uses_longer_timeouts(multiplier: float, expected_ms: int) -> None:
    watched = alive(multiplier=multiplier).falls_silent()

    watched.run(4_000)

    assert watched.states[-1][1] == "down"
    assert watched.states[-1][0] - 10_000 == pytest.approx(expected_ms, abs=150)


def test_a_stall_reported_by_a_member_extends_its_timeout() -> None:
    watched = alive()
    watched.liveness.on_heartbeat(0, 500, watched.ms)

    watched.falls_silent().run(4_000)

    assert [(pytest.approx(ms - 10_000, abs=60), state) for ms, state in watched.states] == [
        (1_223, "suspect"), (2_323, "down"),
    ]  # fmt: skip


def test_the_extension_for_reported_stalls_is_bounded() -> None:
    watched = alive()
    watched.liveness.on_heartbeat(0, 2**60, watched.ms)

    watched.falls_silent().run(4_000)

    assert watched.state == "down"


def test_a_higher_incarnation_clears_a_suspicion_of_silence_once_but_is_no_proof_of_the_data_path() -> None:
    watched = alive().falls_silent().run(1_200)
    suspected_ms = watched.states[0][0]

    watched.liveness.on_heartbeat(1, 0, watched.ms)
    state = watched.state
    watched.run(100)
    watched.liveness.on_heartbeat(2, 0, watched.ms)
    watched.run(1_000)

    assert state == "suspect"
    assert watched.states == [(suspected_ms, "suspect"), (11_800, "down")]


def test_the_same_incarnation_clears_nothing() -> None:
    watched = alive().falls_silent().run(1_200)

    watched.liveness.on_heartbeat(0, 0, watched.ms)
    watched.run(300)

    assert watched.state == "down"


def test_a_new_incarnation_does_not_refute_a_lost_connection() -> None:
    watched = alive().falls_silent()
    watched.liveness.on_path_lost("lost", 1, watched.ms)

    watched.run(200)
    watched.liveness.on_heartbeat(1, 0, watched.ms)
    watched.run(150)

    assert watched.states == [(10_300, "down")]


def test_a_member_that_others_reach_is_unreachable_and_alive_when_it_answers() -> None:
    watched = alive(relays=ONE).falls_silent().run(800)
    watched.relays_say("reached")

    watched.run(2_000)
    cut = watched.state
    watched.on_pong()

    assert (cut, watched.state) == ("unreachable", "alive")


def test_indirect_pings_continue_for_a_failed_member() -> None:
    watched = alive(relays=ONE).falls_silent().run(800)
    watched.relays_say("reached")
    watched.run(1_500)
    asked = len(watched.probes)

    watched.run(REPROBE_MS)
    again = watched.probes[asked:]
    watched.relays_say("missed")
    watched.run(REPROBE_MS)

    assert watched.state == "down"
    assert len(again) == 1
    assert len(watched.probes) == asked + 2


def test_a_flapping_member_must_be_stable_for_longer_each_time() -> None:
    watched = alive()

    waits_ms = [watched.fall_and_rise() for _ in range(5)]

    assert waits_ms == [500, 1_500, 2_500, 4_500, 8_500]


def test_a_flapping_member_that_fails_again_restarts_its_stability_period() -> None:
    watched = alive()
    for _ in range(3):
        watched.fall_and_rise()
    watched.falls_silent().run(2_000)

    watched.beats = watched.answers = True
    watched.run(3_000)
    watched.falls_silent().run(3_000)
    watched.beats = watched.answers = True
    watched.run(3_000)
    early = watched.state
    watched.run(2_000)

    assert (early, watched.state) == ("down", "alive")


def test_a_restarted_member_is_alive_with_its_first_pong() -> None:
    watched = alive()
    for _ in range(4):
        watched.fall_and_rise()
    watched.falls_silent().run(2_000)

    watched.liveness.on_record(member("b", generation=2), watched.ms)
    watched.answers = True
    watched.run(10)

    assert watched.state == "alive"


def test_a_new_record_version_from_the_same_process_is_not_a_restart() -> None:
    watched = alive()
    watched.liveness.on_heartbeat(5, 0, watched.ms)

    for version in range(2, 22):
        watched.liveness.on_record(member("b", version=version), watched.ms)

    assert (watched.state, watched.liveness.incarnation) == ("alive", 5)


def test_a_crash_loop_is_down_until_it_has_been_steady() -> None:
    watched = alive()

    states = []
    for number in range(5):
        watched.run(500)
        watched.liveness.on_record(member("b", generation=2 + number), watched.ms)
        states.append(watched.state)
    watched.run(1_500)
    early = watched.state
    watched.run(1_500)

    assert states == ["alive", "alive", "alive", "down", "down"]
    assert (early, watched.state) == ("down", "alive")


def test_widely_spaced_restarts_are_not_a_crash_loop() -> None:
    watched = alive()

    for number in range(10):
        watched.run(RESTART_WINDOW_MS // 3 + 1)
        watched.liveness.on_record(member("b", generation=2 + number), watched.ms)

        assert watched.state == "alive"


def test_a_restarted_member_refutes_a_suspicion_with_an_incarnation_below_that_of_its_old_process() -> None:
    watched = alive()
    watched.liveness.on_heartbeat(incarnation=5, stalled_ms=300, now_ms=watched.ms)

    watched.liveness.on_record(member("b", generation=2), watched.ms)

    assert watched.liveness.stalled_ms == 0

    watched.falls_silent()
    while watched.state == "alive":
        watched.run(10)
    cause = watched.liveness.suspicion.cause
    watched.liveness.on_heartbeat(incarnation=1, stalled_ms=0, now_ms=watched.ms)

    assert (cause, watched.liveness.suspicion.cause) == ("silent", "unanswered")


def test_a_pause_of_this_node_extends_an_indirect_probe() -> None:
    watched = MonitoredMember(answers=False)
    watched.relays_say("missed", wait_ms=600)

    watched.liveness.shift(1_000)

    assert watched.liveness.probe.until_ms == 1_600


@pytest.mark.parametrize("paused_ms", [0, 1_000])
def test_a_member_that_a_peer_reports_has_half_a_probe_timeout_to_respond(paused_ms: int) -> None:
    watched = alive().falls_silent()
    watched.liveness.monitor(enabled=False, now_ms=watched.ms)
    watched.liveness.on_report(incarnation=0, now_ms=watched.ms)
    due_ms = watched.ms + paused_ms + TIMING.probe_timeout_ms // 2

    watched.liveness.shift(paused_ms)
    watched.ms += paused_ms
    watched.run(TIMING.probe_timeout_ms // 2)

    assert watched.states == [(due_ms, "suspect")]
