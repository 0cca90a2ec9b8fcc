"""Failure detection in simulated clusters: down members, unreachable members and false suspicions."""

from collections import Counter
from collections.abc import Iterable

import pytest
from support.scenarios import cluster, owners, request_id

from zdynamo.core.membership.detector.failure_detector import INDIRECT_PINGS_MAX
from zdynamo.core.membership.detector.suspicion import RELAYS_MAX
from zdynamo.protocol import codec
from zdynamo.protocol.client import ClientAnswer, Get, Put
from zdynamo.protocol.peer import IndirectPing, PeerMessage
from zdynamo.simulation.simulator import Simulation

FIVE = ("a", "b", "c", "d", "e")
NINE = tuple("abcdefghi")
ACCUSATIONS = ("member.down", "member.unreachable")


def states(simulation: Simulation) -> dict[str, str]:
    """Return the peers that each node does not consider alive, such as `{"a": "b unreachable"}`."""
    by_node = {}
    for name, node in simulation.nodes.items():
        assert node.view is not None
        bad = [f"{member.record.name} {member.state}" for member in node.view.members if member.state != "alive"]
        if bad:
            by_node[name] = ", ".join(sorted(bad))
    return by_node


def accusations(simulation: Simulation) -> list[tuple[str, str, str]]:
    return [
        (name, note.name, str(note.fields["member"])) for _, name, note in simulation.notes if note.name in ACCUSATIONS
    ]


def cut(simulation: Simulation, one: str, other: str) -> None:
    """Cut all links between the two groups, in both directions."""
    for name in one:
        simulation.network.isolate(name, other)


def pause(simulation: Simulation, name: str, for_ms: int) -> None:
    simulation.pause(name)
    simulation.run(for_ms)
    simulation.resume(name)


def run_under_load(simulation: Simulation, for_ms: int) -> None:
    """Run the simulation with 100 puts per second sent to `a`."""
    for number in range(for_ms // 10):
        put = Put(request_id(), "", 2_000, "default", b"%d" % number, b"", "")
        simulation.request("a", put, lambda answer: None)
        simulation.run(10)


class MessageCountingSimulation(Simulation):
    """Counts peer messages by second and type."""

    def send(self, sender: str, address: str, frame: bytes, messages: Iterable[PeerMessage] = ()) -> None:
        for message in codec.decode_frame(frame).messages:
            self.count[self.time_ms // 1_000, type(message)] += 1
        super().send(sender, address, frame, messages)

    count: Counter[tuple[int, type[PeerMessage]]] = Counter()

    def sent(self, kind: type[PeerMessage]) -> list[int]:
        return [number for (_, each), number in self.count.items() if each is kind]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_one_way_link_failure_is_detected_at_both_ends_and_not_mistaken_for_a_crash(seed: int) -> None:
    simulation = cluster(seed, FIVE)

    simulation.network.cut.add(("a", "b"))
    simulation.run(10_000)
    cut_off = states(simulation)
    simulation.network.heal()
    simulation.run(2_000)

    assert cut_off == {"a": "b unreachable", "b": "a unreachable"}
    assert states(simulation) == {}


@pytest.mark.parametrize("seed", range(5))
def test_a_two_way_link_failure_is_detected_only_at_its_ends(seed: int) -> None:
    simulation = cluster(seed, FIVE)

    cut(simulation, "a", "b")
    simulation.run(4_000)

    assert states(simulation) == {"a": "b unreachable", "b": "a unreachable"}


@pytest.mark.slow
def test_a_node_cut_off_from_half_of_its_peers_marks_none_down() -> None:
    simulation = cluster(1, FIVE)

    cut(simulation, "a", "de")
    simulation.run(10_000)
    cut_off = states(simulation)
    simulation.network.heal()
    simulation.run(2_000)

    assert cut_off == {"a": "d unreachable, e unreachable", "d": "a unreachable", "e": "a unreachable"}
    assert states(simulation) == {}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_partitioned_halves_mark_each_other_down_and_rejoin_after_healing(seed: int) -> None:
    simulation = cluster(seed, FIVE)

    cut(simulation, "ab", "cde")
    simulation.run(10_000)
    halves = states(simulation)
    simulation.network.heal()
    simulation.run(2_000)

    theirs, ours = "c down, d down, e down", "a down, b down"
    assert halves == {"a": theirs, "b": theirs, "c": ours, "d": ours, "e": ours}
    assert states(simulation) == {}


@pytest.mark.slow
def test_a_node_that_crashes_behind_a_cut_link_is_eventually_marked_down() -> None:
    simulation = cluster(1, FIVE)
    cut(simulation, "a", "b")
    simulation.run(5_000)

    simulation.kill("b")
    simulation.run(10_000)

    assert states(simulation) == dict.fromkeys("acde", "b down")


@pytest.mark.slow
def test_a_node_that_restarts_behind_a_cut_link_is_unreachable_not_down() -> None:
    simulation = cluster(1, FIVE)
    simulation.kill("b")
    simulation.run(3_000)
    cut(simulation, "a", "b")

    simulation.start("b", "c")
    simulation.run(10_000)

    assert states(simulation) == {"a": "b unreachable", "b": "a unreachable"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_half_second_pauses_cause_no_false_accusations(seed: int) -> None:
    simulation = cluster(seed, FIVE)
    simulation.notes.clear()

    for turn in range(20):
        pause(simulation, FIVE[turn % 5], 500)
        simulation.run(500)

    assert accusations(simulation) == []
    assert [note.fields for _, _, note in simulation.notes if note.name == "member.suspected"] == []


@pytest.mark.slow
def test_half_second_pauses_under_load_cause_no_suspicion() -> None:
    simulation = cluster(1, FIVE)
    simulation.notes.clear()

    for name in FIVE[1:]:
        simulation.pause(name)
        run_under_load(simulation, 500)
        simulation.resume(name)
        run_under_load(simulation, 500)

    assert [note.fields for _, _, note in simulation.notes if note.name == "member.suspected"] == []


@pytest.mark.slow
def test_a_long_paused_node_is_marked_down_and_rejoins_without_suspecting_peers() -> None:
    simulation = cluster(1, FIVE)
    simulation.notes.clear()

    pause(simulation, "c", 5_000)
    away = states(simulation)
    simulation.run(1_000)

    assert {name: by_node for name, by_node in away.items() if name != "c"} == dict.fromkeys("abde", "c down")
    assert [note.name for _, name, note in simulation.notes if name == "c"] == ["node.paused"]
    assert states(simulation) == {}


@pytest.mark.slow
def test_an_isolated_node_accuses_its_peers_later_than_they_accuse_it() -> None:
    simulation = cluster(1, FIVE)
    simulation.notes.clear()

    simulation.network.isolate("a", "bcde")
    simulation.run(5_000)

    at_ms: dict[str, list[int]] = {}
    for time_ms, name, note in simulation.notes:
        if note.name in ACCUSATIONS:
            at_ms.setdefault(name, []).append(time_ms)
    assert [len(at_ms[name]) for name in FIVE] == [4, 1, 1, 1, 1]
    assert min(at_ms["a"]) > 1_000 + max(at_ms["b"] + at_ms["c"] + at_ms["d"] + at_ms["e"])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_live_member_refutes_a_suspicion(seed: int) -> None:
    simulation = cluster(seed, FIVE)
    simulation.notes.clear()

    simulation.network.cut.add(("b", "a"))
    simulation.run_until(lambda: states(simulation) == {"a": "b suspect"}, 3_000)
    simulation.run(200)
    simulation.network.heal()
    simulation.run(1_000)

    assert simulation.nodes["b"].membership.detector.incarnation >= 1
    assert (accusations(simulation), states(simulation)) == ([], {})


@pytest.mark.slow
def test_a_flapping_member_is_readmitted_with_a_backoff_that_expires() -> None:
    simulation = cluster(1, FIVE)

    simulation.notes.clear()
    for _ in range(12):
        simulation.network.isolate("b", "acde")
        simulation.run(3_500)
        simulation.network.heal()
        simulation.run(2_500)
    returns = [note for _, name, note in simulation.notes if name == "a" and note.name == "member.alive"]
    simulation.run(10_000)

    assert 4 <= len(returns) <= 5  # Of 12: three, plus one or two after the first failures expire.
    assert states(simulation) == {}


@pytest.mark.slow
def test_occasional_restarts_do_not_delay_readmission() -> None:
    simulation = cluster(1, FIVE)

    for _ in range(6):
        simulation.kill("b")
        simulation.run(7_000)
        simulation.start("b")
        simulation.run_until(lambda: simulation.all_see(FIVE), 1_000)


def test_a_lost_connection_is_noticed_in_half_a_second() -> None:
    simulation = cluster(1, FIVE)

    simulation.kill("b")
    simulation.run(500)

    assert states(simulation) == dict.fromkeys("acde", "b down")


def test_message_processing_time_is_not_mistaken_for_a_local_stall() -> None:
    simulation = cluster(1, FIVE)

    simulation.network.cut.add(("a", "b"))
    for _ in range(100):
        simulation.run(50)
        healths = [node.membership.detector.health for node in simulation.nodes.values()]
        assert {health.multiplier(simulation.time_ms) for health in healths} == {1}


def test_a_node_whose_commit_stalls_marks_no_peer_down_and_serves_queued_requests() -> None:
    simulation, hangs_ms = cluster(1, FIVE), 5_000
    simulation.notes.clear()
    answers: list[ClientAnswer] = []
    own = next(key for key in (b"%d" % number for number in range(99)) if "b" in owners(simulation, key))

    simulation.disks["b"].slow_ms = (hangs_ms, hangs_ms)
    simulation.request("b", Put(request_id(), "", 3 * hangs_ms, "default", own, b"", ""), answers.append)
    simulation.run(100)
    assert answers == [], "its commit is going on"
    simulation.disks["b"].slow_ms = (0, 0)
    simulation.run(hangs_ms - 200)
    simulation.request("b", Get(request_id(), "", 3 * hangs_ms, "default", b"other"), answers.append)
    simulation.run(1_000)

    assert [accused for accuser, _, accused in accusations(simulation) if accuser == "b"] == []
    assert sorted(type(answer).__name__ for answer in answers) == ["Absent", "Done"]


class StuckNodeSimulation(Simulation):
    """A node that sends heartbeats but processes no other messages, as if only its router thread ran."""

    name = ""

    def send(self, sender: str, target: str, frame: bytes, messages: Iterable[PeerMessage] = ()) -> None:
        if self.name not in (sender, target):
            super().send(sender, target, frame, messages)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_unanswered_requests_mark_a_heartbeating_node_down_sooner_than_pings(seed: int) -> None:
    simulation = StuckNodeSimulation(seed, min_members=5)
    for name in FIVE:
        simulation.start(name, *FIVE[: name != "a"])
    simulation.run_until(lambda: simulation.all_see(FIVE), 10_000)
    simulation.run(1_000)
    simulation.notes.clear()

    simulation.name = "b"
    run_under_load(simulation, 2_000)

    suspected = [
        note.fields["cause"] for _, name, note in simulation.notes if (name, note.name) == ("a", "member.suspected")
    ]
    assert suspected == ["timeouts"]
    assert states(simulation)["a"] == "b down"


@pytest.mark.slow
def test_many_simultaneous_crashes_cause_no_probe_storm() -> None:
    simulation = MessageCountingSimulation(1, min_members=9)
    for name in NINE:
        simulation.start(name, *NINE[: name != "a"])
    simulation.run_until(lambda: simulation.all_see(NINE), 10_000)
    simulation.run(1_000)
    simulation.count.clear()

    for name in "fghi":
        simulation.kill(name)
    simulation.run(60_000)

    survivors, dead = 5, 4
    probes = simulation.sent(IndirectPing)
    assert max(probes) <= survivors * min(INDIRECT_PINGS_MAX, RELAYS_MAX * dead)
    assert sum(probes) <= survivors * dead * RELAYS_MAX * (1 + 60 // 5)
    assert simulation.all_see("fghi", "down")
