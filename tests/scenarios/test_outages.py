"""Calls on unavailable keys do not multiply the load, and still outlast an outage that ends before their deadlines."""

from collections import Counter
from itertools import combinations

import pytest

from zdynamo.errors import OutcomeUnknown, QuorumNotMet
from zdynamo.protocol.client import Put
from zdynamo.simulation.simulator import CLIENT
from zdynamo.testkit import simulate

KEYS = [f"k{number}" for number in range(60)]


def without_majority():
    """Return a cluster in which only the node a runs, its client, and the attempts that it sends by key."""
    sim = simulate(nodes=3, partitions=4, buckets={"exact": {"consistency": "linearizable"}})
    client = sim.client()
    client.put("warm", 1, bucket="exact")
    for name in "bc":
        sim.kill(name)
    sim.run(3_000)
    attempts = Counter()
    client._virtual_driver.on_send = lambda host, node, request: attempts.update([getattr(request, "key", None)])
    return sim, client, attempts


def test_a_call_on_an_unavailable_key_costs_about_two_attempts():
    sim, client, attempts = without_majority()

    puts = []
    for key in KEYS:
        puts.append(client.submit_put(key, 1, bucket="exact"))
        sim.run(10)

    assert {type(each.exception()) for each in puts} == {QuorumNotMet}
    assert sum(attempts[key.encode()] for key in KEYS) <= 3 * len(KEYS)
    assert not client._virtual_driver._core._attempts._outages.current


def test_calls_that_fail_together_cost_two_attempts_each_except_for_their_scouts():
    _, client, attempts = without_majority()

    results = client.put_many(dict.fromkeys(KEYS, 1), bucket="exact", return_exceptions=True)

    assert {type(each) for each in results.values()} == {QuorumNotMet}
    assert sum(attempts[key.encode()] == 2 for key in KEYS) >= 0.9 * len(KEYS)


@pytest.mark.parametrize("scout_deadline_ms", [20_000, 500], ids=["same-scout", "next-scout"])
def test_waiting_calls_resume_as_soon_as_the_outage_ends(scout_deadline_ms):
    sim, client, _ = without_majority()
    scout = client.submit_put("scout", 1, bucket="exact", deadline_ms=scout_deadline_ms)
    sim.run(100)
    puts = [client.submit_put(key, 1, bucket="exact", deadline_ms=20_000) for key in KEYS[:10]]
    sim.run(1_000)

    for name in "bc":
        sim.start(name)
    sim.run(4_000)

    assert all(each.done() for each in puts)
    assert [each.exception() for each in puts] == [None] * len(puts)
    assert (scout.exception() is None) == (scout_deadline_ms > 1_000)


def test_a_waiting_call_has_a_last_attempt_shortly_before_its_deadline():
    sim, client, attempts = without_majority()
    scout = client.submit_put("scout", 1, bucket="exact", deadline_ms=3_000)
    sim.run(100)

    put = client.submit_put("k", 1, bucket="exact", deadline_ms=2_000)
    sim.run(1_700)
    while_waiting = attempts[b"k"]
    sim.run(300)

    assert (while_waiting, attempts[b"k"]) == (1, 2)
    assert type(put.exception()) is type(scout.exception()) is QuorumNotMet


def test_the_last_attempt_at_a_distant_node_leaves_time_for_a_definite_failure():
    sim = simulate(
        nodes=3, partitions=4, buckets={"exact": {"consistency": "linearizable"}},
        zones={"a": "x", "b": "x", "c": "z"}, round_trips_ms={("x", "z"): 80},
    )  # fmt: skip
    client = sim.client(beside="a")
    client.put("warm", 1, bucket="exact")
    for name in "ab":
        sim.kill(name)

    puts = []
    for key in KEYS:
        puts.append(client.submit_put(key, 1, bucket="exact", deadline_ms=500))
        sim.run(100)

    assert {type(each.exception()) for each in puts}.issubset({QuorumNotMet, OutcomeUnknown})
    assert {type(each.exception()) for each in puts[30:]} == {QuorumNotMet}  # The client has measured the distance.


def test_the_calls_of_a_stalled_cluster_are_repeated_only_at_their_first_owners():
    sim = simulate(nodes=3, partitions=8, buckets={"exact": {"consistency": "linearizable"}})
    client = sim.client(deadline_ms=20_000)
    client.put("warm", 1, bucket="exact")
    for name in sim.names:
        sim.pause(name)
    puts = [client.submit_put(key, 1, bucket="exact") for key in KEYS[:20]]
    sim.run(3_000)
    repeated = []
    client._virtual_driver.on_send = lambda host, node, request: repeated.append((getattr(request, "key", ""), node))

    for fault in (sim.kill, sim.start):
        for name in sim.names:
            fault(name)
            sim.run(20)
    sim.run(5_000)

    first_owners = {key.encode(): sim.owners(key, bucket="exact")[0] for key in KEYS}
    assert [each.exception() for each in puts] == [None] * len(puts)
    assert len({key for key, node in repeated if key and node != first_owners[key]}) == 1  # The scout.


def test_an_update_writes_through_the_bridge_that_served_its_read():
    sim = simulate(nodes=4, partitions=4)
    client = sim.client()
    owners = sim.owners("k")
    [bridge] = set(sim.names) - set(owners)
    client.put("k", 0)
    sim.run(500)
    for one, other in combinations(owners, 2):
        sim.cut(one, other)
    sim.delay(owners[0], bridge, 1_000)
    sim.simulation.network.slow |= dict.fromkeys([(CLIENT, owners[0]), (owners[0], CLIENT)], (1_000, 1_000))
    sim.run(12_000)
    targets = []
    client._virtual_driver.on_send = lambda host, node, request: targets.extend([node] * isinstance(request, Put))

    updated = client.update("k", lambda count: count + 1)

    assert (updated, targets[0]) == (1, bridge)
