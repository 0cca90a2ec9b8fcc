"""An old copy whose fellow owners have all left recovers from their successors, and reports no loss.

After a loss, the cluster merges every older copy instead of discarding it, which revives deleted keys.
"""

import pytest
from msgspec.structs import replace

from zdynamo.protocol.client import ChangeBucket, ChangeMember
from zdynamo.protocol.gossip import Rumor
from zdynamo.protocol.peer import Table
from zdynamo.testkit import simulate

KEYS = [f"order:{number}" for number in range(8)]
SYNC_MS = 3  # The node acts on each view while it saves the next one.
PEER_DELAY_MS = 100  # Gossip overtakes the tables.


def cluster_with_waiting_node():
    """Return the owners a, b and c, which know a stopped node f that owns nothing."""
    sim = simulate(nodes=3, partitions=4)
    sim.simulation.limits = replace(sim.simulation.limits, reap_interval_ms=100)
    for name in "abc":
        sim.stop(name)
        sim.start(name)
    sim.wait_until_ready()
    sim.client().put_many(dict.fromkeys(KEYS, "old"), w=3)
    sim.simulation.without_auto_join.add("f")
    sim.join("f")
    sim.run_until(lambda: sim.state("a", "f") == "alive")
    sim.kill("f")
    return sim


def replace_b_and_c(sim):
    for name in "de":
        sim.join(name, via="a")
    sim.run_until(lambda: {"d", "e"} <= {name for key in KEYS for name in sim.replicas(key)})
    sim.leave("b")
    sim.run_until(lambda: "b" not in sim.names)
    sim.leave("c")
    sim.run_until(lambda: "c" not in sim.names)


def start_copy(sim, name, copy, *, seeds):
    sim.kill(name)
    sim.simulation.disks[name] = copy
    sim.simulation.start(name, *seeds)


def wait_until_recovered(sim, name):
    node = sim.simulation.nodes[name]
    sim.run_until(lambda: node.view is not None and node.view.layout == sim.simulation.newest_layout)
    sim.run_until(lambda: not node.node.replica.partitions.recovering)


def events_of(sim, name, *, since_ms):
    return [event.name for at_ms, node, event in sim.simulation.notes if node == name and at_ms >= since_ms]


@pytest.mark.slow
@pytest.mark.parametrize("source", ["owner", "other member"])
def test_an_old_copy_learns_of_the_new_owners_together_with_the_removal_of_the_old_ones(source):
    sim = cluster_with_waiting_node()
    copy_of_a = sim.simulation.disks["a"].copy()
    sim.stop("a")
    sim.start("a")
    replace_b_and_c(sim)
    copy_of_d = sim.simulation.disks["d"].copy()
    sim.client(beside="a").delete_many(KEYS)
    sim.run_until(lambda: not any(map(sim.replicas, KEYS)))
    sim.simulation.draw_sync_ms = lambda: SYNC_MS
    started_ms = sim.time_ms

    start_copy(sim, "a", copy_of_a, seeds="bc")
    if source == "other member":  # f has missed the removals too, and passes them on.
        sim.split("af", "de")
        sim.start("f")
        sim.run_until(lambda: sim.state("a", "f") == sim.state("f", "a") == "alive")
        sim.simulation.frame_filters.append(lambda sender, _: PEER_DELAY_MS if sender == "f" else 0)
        sim.reconnect("f", "d")
        sim.run_until(lambda: "b" not in sim.members("a"))
        sim.heal()
    wait_until_recovered(sim, "a")
    sim.run(1_000)  # The owners would share a loss.
    start_copy(sim, "d", copy_of_d, seeds="ae")
    wait_until_recovered(sim, "d")

    assert [key for key, found in sim.client(via="a").get_many(KEYS, r=3).items() if found.exists] == []
    events = events_of(sim, "a", since_ms=started_ms)
    assert {"member.old_copy", "member.removed"} <= set(events)
    assert "partitions.settled_unproven" not in events


@pytest.mark.slow
def test_an_old_copy_learns_of_the_new_members_together_with_the_layout_in_a_rumor():
    sim = simulate(nodes=3, partitions=16)
    copy_of_a = sim.simulation.disks["a"].copy()
    for name in "de":
        sim.join(name)
    sim.wait_until_ready()
    assert any(set(sim.owners(str(key))) == set("ade") for key in range(100))
    for name in "bcde":  # a hears their gossip, but cannot request a table.
        sim.cut("a", name, one_way=True)
    started_ms = sim.time_ms
    start_copy(sim, "a", copy_of_a, seeds="bc")
    sim.run(1_000)
    node = sim.simulation.nodes["a"]
    assert node.view.layout != sim.simulation.newest_layout

    creation = ChangeBucket(bytes(16), "", 2_000, "carts", "create", conflict="lww")
    sim.simulation.request("b", creation, lambda _: None)
    sim.run(500)

    assert node.view.layout == sim.simulation.newest_layout
    sim.heal()
    wait_until_recovered(sim, "a")
    assert "partitions.settled_unproven" not in events_of(sim, "a", since_ms=started_ms)
    assert {partition.loss_at_ms for partition in node.node.replica.partitions.values()} == {0}


def test_every_layout_is_sent_with_the_records_of_its_members():
    sim = simulate(nodes=3, partitions=4)
    sent = []
    sim.simulation.on_send = lambda _sender, _target, message: sent.append(message)

    sim.join("d")
    sim.wait_until_ready()
    sim.leave("b")
    sim.run_until(lambda: "b" not in sim.names)

    with_layout = [message for message in sent if isinstance(message, Rumor | Table) and message.layout]
    assert {type(message) for message in with_layout} == {Rumor, Table}
    for message in with_layout:
        assert set(message.layout.member_ids) <= {record.id for record in message.members}


def test_every_member_learns_of_a_removal_that_its_origin_has_sent_to_only_one():
    sim = simulate(nodes=5, partitions=4)
    sim.kill("e")
    sim.wait_until_down("e")
    for name in "cd":
        sim.cut("a", name)
    sent = []
    sim.simulation.on_send = lambda _sender, _target, message: sent.append(message)
    sim.simulation.tick_ms = 1

    removal = ChangeMember(bytes(16), "", sim.simulation.disks["e"].kept.node, "remove")
    sim.simulation.request("a", removal, lambda _: None)
    sim.run_until(lambda: "e" not in sim.members("b"))
    sim.kill("a")
    sim.run(500)

    assert ["e" in sim.members(name) for name in "cd"] == [False, False]
    rumored = [record for message in sent if isinstance(message, Rumor) for record in message.members]
    assert "removed" not in {record.status for record in rumored}
