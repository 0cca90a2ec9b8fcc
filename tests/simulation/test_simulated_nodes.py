"""Faults of simulated processes, disks and links, and their visible effects."""

from random import Random

import pytest
from support.scenarios import NAMES, cluster, get, put, request_id, send_request, stored_values, values

from zdynamo.client.api.validation import make_get, make_put
from zdynamo.client.engine.outcomes import DeadlinePassed, Outcome
from zdynamo.core.durability.schedule import FLUSH_INTERVAL_MS
from zdynamo.core.replica.marks import FINAL_MS
from zdynamo.core.store import DiskSpace
from zdynamo.protocol.client import Absent, ChangeBucket, ClientAnswer, Done, Put, Refused
from zdynamo.protocol.layouts import LayoutPromise
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.network import QUEUE_MAX
from zdynamo.simulation.node import SAVE_SYNCS
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import VANISHED_MS, VirtualDriver

KEY = b"k"


def write(simulation: Simulation, node: str, answers: list[ClientAnswer], *, w: int = 2) -> None:
    """Start a put without waiting for its response."""
    simulation.request(node, Put(request_id(), "", 2_000, "default", KEY, b"v", "", w=w), answers.append)


def ask_a_paused_node(simulation: Simulation, node: str) -> list[Outcome]:
    """Return the outcome of a put sent to a paused node."""
    outcomes: list[Outcome] = []
    simulation.pause(node)
    driver = VirtualDriver(simulation, NAMES, random=Random(1))
    driver.ask(make_put(KEY, ("", b"v"), "default"), 10_000, outcomes.append, f"{node}:client")
    simulation.run(5)
    return outcomes


def commits(simulation: Simulation, name: str) -> list[int]:
    """Record the number of entries in each subsequent commit."""
    seen: list[int] = []
    simulation.disks[name].store.watch = lambda staged: seen.append(len(staged))
    return seen


def test_messages_that_arrive_during_a_commit_form_the_next_batch() -> None:
    simulation = cluster()
    simulation.disks["a"].slow_ms = (50, 50)
    seen, answers = commits(simulation, "a"), []
    for number in range(20):
        message = Put(request_id(), "", 2_000, "default", b"k%d" % number, b"v", "", w=1)
        simulation.request("a", message, answers.append)

    simulation.run(200)

    assert len(answers) == 20
    assert len(seen) <= 4


def test_nothing_is_answered_before_a_slow_commit_is_done() -> None:
    simulation = cluster()
    simulation.disks["a"].slow_ms = (100, 100)
    answers: list[ClientAnswer] = []
    write(simulation, "a", answers, w=1)

    simulation.run(90)
    early = list(answers)
    simulation.run(40)

    assert (early, [type(answer) for answer in answers]) == ([], [Done])


def test_a_resumed_node_processes_queued_messages() -> None:
    simulation = cluster()
    answers: list[ClientAnswer] = []
    simulation.pause("a")
    write(simulation, "a", answers)

    simulation.run(400)
    early = list(answers)
    simulation.resume("a")
    simulation.run(100)

    assert (early, [type(answer) for answer in answers]) == ([], [Done])


@pytest.mark.parametrize("disk_space", ["little", "none"])
def test_a_full_disk_rejects_a_write_without_storing_it(disk_space: DiskSpace) -> None:
    simulation = cluster()
    simulation.disks["a"].store.disk_space = disk_space

    refused = send_request(simulation, "a", Put(request_id(), "", 2_000, "default", KEY, b"v", ""))

    assert isinstance(refused, Refused)
    assert [stored_values(simulation, name, KEY) for name in NAMES] == [set()] * 3


@pytest.mark.parametrize("seed", range(4))
def test_a_failed_commit_stops_the_node_without_sending_its_effects(seed: int) -> None:
    simulation = cluster()
    simulation.disks["a"].store.breaks = Random(seed)
    answers: list[ClientAnswer] = []

    write(simulation, "a", answers, w=1)
    simulation.run(3_000)

    assert answers == []
    assert sorted(simulation.nodes) == ["b", "c"]
    assert [stored_values(simulation, name, KEY) for name in "bc"] == [set()] * 2


def test_a_power_failure_loses_unsynced_writes_and_a_kill_does_not() -> None:
    simulation = cluster()
    simulation.run(2_000)
    put(simulation, "a", KEY, b"v", w=3)

    simulation.cut_power("a")
    simulation.kill("b")

    assert [stored_values(simulation, name, KEY) for name in NAMES] == [set(), {b"v"}, {b"v"}]


def test_a_power_failure_may_keep_a_prefix_of_the_unsynced_commits() -> None:
    simulation = cluster()
    simulation.run(2_000)
    keys = [b"k1", b"k2", b"k3"]
    before = simulation.disks["a"].store.unsynced
    for key in keys:
        put(simulation, "a", key, b"v", w=3)

    kept = simulation.disks["a"].store.unsynced - before - 1
    simulation.cut_power("a", kept=before + kept)

    there = [bool(stored_values(simulation, "a", key)) for key in keys]
    assert kept > 0
    assert there == sorted(there, reverse=True) and True in there and False in there


def test_a_process_exit_closes_its_connections_immediately() -> None:
    simulation = cluster()
    outcomes = ask_a_paused_node(simulation, "a")

    simulation.kill("a")
    simulation.run(20)

    assert outcomes == [DeadlinePassed(10_000, attempts=1, last="")]
    assert all(node.node.counters["peers.unreachable"] for node in simulation.nodes.values())


def test_a_client_detects_a_power_failure_only_by_missed_heartbeats() -> None:
    simulation = cluster()
    outcomes = ask_a_paused_node(simulation, "a")

    simulation.cut_power("a")
    simulation.run(VANISHED_MS - 50)
    early = list(outcomes)
    simulation.run(100)

    assert (early, outcomes) == ([], [DeadlinePassed(10_000, attempts=1, last="")])


def test_a_client_loses_its_connection_when_a_machine_is_back_from_a_power_cut() -> None:
    simulation = cluster()
    outcomes = ask_a_paused_node(simulation, "a")

    simulation.cut_power("a")
    simulation.run(500)
    early = list(outcomes)
    simulation.start("a", "b")
    simulation.run(20)

    assert (early, outcomes) == ([], [DeadlinePassed(10_000, attempts=1, last="")])


def test_a_stalled_link_delays_messages_and_eventually_fills() -> None:
    simulation = cluster()
    network, arrived = simulation.network, []
    network.stall([("x", "y")])

    taken = [network.carry("x", "y", arrived.append, number) for number in range(QUEUE_MAX + 1)]
    simulation.run(100)
    early = list(arrived)
    network.resume([("x", "y")])
    simulation.run(100)

    assert taken == [True] * QUEUE_MAX + [False]
    assert (early, sorted(arrived)) == ([], list(range(QUEUE_MAX)))


def test_a_cut_link_drops_messages() -> None:
    simulation = cluster()
    network, arrived = simulation.network, []
    network.isolate("x", ["y"])

    network.carry("x", "y", arrived.append, 1)
    network.heal()
    network.carry("x", "y", arrived.append, 2)
    simulation.run(100)

    assert arrived == [2]


def test_a_value_is_read_back_over_slow_links() -> None:
    simulation = cluster()
    simulation.network.slow = {("a", "b"): (200, 300), ("b", "a"): (200, 300)}

    put(simulation, "a", KEY, b"v", w=3)

    assert values(get(simulation, "c", KEY, r=3)) == {b"v"}


def test_a_slow_fsync_delays_only_commits_that_sync() -> None:
    simulation = cluster()
    simulation.run(FLUSH_INTERVAL_MS)
    disk, answers = simulation.disks["a"], []
    disk.sync_ms = 400

    write(simulation, "a", answers, w=1)
    simulation.run(20)
    assert len(answers) == 1
    simulation.run_until(lambda: not disk.store.unsynced)
    disk.store.durability = "always"
    write(simulation, "a", answers, w=1)
    simulation.run(390)

    assert len(answers) == 1
    simulation.run_until(lambda: len(answers) == 2, 100)


def test_a_vote_is_announced_only_after_its_slow_save() -> None:
    simulation = cluster()
    for name in "bc":
        simulation.disks[name].sync_ms = 400
    promises = simulation.messages[LayoutPromise]

    simulation.request("a", ChangeBucket(request_id(), "", 60_000, "new", "create", conflict="lww"), lambda _: None)
    simulation.run(SAVE_SYNCS * 400)

    assert simulation.messages[LayoutPromise] == promises
    simulation.run_until(lambda: simulation.messages[LayoutPromise] > promises, 1_000)


@pytest.mark.parametrize(("durability", "responses"), [("always", 0), ("interval", 1)])
def test_a_power_cut_loses_the_commit_whose_fsync_it_interrupts(durability: str, responses: int) -> None:
    simulation, answers = cluster(), []
    simulation.kill("a")
    simulation.draw_sync_ms = lambda: 15
    simulation.start("a")
    simulation.run(2_000)
    put(simulation, "a", b"reserves dots", b"", w=3)
    store = simulation.disks["a"].store
    simulation.run(FINAL_MS + FLUSH_INTERVAL_MS)
    store.durability = durability

    write(simulation, "a", answers, w=1)
    simulation.run(14 if durability == "always" else FLUSH_INTERVAL_MS // 2 + 14)
    assert stored_values(simulation, "a", KEY) == {b"v"}
    simulation.cut_power("a")

    assert (len(answers), stored_values(simulation, "a", KEY)) == (responses, set())


def test_a_client_whose_only_seed_was_starting_learns_the_other_nodes() -> None:
    simulation, outcomes = cluster(), []
    simulation.kill("a")
    simulation.draw_sync_ms = lambda: 5
    simulation.start("a")
    driver = VirtualDriver(simulation, ("a",), random=Random(1))
    driver.ask(make_get(KEY, "default"), 5_000, outcomes.append)
    simulation.run(1_000)

    simulation.kill("a")
    driver.ask(make_put(KEY, ("", b"v"), "default"), 5_000, outcomes.append)
    simulation.run_until(lambda: len(outcomes) == 2, 6_000)

    assert [type(outcome) for outcome in outcomes] == [Absent, Done]


def test_a_restart_of_all_nodes_includes_a_removed_node_that_a_restore_has_started() -> None:
    simulation = cluster()
    faults = FaultSchedule(simulation, Random(1), {}, losses=1)
    faults.kill("a")
    simulation.start("a", "b")

    faults.restart_all()

    assert sorted(simulation.nodes) == sorted(NAMES)
