"""A node does not impose on the cluster what it did under a layout that the cluster has left."""

import pytest
from msgspec.structs import replace

from zdynamo.errors import Refused, ZdynamoError
from zdynamo.protocol.background import PartitionPage
from zdynamo.protocol.gossip import Rumor
from zdynamo.protocol.layouts import LayoutAccept
from zdynamo.protocol.peer import Table
from zdynamo.testkit import simulate

KEYS = [f"order:{number}" for number in range(8)]


def start(nodes=1):
    """Return a cluster that reaps and rolls back quickly, with keys in an ordinary and a linearizable bucket."""
    sim = simulate(nodes=nodes, n=3, partitions=4, buckets={"stock": {"consistency": "linearizable"}})
    sim.simulation.limits = replace(sim.simulation.limits, rollback_ms=1_000, reap_interval_ms=100)
    for name in sim.names:
        sim.stop(name)
        sim.start(name)
    sim.wait_until_ready()
    sim.client().put_many(dict.fromkeys(KEYS, "old"))
    stock(sim, "old")
    return sim


def stock(sim, value, beside="a"):
    sim.client(beside=beside).put_many(dict.fromkeys(KEYS, value), bucket="stock")


def layout_of(sim, name):
    return sim.simulation.nodes[name].view.layout


def begin_join(sim, names="bc"):
    sim.simulation.withheld = frozenset({PartitionPage})
    for name in names:
        sim.join(name, via="a")
    sim.run_until(lambda: layout_of(sim, "a").step == "taking")
    sim.run(300)


def complete_move(sim):
    sim.simulation.withheld = frozenset()
    sim.run_until(lambda: layout_of(sim, "a").step == "rest")
    sim.wait_until_ready()


def delete_and_reap(sim, keys=KEYS):
    sim.client(beside="a").delete_many(keys)
    sim.run_until(lambda: not any("a" in sim.replicas(key) for key in keys))


def start_alone(sim, disk):
    sim.simulation.revert_disk("a", disk)
    sim.isolate("a")
    sim.start("a")
    sim.run(2_500)


def values(sim, bucket="default", beside="b"):
    return {found.value for found in sim.client(beside=beside).get_many(KEYS, bucket=bucket).values()}


def with_busy_copy_of_the_single_node(*, reaps=True):
    """Grow a cluster. Then revert its first node to before the join, and let it reap and vote out of reach."""
    sim = start()
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    begin_join(sim)
    complete_move(sim)
    stock(sim, "new")
    if reaps:
        delete_and_reap(sim)
    start_alone(sim, snapshot)
    sessions = [f"session:{number}" for number in range(12)]
    for _ in range(3):
        sim.kill("a")  # Each process claims a higher term.
        start_alone(sim, snapshot)
        stock(sim, "alone")
        sim.client(beside="a").put_many(dict.fromkeys(sessions, 1))
        delete_and_reap(sim, sessions)
    return sim


@pytest.mark.parametrize("reaps", [True, False])
def test_a_copy_of_the_single_node_imposes_neither_its_rounds_nor_its_registers(reaps):
    sim = with_busy_copy_of_the_single_node(reaps=reaps)

    sim.heal()
    sim.wait_until_ready()
    sim.kill("c")

    assert (values(sim), values(sim, "stock")) == ({None if reaps else "old"}, {"new"})


@pytest.mark.slow
def test_a_crash_between_saving_the_layout_and_the_next_commit_changes_nothing():
    sim = with_busy_copy_of_the_single_node()
    disk = sim.simulation.disks["a"]
    store = disk.store.copy()
    sim.heal()
    sim.simulation.tick_ms = 1
    sim.run_until(lambda: len(disk.kept.layout.members) == 3)
    sim.simulation.tick_ms = 100

    sim.kill("a")
    disk.store = store
    sim.start("a")
    sim.wait_until_ready()

    assert (values(sim), values(sim, "stock")) == ({None}, {"new"})


def amend_alone(sim, lead):
    """Let the isolated first node create buckets, until its layout number is `lead` above that of the cluster."""
    number = layout_of(sim, "b").number + lead
    while layout_of(sim, "a").number < number:
        sim.client(beside="a").create_bucket(f"alone-{layout_of(sim, 'a').number}", conflict="lww")
    assert layout_of(sim, "a").number == number


def rejoin(sim):
    sim.heal()
    sim.run_until(lambda: layout_of(sim, "a") == layout_of(sim, "b"))
    sim.wait_until_ready()


@pytest.mark.parametrize("lead", [0, 1, 3])
def test_a_copy_that_has_decided_as_many_layouts_as_the_cluster_imposes_none_and_recovers(lead):
    sim = with_busy_copy_of_the_single_node()
    layout, copy = layout_of(sim, "b"), sim.simulation.nodes["a"]
    amend_alone(sim, lead)

    sim.simulation.withheld = frozenset({Table, Rumor})  # Requests arrive first.
    sim.heal()
    sim.run(1_500)
    sim.client(via="b", deadline_ms=300).put_many({f"cart:{number}": 1 for number in range(20)}, return_exceptions=True)
    sim.simulation.nodes["b"].on_gossip("a", Rumor(copy.view.cluster, copy.view.me.id, (), copy.view.layout))
    sim.simulation.withheld = frozenset()
    rejoin(sim)
    sim.kill("c")

    assert (layout_of(sim, "a").places, layout_of(sim, "a").buckets) == (layout.places, layout.buckets)
    assert (values(sim), values(sim, "stock")) == ({None}, {"new"})


def test_a_fork_serves_nothing_until_the_cluster_has_passed_it_and_may_lose_power_at_each_layout():
    sim = with_busy_copy_of_the_single_node()
    amend_alone(sim, 2)
    disk = sim.simulation.disks["a"]
    sim.simulation.withheld = frozenset({LayoutAccept})
    sim.heal()
    sim.run_until(lambda: disk.kept.fork)
    sim.run(2_500)
    with pytest.raises(Refused, match="waiting for contact"):
        sim.client(via="a", deadline_ms=200).get(KEYS[0])

    sim.simulation.withheld, sim.simulation.tick_ms = frozenset(), 1
    while disk.kept.fork:
        sim.run_until(lambda number=disk.kept.layout.number: disk.kept.layout.number > number)
        sim.cut_power("a")
        sim.start("a")
    sim.simulation.tick_ms = 100
    sim.wait_until_ready()
    sim.kill("c")

    assert (values(sim), values(sim, "stock")) == ({None}, {"new"})


@pytest.mark.parametrize(("joining", "lead"), [("bc", 0), ("bc", 3), ("b", 1)])
def test_the_returned_disk_of_a_sole_owner_restores_the_writes_that_only_it_has(joining, lead):
    sim = simulate(nodes=1, n=3, partitions=4)
    begin_join(sim, joining)
    sim.isolate("a")
    sim.simulation.withheld = frozenset()
    sim.run_until(lambda: layout_of(sim, "a").step == "rest", 120_000)
    sim.client(beside="a").put_many(dict.fromkeys(KEYS, "only here"))
    amend_alone(sim, 2 + lead)  # The other nodes need two layouts to complete the join.
    sim.kill("a")
    disk = sim.simulation.disks["a"]
    sim.heal()
    sim.start("a", empty=True)
    sim.run(10_000)
    sim.client(beside="b").put("later", 1)
    assert disk.kept.layout.number == layout_of(sim, "b").number + lead

    sim.simulation.revert_disk("a", disk)
    sim.start("a")
    sim.run(10_000)

    assert (values(sim), sim.client(beside="a").get("later").value) == ({"only here"}, 1)


def test_a_snapshot_from_the_first_join_rolls_nothing_back():
    sim = start()
    begin_join(sim)
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    complete_move(sim)
    delete_and_reap(sim)

    start_alone(sim, snapshot)
    sim.run(5_000)
    step = layout_of(sim, "a").step
    stock(sim, "new", beside="b")
    sim.heal()
    sim.wait_until_ready()

    assert step == "taking"
    assert (values(sim), values(sim, "stock")) == ({None}, {"new"})


@pytest.mark.parametrize("remedy", ["start", "remove"])
def test_a_first_node_that_restarts_without_its_joining_nodes_waits_for_one_or_for_their_removal(remedy):
    sim = start()
    begin_join(sim)
    for name in "abc":
        sim.kill(name)
    sim.start("a")
    sim.wait_until_down("b")
    sim.wait_until_down("c")
    with pytest.raises(Refused, match="start one of them, or remove them all"):
        sim.client(deadline_ms=200).get(KEYS[0])

    for name in "b" if remedy == "start" else "bc":
        getattr(sim, remedy)(name)
    sim.run(3_000)

    assert (values(sim, beside="a"), values(sim, "stock", beside="a")) == ({"old"}, {"old"})


@pytest.mark.parametrize(("owners", "joining"), [("a", "bc"), ("abc", "de")])
def test_a_join_whose_rollback_was_forgotten_does_not_rewind_linearizable_keys(owners, joining):
    sim = start(nodes=len(owners))
    begin_join(sim, joining)
    sim.run_until(lambda: all(node.is_caught_up for node in sim.simulation.nodes.values()))
    sim.split(owners, joining)
    sim.run_until(lambda: layout_of(sim, "a").step == "rest")
    stock(sim, "new")

    for name in owners:
        sim.kill(name)
        sim.simulation.lose_disk(name)
    sim.heal()
    sim.simulation.withheld = frozenset()
    for name in owners:
        sim.simulation.start(name, *joining)
    sim.run(15_000)

    assert all(node.view for node in sim.simulation.nodes.values())
    found = sim.client(deadline_ms=200).get_many(KEYS, bucket="stock", return_exceptions=True)
    assert all(isinstance(each, ZdynamoError) for each in found.values())


def test_with_two_replicas_a_copy_from_during_a_removal_revives_no_key():
    sim = simulate(nodes=3, n=2, partitions=4)
    sim.client().put_many(dict.fromkeys(KEYS, "old"))
    sim.simulation.withheld = frozenset({PartitionPage})
    sim.kill("b")
    sim.remove("b")
    sim.run_until(lambda: layout_of(sim, "a").step == "taking")
    copy = sim.simulation.disks["a"].copy()
    complete_move(sim)
    delete_and_reap(sim)

    sim.simulation.revert_disk("a", copy)
    sim.start("a")
    sim.run(5_000)

    assert values(sim, beside="a") == {None}


@pytest.mark.parametrize("joining", ["b", "bc"])
def test_linearizable_keys_stay_available_during_the_first_join(joining):
    sim = start()
    begin_join(sim, joining)

    stock(sim, "new")

    assert values(sim, "stock", beside="a") == {"new"}
    assert layout_of(sim, "a").step == "taking"
