"""Linearizable calls during a network partition whose minority side has a slow owner.

The side with a minority of the key's owners has most of the members. A client therefore trusts its topology, and tries
that side first. The call succeeds only if those nodes leave it enough time for the other side.
"""

import pytest
from support.client_traffic import Traffic, get, put
from support.scenarios import request_id, send_request

from zdynamo.protocol.client import Found, Get, Put, QuorumNotMet
from zdynamo.testkit import simulate

BUCKET, KEY = "exact", b"0"
NOTICED_MS = 10_000


def cluster(nodes, n):
    sim = simulate(nodes=nodes, n=n, partitions=8)
    sim.disturb(delay_ms=(1, 1))
    sim.client().create_bucket(BUCKET, consistency="linearizable")
    sim.run(1_000)
    sim.client().put(KEY, "v", bucket=BUCKET)
    return sim


def cut_off_minority(sim, delay_ms):
    """Cut off a majority of the key's owners, and slow down its first owner. Return the nodes on that owner's side."""
    owners = sim.owners(KEY, bucket=BUCKET)
    majority = owners[len(owners) // 2 :]
    side = [name for name in sim.names if name not in majority]
    sim.split(side, majority)
    for name in set(side) - {owners[0]}:
        sim.delay(owners[0], name, delay_ms)
    return side


def marked_down(sim, node):
    members = sim.simulation.nodes[node].view.members
    return {member.record.name for member in members if member.state == "down"}


def read(sim, node, deadline_ms=5_000):
    return send_request(sim.simulation, node, Get(request_id(), "", deadline_ms, BUCKET, KEY))


def distant_client(sim, delay_ms):
    """Return a client that knows only the non-owners at first, and whose round trips to the majority take 100 ms."""
    owners = sim.owners(KEY, bucket=BUCKET)
    client = Traffic(sim, seeds=sorted(set(sim.names) - set(owners)))
    client.round_trips_ms = {owners[0]: 2 * delay_ms} | dict.fromkeys(owners[len(owners) // 2 :], 100)
    return client


@pytest.mark.parametrize(("request_of", "kind"), [(get, Get), (put, Put)])
@pytest.mark.parametrize(("nodes", "n", "delay_ms"), [(5, 3, 1_400), (7, 5, 1_000), (9, 5, 600)])
def test_calls_that_start_on_the_minority_side_reach_the_majority_in_time(nodes, n, delay_ms, request_of, kind):
    sim = cluster(nodes, n)
    slow = sim.owners(KEY, bucket=BUCKET)[0]
    connected = distant_client(sim, delay_ms)
    connected.run(lambda _: get(0, BUCKET), for_ms=1)
    side = cut_off_minority(sim, delay_ms)

    onset = connected.run(lambda _: request_of(0, BUCKET), for_ms=3_000, every_ms=500)
    sim.run(NOTICED_MS)
    new = distant_client(sim, delay_ms)
    later = new.run(lambda _: request_of(0, BUCKET), for_ms=1)

    assert set(new.targets(kind)) & (set(side) - {slow})
    assert onset.failures == later.failures == []
    assert later.slowest_ms < 2_000


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "n"), [(5, 3), (7, 5)])
def test_the_neighbours_of_a_slow_owner_fail_a_request_without_waiting_for_it(nodes, n):
    sim = cluster(nodes, n)
    slow = sim.owners(KEY, bucket=BUCKET)[0]
    side = cut_off_minority(sim, delay_ms=600)
    sim.run(NOTICED_MS)
    neighbours = sorted(set(side) - {slow})
    assert all(marked_down(sim, name) == set(sim.names) - set(side) for name in neighbours)
    began_ms = sim.simulation.time_ms

    responses = [read(sim, name) for name in neighbours]

    assert {type(response) for response in responses} == {QuorumNotMet}
    assert sim.simulation.time_ms - began_ms < 200


def test_a_node_forwards_to_a_slow_owner_that_reaches_a_majority():
    sim = cluster(nodes=4, n=3)
    bridge, *far = sim.owners(KEY, bucket=BUCKET)
    (outsider,) = set(sim.names) - {bridge, *far}
    for owner in far:
        sim.cut(outsider, owner)
    sim.delay(outsider, bridge, 300)
    sim.run(NOTICED_MS)

    assert type(read(sim, outsider)) is Found


@pytest.mark.parametrize("deadline_ms", [300, 5_000])
def test_a_node_that_has_marked_a_majority_down_still_forwards_to_an_owner_with_a_short_delay(deadline_ms):
    sim = cluster(nodes=9, n=3)
    bridge, *far = sim.owners(KEY, bucket=BUCKET)
    outsiders = sorted(set(sim.names) - {bridge, *far})
    for owner in far:
        for name in outsiders:
            sim.cut(name, owner)
    node = outsiders[0]
    sim.delay(node, bridge, 50)
    # Only the bridge reaches the far owners, and it is not always among the relays of a ping.
    sim.simulation.run_until(lambda: marked_down(sim, node) == set(far), 60_000)

    assert type(read(sim, node, deadline_ms)) is Found
