"""The first join extends the cluster ID, so that a copy from before it cannot answer for the cluster."""

from random import Random

import pytest

from zdynamo.errors import ZdynamoError
from zdynamo.protocol.client import Absent, Found, Get
from zdynamo.protocol.identity import origin_of
from zdynamo.protocol.levels import OLDEST
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit import simulate
from zdynamo.testkit.virtual_client import VirtualClient


def id_at(sim, name):
    return sim.simulation.nodes[name].view.cluster


def grow(sim, names, via):
    for name in names:
        sim.simulation.start(name, via)
    nodes = [sim.simulation.nodes[name] for name in (via, *names)]
    sim.run_until(lambda: all(node.view and len(node.view.layout.voters) == len(nodes) for node in nodes))
    sim.run(1_000)


def get_naming(sim, name, cluster):
    responses = []
    sim.simulation.request(name, Get(bytes(16), cluster, 2_000, "default", b"price"), responses.append)
    sim.run_until(lambda: responses)
    return responses[0]


def with_running_image():
    """Grow a cluster from node a. Start x, out of reach, from a's directory as it was before the join."""
    sim = simulate(nodes=1, n=3, partitions=4)
    sim.client().put("price", "old")
    image = sim.simulation.disks["a"].copy()
    grow(sim, "bc", via="a")
    db = sim.client()
    db.put("price", "new", context=db.get("price").context)
    sim.simulation.network.cut |= between("abc", "xyz")
    sim.simulation.disks["x"] = image
    sim.simulation.start("x")
    sim.run(3_000)
    return sim


def test_a_lone_copy_refuses_requests_for_the_cluster():
    sim = with_running_image()

    response = get_naming(sim, "x", id_at(sim, "b"))

    assert "has not seen its cluster's first join" in response.reason
    assert type(get_naming(sim, "x", id_at(sim, "x"))) is Found


def test_a_cluster_that_grows_from_a_copy_refuses_requests_for_the_original():
    sim = with_running_image()

    grow(sim, "yz", via="x")

    assert {get_naming(sim, name, id_at(sim, "b")).cause for name in "xyz"} == {RefusalCause.OTHER_CLUSTER}


@pytest.mark.parametrize("joining", ["", "yz"])
def test_a_client_does_not_turn_to_a_copy_when_its_cluster_is_down(joining):
    sim = with_running_image()
    grow(sim, joining, via="x")
    sim.pause("x")
    db = VirtualClient(sim.simulation, ("b", "x"), random=Random(1), beside="", deadline_ms=1_000)
    assert db.get("price").value == "new"
    assert db.topology().cluster == id_at(sim, "b")
    sim.resume("x")

    for name in "abc":
        sim.kill(name)

    for _ in range(8):
        with pytest.raises(ZdynamoError):
            db.get("price")


def test_the_two_clusters_exchange_no_members():
    sim = with_running_image()
    grow(sim, "yz", via="x")
    sim.simulation.network.cut.clear()

    sim.kill("y")
    sim.simulation.start("y", "b")
    sim.run(10_000)

    assert [len(sim.simulation.nodes[name].view.members) for name in "abcxyz"] == [3] * 6


def test_a_client_of_the_single_node_continues_through_the_first_join():
    sim = simulate(nodes=1, n=3, partitions=4, buckets={"stock": {"consistency": "linearizable"}})
    db, origin = sim.client(), id_at(sim, "a")
    db.put_many({f"key:{number}": number for number in range(8)})
    keys = db.keys()
    first = next(keys)
    lock = db.lock("job", bucket="stock", ttl_ms=60_000)
    lock.acquire()
    for name in "bc":
        sim.join(name, via="a")

    count = 0
    while db.topology().cluster == origin or db.topology().layout.step != "rest":
        count += 1
        assert db.increment("count", bucket="stock") == count
        sim.run(20)

    lock.release()
    assert len({first, *db.keys(after=keys.cursor)}) == 8
    assert origin_of(db.topology().cluster) == origin
    assert type(get_naming(sim, "b", origin)) is Absent


@pytest.mark.parametrize("step", ["taking", "leaving"])
def test_all_members_agree_on_the_id_after_a_power_cut_during_the_first_join(step):
    sim = simulate(nodes=1, n=3, partitions=4)
    db, origin = sim.client(), id_at(sim, "a")
    db.put("price", "old")
    for name in "bc":
        sim.join(name, via="a")
    sim.simulation.tick_ms = 1
    sim.run_until(lambda: sim.simulation.disks["a"].kept.layout.step == step)
    sim.simulation.tick_ms = 100

    for name in "abc":
        sim.cut_power(name)
    for name in "abc":
        sim.start(name)
    sim.wait_until_ready()

    assert origin != id_at(sim, "a") == id_at(sim, "b") == id_at(sim, "c")
    assert db.get("price").value == "old"


def test_later_joins_keep_the_id():
    sim = simulate(nodes=1, n=3, partitions=4)
    grow(sim, "b", via="a")
    cluster = id_at(sim, "a")

    sim.join("c")
    sim.wait_until_ready()

    assert {id_at(sim, name) for name in "abc"} == {cluster}


def test_a_join_at_level_6_keeps_the_id_and_the_layout_format():
    simulation = Simulation(0, partitions=4)
    simulation.bootstrap_level = OLDEST
    simulation.start("a")
    simulation.run(3_000)
    origin = simulation.nodes["a"].view.cluster

    simulation.start("b", "a")
    simulation.run_until(lambda: len(simulation.nodes["a"].view.layout.voters) == 2, 20_000)

    assert (simulation.nodes["a"].view.cluster, simulation.nodes["a"].view.layout.first_join) == (origin, "")
