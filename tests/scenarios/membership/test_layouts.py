"""Reads return the latest write while a simulated cluster rebalances."""

from itertools import count

import pytest
from support.scenarios import all_own, cluster, get, owners, put, request_id, send_request, values

from zdynamo.protocol.client import ChangeMember, MemberChanged, Refused
from zdynamo.protocol.cluster import FIRST
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.simulator import Simulation

SEEDS = range(8)
KEYS = [b"key-%d" % number for number in range(30)]
RESTS = (
    cluster_invariants.all_own,
    cluster_invariants.one_view,
    cluster_invariants.settled,
    cluster_invariants.convergence,
    cluster_invariants.hints_drained,
)


def wait_until_balanced(simulation: Simulation) -> None:
    """Wait until every node owns its target share and stores no other partitions."""
    simulation.run_until(lambda: not any(True for audit in RESTS for _ in audit(simulation)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_reads_return_the_latest_write_while_new_members_take_over_partitions(seed: int) -> None:
    simulation = cluster(seed)
    for key in KEYS:
        put(simulation, "a", key, b"before")

    simulation.start("d", "a")
    simulation.start("e", "b")
    for number in count():
        key, asked = KEYS[number % len(KEYS)], ["abc"[(number + step) % 3] for step in range(3)]
        context = get(simulation, asked[0], key).context  # type: ignore[union-attr]
        put(simulation, asked[1], key, b"%d" % number, context)
        assert values(get(simulation, asked[2], key)) == {b"%d" % number}
        if number >= len(KEYS) and all_own(simulation):
            break

    wait_until_balanced(simulation)


def steps(simulation: Simulation) -> set[str]:
    """Return the layout change steps that the nodes currently report."""
    return {node.view.layout.step for node in simulation.nodes.values() if node.view and node.view.layout}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_join_completes_without_losing_writes_when_another_joiner_crashes(seed: int) -> None:
    simulation = cluster(seed)
    for key in KEYS:
        put(simulation, "a", key, b"before")
    for name in "de":
        simulation.start(name, "a")
    simulation.run_until(lambda: "taking" in steps(simulation))

    simulation.kill("e")
    for key in KEYS:
        put(simulation, "b", key, b"after", get(simulation, "a", key).context)  # type: ignore[union-attr]
    simulation.run_until(
        lambda: steps(simulation) == {"rest"} and any("d" in owners(simulation, key) for key in KEYS), 100_000
    )

    assert [values(get(simulation, "d", key, r=2)) for key in KEYS] == [{b"after"}] * len(KEYS)
    simulation.start("e")
    wait_until_balanced(simulation)
    assert [values(get(simulation, "e", key, r=3)) for key in KEYS] == [{b"after"}] * len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_an_owner_that_was_down_during_a_rebalance_reads_later_writes(seed: int) -> None:
    simulation = cluster(seed)
    for key in KEYS:
        put(simulation, "a", key, b"before")
    simulation.kill("c")
    simulation.run_until(lambda: simulation.all_see("c", "down"))
    simulation.start("d", "a")
    simulation.start("e", "b")
    simulation.run(30_000)
    for key in KEYS:
        put(simulation, "b", key, b"after", get(simulation, "a", key).context)  # type: ignore[union-attr]

    returned = simulation.start("c")
    simulation.run_until(lambda: not (returned.node.clock_monitor.refusal or returned.node.placement.forming))

    assert [values(get(simulation, "c", key)) for key in KEYS] == [{b"after"}] * len(KEYS)
    wait_until_balanced(simulation)


def grown(seed: int, min_members: int) -> tuple[Simulation, Disk]:
    """Return a cluster with data, and a copy of the first node's disk from before the others joined.

    That node has since restarted, so its peers can detect that the copy is stale.
    """
    simulation = Simulation(seed, min_members=min_members)
    simulation.start("a")
    simulation.run(100)
    early = simulation.disks["a"].copy(snapshot=True)
    assert early.kept.layout is not None and early.kept.layout.number == FIRST
    for name in "bcde":
        simulation.start(name, "a")
    simulation.run_until(lambda: simulation.all_see("abcde") and all_own(simulation))
    for key in KEYS:
        put(simulation, "b", key, b"value")
    simulation.kill("a")
    simulation.run(500)
    simulation.start("a")
    wait_until_balanced(simulation)
    return simulation, early


def restore(simulation: Simulation, early: Disk) -> None:
    simulation.kill("a")
    simulation.run(3_000)
    simulation.disks["a"] = early
    simulation.start("a")


@pytest.mark.slow
@pytest.mark.parametrize("min_members", [1, 3])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_bootstrap_node_restored_from_the_first_layout_does_not_revert_ownership(seed: int, min_members: int) -> None:
    simulation, early = grown(seed, min_members)
    before = simulation.nodes["b"].view.layout  # type: ignore[union-attr]

    restore(simulation, early)
    simulation.run_until(lambda: simulation.all_see("abcde"))
    wait_until_balanced(simulation)

    assert [node.view.layout for node in simulation.nodes.values() if node.view] == [before] * 5
    assert [key for key in KEYS if values(get(simulation, "a", key)) != {b"value"}] == []


@pytest.mark.slow
@pytest.mark.parametrize("min_members", [1, 3])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_bootstrap_node_restored_from_before_any_join_never_reports_a_key_absent(seed: int, min_members: int) -> None:
    simulation, early = grown(seed, min_members)

    restore(simulation, early)
    for asked in count():
        answer = get(simulation, "a", KEYS[asked % len(KEYS)])
        if not isinstance(answer, Refused):
            break
        simulation.run(100)

    assert values(answer) == {b"value"}


def test_a_member_leaves_even_if_its_final_messages_are_lost() -> None:
    simulation = cluster(names=("a", "b", "c", "d"))
    leaving = simulation.nodes["d"]
    assert leaving.view is not None
    changed = send_request(simulation, "a", ChangeMember(request_id(), "", leaving.view.me.id, "leave"))
    assert isinstance(changed, MemberChanged)

    simulation.tick_ms = 1
    simulation.run_until(lambda: len(leaving.view.layout.members) == 3)  # type: ignore[union-attr]
    simulation.network.isolate("d", "abc")
    simulation.run_until(lambda: "d" not in simulation.nodes)
    simulation.network.heal()

    simulation.run_until(lambda: all(len(node.members) == 3 for node in simulation.nodes.values()), 10_000)
