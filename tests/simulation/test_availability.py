"""The availability check knows which calls can succeed, checks them under every lasting fault, and detects failures."""

from collections import Counter
from random import Random
from typing import get_args

import pytest
from support.scenarios import SLOPPY, all_own, cluster

from zdynamo.core.transfer import missing_owners
from zdynamo.protocol.layouts import LayoutAccept
from zdynamo.protocol.peer import CompareSelection, ListReplica
from zdynamo.simulation.availability.quorums import Quorum, has_quorum, hides_bridge
from zdynamo.simulation.faults import lasting
from zdynamo.simulation.faults.kinds import KINDS
from zdynamo.simulation.faults.lasting import LASTING_KINDS
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.network import between
from zdynamo.simulation.runs import RUNS, RunPlan, run
from zdynamo.simulation.simulator import CLIENT

CALLS = (
    "gets", "gets of absent keys", "puts", "updates", "listings", "counter increments",
    "linearizable gets", "linearizable writes", "linearizable listings", "watches",
)  # fmt: skip
OWNERS = ("a", "b", "c")


def plan(seed, *faults, kind="linearizable", nodes=3, sloppy=False):
    return RunPlan(seed=seed, nodes=nodes, faults=faults, seconds=1, kind=kind, sloppy=sloppy)


def coordinators(simulation, quorum):
    return "".join(name for name in sorted(simulation.disks) if has_quorum(simulation, name, OWNERS, quorum))


def test_a_strict_quorum_needs_a_majority_of_the_owners():
    simulation = cluster(names=tuple("abcde"))

    simulation.network.cut |= between("ad", "bce")

    assert {coordinators(simulation, each) for each in get_args(Quorum)} == {"bce"}


def test_sloppy_quorums_follow_from_the_links_before_any_node_notices_them():
    simulation = cluster(names=tuple("abcde"), limits=SLOPPY)

    simulation.network.cut |= between("ad", "bce")

    assert [coordinators(simulation, each) for each in ("write", "read")] == ["abcde"] * 2
    assert [coordinators(simulation, each) for each in ("absence", "update", "majority")] == ["bce"] * 3


@pytest.mark.parametrize(("is_in_layout", "expected"), [(False, "bc"), (True, "abcd")])
def test_a_new_member_is_a_fallback_once_the_layout_includes_it(is_in_layout, expected):
    simulation = cluster(limits=SLOPPY)
    simulation.start("d", "a")
    simulation.run_until(lambda: all_own(simulation) if is_in_layout else simulation.all_see("abcd"))

    simulation.network.cut |= between("ad", "bc")

    assert [coordinators(simulation, each) for each in ("write", "read")] == [expected] * 2


@pytest.mark.parametrize(("cut", "expected"), [(between("a", "bc"), "bcd"), (between("abc", "abc"), "")])
def test_a_new_member_only_forwards_writes_until_the_layout_includes_it(cut, expected):
    simulation = cluster()
    simulation.start("d", "a")
    simulation.run_until(lambda: simulation.all_see("abcd"))

    simulation.network.cut |= {(one, other) for one, other in cut if one != other}

    assert coordinators(simulation, "write") == expected


@pytest.mark.parametrize(("leaving", "expected"), [("a", True), ("d", False)])
def test_a_leaving_member_counts_only_as_an_owner(leaving, expected):
    simulation = cluster(names=tuple("abcd"), limits=SLOPPY)

    simulation.network.cut |= between("ad", "bc")

    assert has_quorum(simulation, "a", OWNERS, "write", leaving={leaving}) == expected


def test_a_bridge_that_is_no_owner_can_read_but_not_propose():
    simulation = cluster(names=tuple("abcd"))

    simulation.kill("c")
    simulation.network.stall({("a", "b")})

    assert (coordinators(simulation, "absence"), coordinators(simulation, "majority")) == ("d", "")


@pytest.mark.parametrize(
    ("impair", "expected"),
    [
        (lambda simulation: simulation.pause("a"), "bc"),
        (lambda simulation: setattr(simulation.disks["a"], "sync_ms", 400), "bc"),
        (lambda simulation: simulation.network.slow.update({(CLIENT, "a"): (1_000, 1_000)}), "bc"),
        (lambda simulation: simulation.network.slow.update({(CLIENT, "a"): (200, 200)}), "abc"),
    ],
    ids=["paused", "slow syncs", "very slow links", "slow links"],
)
def test_only_a_responsive_node_is_counted_on(impair, expected):
    simulation = cluster()

    impair(simulation)

    assert coordinators(simulation, "write") == expected


def violations_if_withheld(kinds, fault):
    """Return the violations of a run whose nodes stop sending some messages when the fault begins."""
    broken = RUNS["linearizable"](plan(1, fault), None)

    def withhold(sender, messages):
        if broken.faults.log:
            broken.simulation.withheld = frozenset(kinds)
        return 0

    broken.simulation.frame_filters.append(withhold)
    return broken.result().violations


@pytest.mark.slow
def test_a_call_that_fails_despite_its_quorum_is_a_violation():
    violations = violations_if_withheld({ListReplica, CompareSelection}, "long-kill")

    assert violations and all(each.promise == "availability" and "listings" in each.what for each in violations)


@pytest.mark.slow
def test_a_change_that_never_finishes_is_a_violation():
    violations = violations_if_withheld({LayoutAccept}, "slow-sync")

    assert violations and all("does not finish" in each.what for each in violations)


@pytest.mark.slow
@pytest.mark.parametrize("fault", LASTING_KINDS)
def test_every_kind_of_call_is_checked_under_every_lasting_fault(fault):
    wanted = {f"available {call}" for call in CALLS}
    if fault == "slow-sync":
        wanted |= {"bucket changes with slow syncs", "membership changes with slow syncs"}
    if fault == "power-cut-all":
        wanted |= {"available calls during recovery"}
    reached = Counter()

    for seed in range(1, 20):  # A few are enough.
        result = run(plan(seed, fault, nodes=4))
        assert (result.violations, result.faults[0].name) == ([], fault)
        reached += result.coverage
        if wanted <= reached.keys():
            break

    assert wanted <= reached.keys()


@pytest.mark.slow
# The omitted kinds have their own faults.
@pytest.mark.parametrize("kind", [kind for kind in RUNS if kind not in ("sequential", "latency", "accidents")])
@pytest.mark.parametrize("sloppy", [False, True])
def test_every_kind_of_run_checks_availability(kind, sloppy):
    result = run(plan(1, "long-isolate", kind=kind, sloppy=sloppy))

    assert result.violations == []
    assert result.coverage["available puts"] > 0


@pytest.mark.parametrize("nodes", [3, 4])
def test_a_strict_put_leaves_a_hint_for_an_owner_that_is_down(nodes):
    result = run(plan(1, "long-kill", kind="drops", nodes=nodes))

    assert result.violations == []
    assert result.coverage["puts whose hints were checked"] > 0


def result_with_waiting_survivors():
    results = (run(plan(seed, "stays-down")) for seed in range(1, 20))
    return next(each for each in results if each.coverage["runs with a node that stays down after a power cut"])


@pytest.mark.slow
def test_the_survivors_of_a_power_cut_are_checked_with_every_kind_of_call():
    result = result_with_waiting_survivors()

    assert result.violations == []
    assert {f"available {call}" for call in CALLS if call != "watches"} <= result.coverage.keys()


@pytest.mark.slow
def test_survivors_that_wait_longer_than_promised_are_a_violation(monkeypatch):
    monkeypatch.setattr(missing_owners, "WAIT_MS", 90_000)

    violations = result_with_waiting_survivors().violations

    assert {each.promise for each in violations} == {"availability"}


@pytest.mark.slow
def test_a_leave_is_requested_again_if_its_member_was_taken_for_down():
    planned = RUNS["eventual"](plan(1, kind="eventual", nodes=6), None)
    simulation = planned.simulation
    assert planned.form()
    simulation.network.cut |= between(planned.names, planned.names)
    simulation.run(10_000)

    planned.faults.inject("leave", KINDS["leave"])
    simulation.run(500)
    statuses = {node.view.me.status for node in simulation.nodes.values()}
    simulation.network.cut.clear()
    simulation.run(60_000)

    assert statuses == {"member"}
    assert {len(node.view.layout.members) for node in simulation.nodes.values()} == {5}


@pytest.mark.slow
def test_a_change_keeps_its_time_limit_if_the_slow_disk_is_gone_before_it_begins():
    """This happens if the node with that disk has left the cluster, and exits."""
    planned = RUNS["linearizable"](plan(1, "slow-sync"), None)

    def end_slow_syncs(sender, messages):
        for disk in planned.simulation.disks.values():
            disk.sync_ms = 0
        return 0

    planned.simulation.frame_filters.append(end_slow_syncs)
    result = planned.result()

    assert result.violations == []
    assert any(name.endswith("changes with slow syncs") for name in result.coverage)


def conditions(simulation):
    """Return a copy of everything that a lasting fault can impair."""
    network = simulation.network
    return {
        "running": {name for name, node in simulation.nodes.items() if not node.paused},
        "sync_ms": {name: disk.sync_ms for name, disk in simulation.disks.items()},
        "links": (set(network.cut), set(network._held), dict(network.slow)),
        "withheld": simulation.withheld,
    }


@pytest.mark.parametrize("fault", LASTING_KINDS)
def test_a_lasting_fault_leaves_nothing_impaired_when_it_ends(monkeypatch, fault):
    monkeypatch.setattr(lasting, "POWER_RETURNS_MS", 100)
    simulation = cluster(names=OWNERS, partitions=1)
    simulation.zones = dict(zip(OWNERS, "xxy", strict=True))
    faults = FaultSchedule(simulation, Random(1), {}, losses=0)
    healthy = conditions(simulation)

    for _ in range(4):  # Each injection chooses its victims and its variant anew.
        _, end = faults.inject(fault, LASTING_KINDS[fault])
        impaired = conditions(simulation)
        simulation.run(lasting.POWER_RETURNS_MS if fault == lasting.POWER_CUT_ALL else 0)
        end()

        assert impaired != healthy
        assert conditions(simulation) == healthy


@pytest.mark.parametrize(
    ("slow", "reached", "serving", "expected"),
    [("b", "abcd", "d", True), ("", "abcd", "d", False), ("b", "abcd", "ad", False), ("b", "d", "d", False)],
)
def test_a_bridge_is_excused_only_if_a_slow_owner_can_delay_the_search_for_it(slow, reached, serving, expected):
    simulation = cluster(names=tuple("abcd"))
    for name in slow:
        simulation.disks[name].sync_ms = 400

    assert hides_bridge(simulation, OWNERS, reached, serving) == expected
