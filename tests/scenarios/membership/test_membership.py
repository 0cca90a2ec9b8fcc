"""Discovery, rejection and member identity in simulated clusters."""

import itertools

import pytest
from support.scenarios import all_own, get, put, stored_values, values

from zdynamo.core.membership.events import Profile
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation


def cluster(*names: str, seed: int = 1) -> Simulation:
    """Return a cluster of owners in which each node's only seed is the previous node."""
    simulation = Simulation(seed, min_members=len(names))
    simulation.start(names[0])
    for before, name in itertools.pairwise(names):
        simulation.start(name, before)
    simulation.run_until(lambda: simulation.all_see(names) and all_own(simulation), 5_000)
    return simulation


def profile_of(simulation: Simulation, name: str, *seeds: str) -> Profile:
    """Return a profile with the addresses of the named node."""
    view = simulation.nodes[name].view
    assert view is not None
    return Profile(
        name=name, addresses=view.me.addresses, zone="", weight=1, seeds=seeds, found=False, constants=view.constants
    )


def table_digests(simulation: Simulation) -> set[int]:
    return {node.view.table_digest for node in simulation.nodes.values() if node.view}


@pytest.mark.parametrize("seed", range(10))
def test_a_chain_of_seeds_converges_to_one_member_table(seed: int) -> None:
    simulation = cluster("a", "b", "c", "d", seed=seed)

    simulation.run(500)

    assert len(table_digests(simulation)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_member_tables_converge_when_half_of_the_gossip_is_lost(seed: int) -> None:
    simulation = Simulation(seed)
    simulation.network.loss = 0.5
    simulation.start("a")
    for name in "bcde":
        simulation.start(name, "a")

    simulation.run(20_000)
    simulation.network.heal()
    simulation.run_until(lambda: simulation.all_see("abcde"), 15_000)

    assert len(table_digests(simulation)) == 1


def test_a_killed_member_is_marked_down_by_all_peers() -> None:
    simulation = cluster("a", "b", "c")

    simulation.kill("b")
    simulation.run_until(lambda: simulation.all_see(["b"], "down"), 3_000)

    assert simulation.all_see(["a", "c"], "alive")


@pytest.mark.slow
def test_an_idle_cluster_has_no_suspicions() -> None:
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


def test_a_member_restarted_before_detection_is_alive_immediately() -> None:
    simulation = cluster("a", "b", "c")

    simulation.kill("b")
    simulation.start("b")
    simulation.run_until(lambda: simulation.all_see("abc"), 1_000)

    assert len(table_digests(simulation)) == 1


def test_a_member_restarted_with_an_empty_disk_keeps_its_identity() -> None:
    simulation = cluster("a", "b", "c")
    before = {node.view.me.id for node in simulation.nodes.values() if node.view}
    simulation.kill("b")
    simulation.lose_disk("b")

    simulation.start("b", "a")
    simulation.run_until(lambda: simulation.all_see("abc"), 5_000)

    assert {node.view.me.id for node in simulation.nodes.values() if node.view} == before


def test_the_bootstrap_node_rejoins_with_an_empty_disk_and_no_seeds() -> None:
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


def test_a_node_with_data_of_another_cluster_does_not_join_and_both_sides_log_why() -> None:
    simulation = Simulation(1)
    simulation.start("a")
    simulation.start("x")
    simulation.run(200)
    put(simulation, "x", b"k", b"v")
    simulation.kill("x")

    non_member = simulation.start("x", "a")
    simulation.run(15_000)

    assert values(get(simulation, "x", b"k")) == {b"v"}
    assert non_member.alive
    assert {name for _, name, noted in simulation.notes if noted.name == "cluster.refused"} == {"a", "x"}


def test_one_of_two_empty_bootstrapped_clusters_yields_to_the_other() -> None:
    simulation = Simulation(1)
    simulation.start("a", "a", "b")
    simulation.start("b", "b", "a")

    simulation.run_until(lambda: simulation.all_see("ab"), 15_000)


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["a", "ab", "b"])
@pytest.mark.parametrize("seed", range(4))
def test_nodes_wiped_during_a_full_outage_rejoin_the_cluster_that_has_the_data(seed: int, lost: str) -> None:
    """This holds even if they start first and the first seed has bootstrapped a new cluster."""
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


def test_a_paused_node_suspects_no_peer() -> None:
    simulation = cluster("a", "b", "c")
    simulation.notes.clear()
    simulation.pause("b")
    simulation.run(5_000)
    simulation.resume("b")

    simulation.run(1_000)

    assert [noted.name for _, name, noted in simulation.notes if name == "b"] == ["node.paused"]


@pytest.mark.parametrize("skew_ms", [0, -86_400_000, 86_400_000])
def test_a_node_started_from_a_clone_of_a_running_node_exits_and_names_the_original(skew_ms: int) -> None:
    simulation = cluster("a", "b", "c")
    simulation.clock_skew_ms["b2"] = skew_ms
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


def test_a_moved_node_with_a_stale_member_table_rejoins_without_a_seed() -> None:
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


def test_a_node_started_from_the_old_directory_of_a_moved_node_exits() -> None:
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


def test_a_dead_member_is_replaced_at_another_address_and_its_old_process_exits() -> None:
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


def test_the_loss_of_a_store_is_remembered_across_an_immediate_crash() -> None:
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
