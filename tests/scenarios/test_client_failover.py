"""The production client keeps working, and stays fast, while one node of a simulated cluster is faulty."""

from functools import partial

import pytest
from support.client_traffic import Traffic, get, put

from zdynamo.protocol.client import Get, Put
from zdynamo.simulation.network import between
from zdynamo.testkit import simulate


def cluster(nodes=3):
    sim = simulate(nodes=nodes, partitions=8)
    sim.disturb(delay_ms=(1, 1))
    return sim


def slow_peer_links(sim, client):
    for other in "bc":
        sim.delay("a", other, 100)


def slow_node(sim, client):
    slow_peer_links(sim, client)
    client.round_trips_ms["a"] = 200


def deaf_node(sim, client):
    for other in "bc":
        sim.cut(other, "a", one_way=True)


FAULTS = {
    "paused": lambda sim, client: sim.simulation.pause("a"),
    "without power": lambda sim, client: sim.cut_power("a"),
    "isolated": lambda sim, client: sim.isolate("a"),
    "deaf": deaf_node,
    "slow": slow_node,
    "slow peer links": slow_peer_links,
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_faulty_node_delays_no_call_by_100_ms_and_then_receives_only_probes(fault):
    sim = cluster()
    client = Traffic(sim)
    client.run(for_ms=400, every_ms=10)

    FAULTS[fault](sim, client)
    onset = client.run(for_ms=300, every_ms=5)
    later = client.run(for_ms=4_000, every_ms=100)

    assert onset.failures == later.failures == []
    assert onset.slowest_ms < 100
    assert client.targets(Put)["a"] == client.targets(Get)["a"] == 0


def test_a_node_is_used_again_soon_after_its_isolation_ends():
    sim = cluster()
    client = Traffic(sim)
    sim.isolate("a")
    client.run(for_ms=4_000, every_ms=200)

    sim.heal()
    client.run(for_ms=4_000, every_ms=200)
    client.run(put, every_ms=50)

    assert set(client.targets(Put)) == {"a", "b", "c"}


@pytest.mark.parametrize("bucket", ["default", "exact"])
@pytest.mark.parametrize("fault", ["isolated", "deaf"])
def test_a_new_client_that_knows_only_a_node_without_a_quorum_is_served(fault, bucket):
    sim = cluster()
    sim.client().create_bucket("exact", consistency="linearizable")
    sim.run(1_000)
    FAULTS[fault](sim, None)
    sim.wait_until_down("b", seen_by="a")

    results = Traffic(sim, seeds="a").run(partial(put, bucket=bucket), every_ms=100)

    assert results.failures == []


def test_a_client_beside_an_owner_without_a_quorum_uses_the_node_that_bridges_the_partition():
    sim = cluster(nodes=4)
    sim.client().create_bucket("exact", consistency="linearizable")
    sim.run(1_000)
    near, *far = sim.owners("0", bucket="exact")
    for owner in far:
        sim.cut(near, owner)
    sim.run(5_000)
    client = sim.client(beside=near)

    client.put("0", "v", bucket="exact")

    assert client.get("0", bucket="exact").value == "v"


@pytest.mark.parametrize("nodes", [9, 16, pytest.param(24, marks=pytest.mark.slow)])
def test_a_client_finds_the_only_node_that_reaches_a_quorum_although_it_is_the_farthest(nodes):
    sim = cluster(nodes)
    near, *far = sim.owners("0")
    *others, bridge = sorted({*sim.names} - {near, *far})
    client = Traffic(sim)
    client.round_trips_ms[bridge] = 40
    client.run(partial(put, w=3), for_ms=1)
    sim.simulation.network.cut |= between([near, *others[::2]], [*far, *others[1::2]])
    sim.run(3_000)

    results = client.run(partial(get, r=3, pr=3), for_ms=1)

    assert (results.failures, client.targets(Get)[bridge]) == ([], 1)
    assert len(client.targets(Get)) <= 9, "a larger cluster needs no more attempts"


def test_a_lock_is_kept_while_its_first_owner_is_isolated():
    sim = cluster()
    client = sim.client()
    client.create_bucket("exact", consistency="linearizable")
    lock = client.lock("job", bucket="exact", ttl_ms=1_500)
    lock.acquire()

    sim.isolate(sim.owners("job", bucket="exact")[0])
    sim.run(6_000)

    assert lock.remaining_ms > 0


def test_a_listing_and_a_watch_that_start_at_an_isolated_node_see_later_writes():
    sim = cluster()
    sim.isolate("a")
    sim.wait_until_down("b", seen_by="a")
    client = sim.client()  # Its first connection is to node a.

    with client.watch(prefix="k") as watch:
        assert next(watch).type == "synced"
        sim.client(beside="b").put("k1", "v")
        event = next(watch)

    assert (event.type, event.key) == ("put", b"k1")
    assert list(client.keys()) == [b"k1"]
