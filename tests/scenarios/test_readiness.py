"""Readiness after a power cut, and with a bucket section that a node cannot apply."""

import pytest
from support.scenarios import NAMES, cluster, request_id, send_request

from zdynamo.gateways.shared.health import node_problems
from zdynamo.gateways.shared.views import NodeView
from zdynamo.protocol.background import JournalPage, PartitionPage
from zdynamo.protocol.client import BucketChanged, ChangeBucket, Delete, DescribeCluster, DescribeNode, Done, Put
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.testkit import simulate

SECTIONS = {
    **{kind: ClusterBucket(Bucket("carts", conflict=kind), state="creating") for kind in ("counter", "set", "map")},
    "linearizable": ClusterBucket(Bucket("carts"), "linearizable", "creating"),
}


def view(simulation, name):
    requests = (DescribeCluster(request_id(), ""), DescribeNode(request_id(), ""))
    return NodeView(*(send_request(simulation, name, request) for request in requests))


def problems(simulation, name):
    return node_problems(view(simulation, name))


def put_cart(simulation):
    assert type(send_request(simulation, "a", Put(request_id(), "", 2_000, "carts", b"k", b"v", "", w=3))) is Done


def restart_with(simulation, name, *sections):
    simulation.other_buckets = {name: sections}
    simulation.stop(name)
    simulation.start(name)
    simulation.run(300)


def start_with_slow_recovery(simulation, names, *seeds):
    """Start nodes whose pages of records take an hour to arrive, as if the partitions were very large."""
    simulation.frame_filters.append(lambda _, messages: 3_600_000 * (PartitionPage in map(type, messages)))
    for name in names:
        simulation.start(name, *seeds)
    simulation.run(2_000)


def test_after_a_power_cut_of_all_nodes_each_is_ready_while_it_still_recovers():
    simulation = cluster()
    request = ChangeBucket(request_id(), "", 10_000, "locks", "create", "linearizable")
    assert type(send_request(simulation, "a", request)) is BucketChanged
    simulation.run(500)
    for name in NAMES:
        simulation.cut_power(name)

    start_with_slow_recovery(simulation, NAMES)

    assert [problems(simulation, name) for name in NAMES] == [[]] * 3
    assert all(view(simulation, name).description.counters["partitions.recovering"] for name in NAMES)


def test_after_a_power_cut_the_survivors_are_ready_while_another_owner_is_missing():
    simulation = cluster()
    for name in NAMES:
        simulation.cut_power(name)

    start_with_slow_recovery(simulation, "ab")

    assert [problems(simulation, name) for name in "ab"] == [[]] * 2
    assert view(simulation, "a").description.counters["partitions.recovering"] == 16


def test_a_restarted_node_is_not_ready_while_it_waits_for_the_journals_of_its_peers():
    sim = simulate(nodes=3, partitions=4, buckets={"locks": {"consistency": "linearizable"}})
    sim.client().put("k", b"v", bucket="locks")
    for name in NAMES:
        sim.kill(name)
    sim.simulation.frame_filters.append(lambda _, messages: 3_600_000 * (JournalPage in map(type, messages)))

    for name in NAMES:
        sim.start(name)
    sim.run(500)

    assert problems(sim.simulation, "a") == ["this node is waiting for contact from other members"]
    sim.wait_until_ready()
    assert problems(sim.simulation, "a") == []


def test_a_node_that_has_lost_its_disk_is_not_ready_until_it_has_recovered():
    simulation = cluster()
    simulation.kill("c")
    simulation.lose_disk("c")

    start_with_slow_recovery(simulation, "c", "a")

    assert "partitions are recovering" in problems(simulation, "c")[0]


@pytest.mark.parametrize("kind", SECTIONS)
def test_a_section_that_changes_the_type_of_a_used_bucket_fails_readiness_until_it_is_removed(kind):
    simulation = cluster()
    put_cart(simulation)

    restart_with(simulation, "c", SECTIONS[kind])

    (problem,) = problems(simulation, "c")
    assert "'carts' cannot be created as configured" in problem and "already has records" in problem
    assert view(simulation, "c").description.counters["buckets.blocked"] == 1
    assert problems(simulation, "a") == []
    restart_with(simulation, "c")
    assert problems(simulation, "c") == []


@pytest.mark.parametrize("is_used", [True, False])
def test_a_member_that_is_down_neither_hides_nor_causes_a_blocked_bucket(is_used):
    simulation = cluster()
    if is_used:
        put_cart(simulation)
    simulation.kill("b")

    restart_with(simulation, "c", SECTIONS["set"])
    simulation.run(12_000)

    (awaited,) = view(simulation, "c").topology.awaited
    assert bool(problems(simulation, "c")) == awaited.is_blocked == is_used
    assert awaited.obstacle and ("already has records" in awaited.obstacle) == is_used


def test_records_on_other_nodes_also_block_a_section():
    simulation = cluster(names=(*NAMES, "d"))
    put_cart(simulation)
    name = next(name for name, each in simulation.nodes.items() if not each.node.replica.keys)

    restart_with(simulation, name, SECTIONS["set"])
    simulation.run(5_000)

    assert "already has records" in problems(simulation, name)[0]


def test_a_node_becomes_ready_once_the_blocking_records_are_gone():
    simulation = cluster()
    put_cart(simulation)
    assert type(send_request(simulation, "a", Delete(request_id(), "", 2_000, "carts", b"k"))) is Done
    restart_with(simulation, "c", SECTIONS["set"])
    assert problems(simulation, "c")

    simulation.run_until(lambda: simulation.nodes["c"].view.layout.buckets, 120_000)
    simulation.run(500)

    assert problems(simulation, "c") == []


def test_a_section_with_settings_that_the_cluster_refuses_fails_readiness():
    simulation = cluster()

    restart_with(simulation, "c", ClusterBucket(Bucket("carts", r=4, conflict="set"), state="creating"))

    assert "r is 4" in problems(simulation, "c")[0]


def test_a_single_owner_is_ready_after_the_join_of_two_dead_nodes_is_rolled_back():
    simulation = cluster(names=("a",))
    start_with_slow_recovery(simulation, "bc", "a")

    for name in "bc":
        simulation.kill(name)
    simulation.run_until(lambda: simulation.newest_layout.step == "rest")

    assert len(simulation.newest_layout.members) == 3
    assert problems(simulation, "a") == []
