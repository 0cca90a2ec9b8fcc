"""Sloppy quorums and hinted handoff on simulated clusters (paper 4.6)."""

import pytest
from support.scenarios import BUCKET, SLOPPY, cluster, get, owners, put, request_id, send_request, stored_values, values

from zdynamo.protocol.client import Done, Found, Get, OutcomeUnknown, Put, QuorumNotMet
from zdynamo.protocol.peer import ReplayHint, ReplicaStored
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

FIVE = ("a", "b", "c", "d", "e")


def five(seed: int = 1) -> Simulation:
    return cluster(seed, FIVE, limits=SLOPPY)


def take_down(simulation: Simulation, *names: str) -> None:
    for name in names:
        simulation.kill(name)
    simulation.run_until(lambda: simulation.all_see(names, "down"), 10_000)


def bring_back(simulation: Simulation, *names: str) -> None:
    for name in names:
        simulation.start(name)
    simulation.run_until(lambda: simulation.all_see(FIVE), 20_000)


def hints(simulation: Simulation) -> dict[str, int]:
    """Return the hint count of each running node that has hints."""
    held = {
        name: sum(each.count for each in node.node.replica.hints.backlogs.values())
        for name, node in simulation.nodes.items()
    }
    return {name: count for name, count in held.items() if count}


@pytest.mark.parametrize("seed", range(3))
def test_with_two_of_three_owners_down_writes_are_accepted_read_and_handed_off(seed: int) -> None:
    simulation = five(seed)
    here, *gone = owners(simulation, b"k")
    put(simulation, here, b"before", b"other")

    take_down(simulation, *gone)
    put(simulation, here, b"k", b"v")
    while_away = values(get(simulation, here, b"k"))
    held = hints(simulation)
    bring_back(simulation, *gone)
    simulation.run_until(lambda: not hints(simulation), 20_000)

    assert while_away == {b"v"}
    assert sum(held.values()) == 2
    assert [stored_values(simulation, name, b"k") for name in (here, *gone)] == [{b"v"}] * 3
    assert [stored_values(simulation, name, b"k") for name in FIVE if name not in (here, *gone)] == [set(), set()]


def test_a_coordinator_that_is_the_only_fallback_counts_towards_a_read() -> None:
    simulation = cluster(names=FIVE[:4], limits=SLOPPY)
    here, *gone = owners(simulation, b"k")
    (fallback,) = {*FIVE[:4]} - {here, *gone}
    put(simulation, here, b"k", b"v", w=3)

    take_down(simulation, *gone)

    assert values(get(simulation, fallback, b"k")) == {b"v"}
    assert isinstance(get(simulation, fallback, b"k", pr=2), QuorumNotMet)


@pytest.mark.parametrize("fault", ["kill", "cut_power", "pause"])
@pytest.mark.parametrize(("is_stored", "pr"), [(True, 0), (True, 2), (False, 0)])
def test_a_coordinator_becomes_the_last_fallback_before_failed_nodes_are_marked_down(fault, is_stored, pr) -> None:
    simulation = five()
    survivor, *others = owners(simulation, b"key")
    coordinator, fallback = sorted(simulation.nodes.keys() - {survivor, *others})
    if is_stored:
        put(simulation, survivor, b"key", b"value")
    for name in (*others, fallback):
        getattr(simulation, fault)(name)
    simulation.run(20)  # The connections to killed nodes break, but no node is marked down yet.

    answer = send_request(simulation, coordinator, Get(request_id(), "", 5_000, BUCKET, b"key", pr=pr))

    assert type(answer) is (Found if is_stored and not pr else QuorumNotMet)


def test_with_all_owners_down_two_fallbacks_accept_a_write() -> None:
    simulation = five()
    gone = owners(simulation, b"k")
    here, other = (name for name in FIVE if name not in gone)
    put(simulation, here, b"before", b"other")

    take_down(simulation, *gone)
    put(simulation, here, b"k", b"v")
    while_away = values(get(simulation, other, b"k"))
    bring_back(simulation, *gone)
    simulation.run_until(lambda: not hints(simulation), 20_000)

    assert while_away == {b"v"}
    assert [stored_values(simulation, name, b"k") for name in gone] == [{b"v"}] * 3
    assert [stored_values(simulation, name, b"k") for name in (here, other)] == [set(), set()]


def test_in_a_cluster_of_three_the_coordinator_keeps_the_hints() -> None:
    simulation = cluster()

    take_down(simulation, "c")
    put(simulation, "a", b"k", b"v")
    held = hints(simulation)
    simulation.start("c")
    simulation.run_until(lambda: simulation.all_see(("a", "b", "c")) and not hints(simulation), 20_000)

    assert held == {"a": 1}
    assert [stored_values(simulation, name, b"k") for name in ("a", "b", "c")] == [{b"v"}] * 3


def test_a_strict_write_and_a_strict_read_need_owners() -> None:
    simulation = five()
    here, *gone = owners(simulation, b"k")
    put(simulation, here, b"k", b"v")

    take_down(simulation, *gone)
    wrote = send_request(simulation, here, Put(request_id(), "", 2_000, "default", b"k", b"w", "", pw=2))
    read = send_request(simulation, here, Get(request_id(), "", 2_000, "default", b"k", pr=2))

    assert isinstance(wrote, QuorumNotMet) and (wrote.needed, wrote.got) == (2, 1)
    assert isinstance(read, QuorumNotMet) and (read.needed, read.got) == (2, 1)


def test_fallbacks_do_not_report_an_unwritten_key_absent() -> None:
    simulation = five()
    here, *gone = owners(simulation, b"k")
    put(simulation, here, b"other", b"v")

    take_down(simulation, *gone)

    assert isinstance(get(simulation, here, b"k"), QuorumNotMet)


def test_an_unresponsive_owner_costs_one_replica_timeout() -> None:
    simulation = five()
    here, *silent = owners(simulation, b"k")
    put(simulation, here, b"k", b"before")
    simulation.network.isolate(silent[0], FIVE)
    simulation.network.isolate(silent[1], FIVE)
    began_ms = simulation.time_ms

    done = send_request(simulation, here, Put(request_id(), "", 2_000, "default", b"k", b"after", ""))

    assert isinstance(done, Done)
    assert simulation.time_ms - began_ms < 2 * simulation.limits.replica_timeout_ms


def test_an_owner_and_its_hint_count_as_one_replica() -> None:
    """One owner responds after a fallback has replaced it. Another never responds."""
    simulation = cluster(1, FIVE[:4], limits=SLOPPY)
    put(simulation, "a", b"before", b"other")
    here, late, silent = owners(simulation, b"k")
    (other,) = {*FIVE[:4]} - {here, late, silent}
    simulation.network.slow = {(late, here): (130, 130)}
    simulation.network.isolate(silent, FIVE)

    answer = send_request(simulation, here, Put(request_id(), "", 2_000, "default", b"k", b"v", "", w=3))
    simulation.run_until(lambda: other not in hints(simulation), 20_000)

    assert [name for name in FIVE[:4] if stored_values(simulation, name, b"k")] == sorted((here, late))
    assert isinstance(answer, OutcomeUnknown) and (answer.needed, answer.got) == (3, 2)


def test_both_sides_of_a_network_partition_accept_writes_that_become_siblings() -> None:
    simulation = five()
    put(simulation, "a", b"k", b"before")
    few, many = ("a", "b"), ("c", "d", "e")
    for name in few:
        simulation.network.isolate(name, many)
    simulation.run_until(
        lambda: all(
            {member.record.name for member in simulation.nodes[name].view.members if member.state == "down"}
            == set(away)
            for here, away in ((few, many), (many, few))
            for name in here
        ),
        10_000,
    )

    for here, value in (("a", b"few"), ("c", b"many")):
        put(simulation, here, b"k", value)
    simulation.network.heal()
    simulation.run_until(lambda: simulation.all_see(FIVE) and not hints(simulation), 30_000)

    assert [stored_values(simulation, name, b"k") for name in owners(simulation, b"k")] == [{b"few", b"many"}] * 3


def test_hints_survive_a_restart() -> None:
    simulation = five()
    here, *gone = owners(simulation, b"k")
    put(simulation, here, b"before", b"other")
    take_down(simulation, *gone)
    put(simulation, here, b"k", b"v")

    for name in [name for name in FIVE if name not in gone]:
        simulation.kill(name)
    for name in FIVE:
        simulation.start(name)
    simulation.run_until(lambda: simulation.all_see(FIVE) and not hints(simulation), 30_000)

    assert [stored_values(simulation, name, b"k") for name in (here, *gone)] == [{b"v"}] * 3


def test_a_put_leaves_a_hint_for_a_disconnected_owner_that_is_not_yet_marked_down() -> None:
    simulation = cluster(partitions=1)
    simulation.kill("c")
    simulation.run(50)

    put(simulation, "a", b"key", b"value")

    node = simulation.nodes["a"].node
    assert not node.placement.down
    assert [node.placement.name_of(target) for target in node.replica.hints.backlogs] == ["c"]


def test_a_put_replaces_the_previous_value_although_its_coordinator_has_handed_off_its_copy() -> None:
    simulation = cluster(names=FIVE[:4], partitions=2)
    names = owners(simulation, b"key")
    (bridge,) = simulation.nodes.keys() - names
    put(simulation, names[0], b"key", b"old", w=3)
    simulation.network.cut |= between(names, names)
    simulation.run(5_000)
    prompt: set[str] = set()

    def delay_first_report(sender, messages):
        if sender in prompt or not any(isinstance(each, ReplicaStored) and each.beyond for each in messages):
            return 0
        prompt.add(sender)
        simulation.withheld = frozenset()
        return 8_000  # The second replay of the hints overtakes the report.

    simulation.withheld = frozenset({ReplayHint})
    simulation.frame_filters.append(delay_first_report)
    answer = send_request(simulation, bridge, Put(request_id(), "", 15_000, BUCKET, b"key", b"new", ""))

    assert (type(answer), prompt) == (Done, set(names))
    assert values(get(simulation, bridge, b"key")) == {b"new"}


@pytest.mark.parametrize("split_ms", [0, 700, 3_000], ids=["unnoticed", "suspected", "down"])
def test_hints_arrive_within_two_seconds_after_a_split_has_healed(split_ms: int) -> None:
    simulation = five()
    here, *far = owners(simulation, b"k")
    for name in far:
        simulation.network.isolate(name, {*FIVE} - {*far})
    simulation.run(split_ms)
    put(simulation, here, b"k", b"v")
    simulation.run(50)
    held = sum(hints(simulation).values())

    simulation.network.heal()
    simulation.run_until(lambda: simulation.all_see(FIVE), 20_000)
    simulation.run(2_000)

    assert (held, hints(simulation)) == (2, {})
    assert [stored_values(simulation, name, b"k") for name in far] == [{b"v"}] * 2
