"""A copy from a join revives no deleted key, although the other owners in its layout have since left the cluster.

If it learned of their removal before the current layout, it would recover without a source, and record a loss.
"""

import pytest
from msgspec.structs import replace

from zdynamo.protocol.client import ChangeMember
from zdynamo.protocol.gossip import Rumor
from zdynamo.testkit import simulate

KEYS = [f"order:{number}" for number in range(8)]


def grown_with_copy(name):
    """Return a cluster that has grown from two nodes to five, and the copy that a node made during the join."""
    sim = simulate(nodes=2, n=3, partitions=4)
    sim.simulation.limits = replace(sim.simulation.limits, reap_interval_ms=100)
    for each in "ab":
        restart(sim, each)
    sim.client().put_many(dict.fromkeys(KEYS, "old"))
    sim.join("c")
    sim.simulation.tick_ms = 1
    sim.run_until(lambda: all("c" in sim.replicas(key) for key in KEYS))
    sim.simulation.tick_ms = 100
    copy = sim.simulation.disks[name].copy()
    assert copy.kept.layout.step == "taking"
    for each in "de":
        sim.join(each)
    sim.wait_until_ready()
    restart(sim, name)  # The other members now remember a later start than the copy does.
    return sim, copy


def restart(sim, name):
    sim.stop(name)
    sim.start(name)
    sim.wait_until_ready()


def delete_and_reap(sim):
    sim.client().delete_many(KEYS)
    sim.run_until(lambda: not any(map(sim.replicas, KEYS)))


def start_copy_out_of_reach(sim, name, copy):
    sim.isolate(name)
    sim.kill(name)
    sim.simulation.disks[name] = copy
    copy.sync_ms = 2  # The node acts on each view while it saves the next one.
    sim.start(name)
    sim.run(1_000)
    assert all(name in sim.replicas(key) for key in KEYS)


def revived_keys(sim, keys):
    sim.heal()
    sim.wait_until_ready()
    return [key for key, found in sim.client().get_many(keys, r=3).items() if found.exists]


@pytest.mark.slow
@pytest.mark.parametrize(("copied", "departed"), [("a", "b"), ("c", "ab")])
def test_a_copy_learns_of_the_departures_from_a_member_table(copied, departed):
    sim, copy = grown_with_copy(copied)
    for name in departed:
        sim.leave(name)
        sim.wait_until_ready()
    delete_and_reap(sim)

    start_copy_out_of_reach(sim, copied, copy)

    assert revived_keys(sim, KEYS) == []
    partitions = sim.simulation.nodes[copied].node.replica.partitions
    assert {partition.loss_at_ms for partition in partitions.values()} == {0}


@pytest.mark.slow
def test_a_copy_hears_a_rumor_of_the_removal_before_any_member_table():
    """A node of the previous release relays a removal, with its layout and all members."""
    sim, copy = grown_with_copy("a")
    delete_and_reap(sim)
    with_two_intact_owners = [key for key in KEYS if "a" in sim.owners(key) and "b" not in sim.owners(key)]
    start_copy_out_of_reach(sim, "a", copy)
    sim.kill("b")
    sim.heal()
    for name in "cde":
        sim.cut("a", name, one_way=True)
    sim.wait_until_down("b", seen_by="cde")
    removal = ChangeMember(bytes(16), "", sim.simulation.disks["b"].kept.node, "remove", force=True)
    sim.simulation.request("c", removal, lambda _: None)
    sim.simulation.lose_disk("b")
    sim.run_until(lambda: "b" not in sim.members("c"))
    saved = sim.simulation.disks["c"].kept
    sim.simulation.nodes["a"].on_gossip("c", Rumor(saved.cluster, saved.node, saved.records, saved.layout))
    sim.run(500)

    assert "b" not in sim.members("a")
    assert with_two_intact_owners
    assert revived_keys(sim, with_two_intact_owners) == []
