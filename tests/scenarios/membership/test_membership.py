"""Membership in simulated clusters: who finds whom, who is refused, who is one member and not two."""

import itertools

import pytest
from support.scenarios import all_own, get, put, stored_values, values

from zdynamo.core.membership.events import Profile
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation


def cluster(*names: str, seed: int = 1) -> Simulation:
    """Each node knows only the one before it; all are owners."""
    simulation = Simulation(seed, min_members=len(names))
    simulation.start(names[0])
    for before, name in itertools.pairwise(names):
        simulation.start(name, before)
    simulation.run_until(lambda: simulation.all_see(names) and all_own(simulation), 5_000)
    return simulation


def profile_of(simulation: Simulation, name: str, *seeds: str) -> Profile:
    """The configuration of a node at the addresses of that one."""
    view = simulation.nodes[name].view
    assert view is not None
    return Profile(
        name=name, addresses=view.me.addresses, zone="", weight=1, seeds=seeds, found=False, constants=view.constants
    )


def table_digests(simulation: Simulation) -> set[int]:
    return {node.view.table_digest for node in simulation.nodes.values() if node.view}


@pytest.mark.parametrize("seed", range(10))
def test_a_chain_in_which_each_knows_only_the_one_before_ends_in_one_table(seed: int) -> None:
    simulation = cluster("a", "b", "c", "d", seed=seed)

    simulation.run(500)

    assert len(table_digests(simulation)) == 1


@pytest.mark.parametrize("seed", range(10))
def test_gossip_that_is_half_lost_still_ends_in_one_table(seed: int) -> None:
    simulation = Simulation(seed)
    simulation.network.loss = 0.5
    simulation.start("a")
    for name in "bcde":
        simulation.start(name, "a")

    simulation.run(20_000)
    simulation.network.heal()
    simulation.run_until(lambda: simulation.all_see("abcde"), 15_000)

    assert len(table_digests(simulation)) == 1


def test_a_killed_member_is_called_down_by_all_others() -> None:
    simulation = cluster("a", "b", "c")

    simulation.kill("b")
    simulation.run_until(lambda: simulation.all_see(["b"], "down"), 3_000)

    assert simulation.all_see(["a", "c"], "alive")


def test_nobody_is_suspected_while_nothing_happens() -> None:
    simulation = cluster("a", "b", "c", "d", "e")
    simulation.notes.clear()

    simulation.run(60_000)

    assert [noted.name for _, _, noted in simulation.notes] == []


def test_a_restarted_member_is_one_member_in_a_new_generation() -> None:
    simulation = cluster("a", "b", "c")
    before = {node.view.me.id for node in simulation.nodes.values() if node.view}
    simulation.kill("b")
    simulation.run_until(lambda: simulation.all_see(["b"], "down"), 3_000)

    simulation.start("b")
    simulation.run_until(lambda: simulation.all_see("abc"), 3_000)

    assert {node.view.me.id for node in simulation.nodes.values() if node.view} == before
    assert simulation.nodes["b"].membership.cluster.me.generation == 2


def test_a_member_restarted_before_anybody_missed_it_is_alive_again_at_once() -> None:
    simulation = cluster("a", "b", "c")

    simulation.kill("b")
    simulation.start("b")
    simulation.run_until(lambda: simulation.all_see("abc"), 1_000)

    assert len(table_digests(simulation)) == 1


def test_a_member_back_with_an_empty_disk_takes_its_place_over() -> None:
    simulation = cluster("a", "b", "c")
    before = {node.view.me.id for node in simulation.nodes.values() if node.view}
    simulation.kill("b")
    simulation.lose_disk("b")

    simulation.start("b", "a")
    simulation.run_until(lambda: simulation.all_see("abc"), 5_000)

    assert {node.view.me.id for node in simulation.nodes.values() if node.view} == before


def test_the_first_node_back_empty_and_without_seeds_joins_the_cluster_that_knows_it() -> None:
    simulation = cluster("a", "b", "c")
    old = simulation.nodes["b"].view
    simulation.kill("a")
    simulation.lose_disk("a")
    simulation.run_until(lambda: simulation.all_see(["a"], "down"), 3_000)

    simulation.start("a", listen=True)
    simulation.run_until(lambda: simulation.all_see("abc"), 8_000)

    new = simulation.nodes["a"].view
    assert old is not None
    assert new is not None
    assert new.cluster == old.cluster


def test_a_second_node_at_the_address_of_a_live_member_is_refused() -> None:
    simulation = cluster("a", "b", "c")
    intruder = SimulatedNode(simulation, "a2", Disk(), profile_of(simulation, "c", "b:client"))
    simulation.nodes["a2"] = intruder
    intruder.start()

    simulation.run_until(lambda: bool(intruder.failed), 15_000)

    assert intruder.failed == "c:client is the address of member c, which is running: use another address"


def test_a_node_with_data_of_another_cluster_stays_with_it_and_both_say_why() -> None:
    simulation = Simulation(1)
    simulation.start("a")
    simulation.start("x")
    simulation.run(200)
    put(simulation, "x", b"k", b"v")
    simulation.kill("x")

    stranger = simulation.start("x", "a")
    simulation.run(15_000)

    assert values(get(simulation, "x", b"k")) == {b"v"}
    assert stranger.alive
    assert {name for _, name, noted in simulation.notes if noted.name == "cluster.refused"} == {"a", "x"}


def test_of_two_founders_without_data_that_know_each_other_one_gives_way() -> None:
    simulation = Simulation(1)
    simulation.start("a", "a", "b")
    simulation.start("b", "b", "a")

    simulation.run_until(lambda: simulation.all_see("ab"), 15_000)


@pytest.mark.parametrize("lost", ["a", "ab", "b"])
@pytest.mark.parametrize("seed", range(4))
def test_nodes_that_lost_their_disk_while_all_were_down_give_way_to_the_cluster_that_has_the_data(
    seed: int, lost: str
) -> None:
    """Also where they are up first, and the first in everybody's list of seeds has founded another."""
    names = "abc"
    simulation = cluster(*names, seed=seed)
    put(simulation, "a", b"k", b"v", w=3)
    for name in names:
        simulation.kill(name)
    for name in lost:
        simulation.lose_disk(name)

    for name in sorted(names, key=lambda name: name not in lost):
        simulation.start(name, *names)
        simulation.run(3_000)
    simulation.run_until(lambda: simulation.all_see(names), 30_000)

    simulation.run(5_000)
    assert all(values(get(simulation, name, b"k", r=1)) == {b"v"} for name in names)
    assert not simulation.ended


def test_a_node_that_stood_still_blames_nobody() -> None:
    simulation = cluster("a", "b", "c")
    simulation.notes.clear()
    simulation.pause("b")
    simulation.run(5_000)
    simulation.resume("b")

    simulation.run(1_000)

    assert [noted.name for _, name, noted in simulation.notes if name == "b"] == ["node.paused"]


def test_a_copy_of_a_running_nodes_disk_ends_with_the_later_one_naming_the_other() -> None:
    simulation = cluster("a", "b", "c")
    simulation.run(1_000)
    copied = simulation.disks["b"]
    simulation.disks["b2"] = type(copied)(store=copied.store, kept=copied.kept)

    twin = simulation.start("b2")
    simulation.run_until(lambda: bool(twin.failed), 10_000)

    assert (
        twin.failed
        == "another node with this ID is running at b:client: this data directory is a copy, or this node was replaced"
    )
    assert "b" in simulation.nodes


def test_a_node_that_moved_with_a_member_table_from_before_its_last_start_is_taken_back_without_a_seed() -> None:
    simulation = cluster("a", "b", "c")
    simulation.run(1_000)
    before = simulation.disks["b"].copy(snapshot=True)
    simulation.kill("b")
    simulation.start("b")
    simulation.run_until(lambda: simulation.all_see("abc"), 5_000)
    simulation.kill("b")
    simulation.disks["b2"] = before

    simulation.start("b2")
    simulation.run_until(lambda: simulation.all_see(["a", "b2", "c"]), 20_000)

    assert "member.old_copy" in [noted.name for _, name, noted in simulation.notes if name == "b2"]


def test_the_old_folder_of_a_node_that_moved_ends_when_it_is_started_again() -> None:
    simulation = cluster("a", "b", "c")
    simulation.run(1_000)
    left_behind = simulation.disks["b"].copy(snapshot=True)
    simulation.kill("b")
    simulation.disks["b2"] = simulation.disks.pop("b")
    simulation.start("b2")
    simulation.run_until(lambda: simulation.all_see(["a", "b2", "c"]), 20_000)
    simulation.disks["b"] = left_behind

    zombie = simulation.start("b")
    simulation.run_until(lambda: bool(zombie.failed), 30_000)

    assert (
        zombie.failed
        == "another node with this ID is running at b2:client: this data directory is a copy, or this node was replaced"
    )
    assert "b2" in simulation.nodes
    assert [noted.name for _, name, noted in simulation.notes if name == "b2"].count("member.old_copy") == 1


def test_a_dead_member_is_replaced_at_another_address_and_its_old_machine_ends() -> None:
    simulation = cluster("a", "b", "c")
    for number in range(50):
        put(simulation, "a", b"%d" % number, b"value", w=3)
    before = simulation.nodes["a"].view.layout  # type: ignore[union-attr]
    simulation.kill("c")
    simulation.run_until(lambda: simulation.all_see("c", "down"), 5_000)

    simulation.start("d", "a", replaces="c")
    simulation.run_until(lambda: simulation.all_see("abd"), 5_000)
    simulation.run_until(lambda: not simulation.nodes["d"].node.replica.partitions.recovering, 60_000)
    old = simulation.start("c")
    simulation.run_until(lambda: bool(old.failed), 30_000)

    assert simulation.nodes["d"].view.layout == before  # type: ignore[union-attr]
    assert all(stored_values(simulation, "d", b"%d" % number) == {b"value"} for number in range(50))
    assert old.failed.startswith("this node was replaced by d at d:client")


def test_a_lost_store_is_not_forgotten_when_the_node_dies_again_at_once() -> None:
    simulation = cluster("a", "b", "c")
    simulation.kill("b")
    simulation.disks["b"].store = type(simulation.disks["b"].store)()
    kept = simulation.disks["b"].kept
    simulation.disks["b"].kept = type(kept)(node=kept.node, cluster=kept.cluster, generation=kept.generation)

    SimulatedNode(simulation, "b", simulation.disks["b"], profile_of(simulation, "a"))
    simulation.disks["b"].kept = kept
    simulation.start("b", "a")
    simulation.run_until(lambda: simulation.all_see("abc"), 5_000)

    assert "partitions.recovering" in [noted.name for _, name, noted in simulation.notes if name == "b"]
