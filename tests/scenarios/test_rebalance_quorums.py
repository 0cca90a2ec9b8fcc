"""A rebalance keeps strict reads fresh, and takes away no fallback, while owners are down or cut off."""

from contextlib import suppress

import pytest

from zdynamo.errors import RequestError
from zdynamo.protocol.background import PartitionPage
from zdynamo.protocol.client import Put

KEYS = [f"k{index}" for index in range(12)]


@pytest.mark.slow
@pytest.mark.zdynamo(nodes=4, partitions=8, buckets={"strict": {"r": 1, "pr": 1, "pw": 3}})
def test_an_isolated_old_owner_has_every_write_that_its_bucket_acknowledged(zdynamo_simulation):
    cluster = zdynamo_simulation
    writer, isolated_reader = cluster.client(beside="a"), cluster.client(beside="c")
    acknowledged = {key: "old" for key in KEYS if "c" in cluster.owners(key, bucket="strict")}
    for key in acknowledged:
        writer.put(key, "old", bucket="strict")
    cluster.isolate("c")
    cluster.run(3_000)
    cluster.join("e")
    cluster.split(["c"], ["a", "b", "d", "e"])
    cluster.run(60_000)

    for key in acknowledged:
        with suppress(RequestError):
            writer.put(key, "new", bucket="strict")
            acknowledged[key] = "new"

    assert acknowledged
    assert {key: isolated_reader.get(key, bucket="strict").value for key in acknowledged} == acknowledged


def begin_move(cluster, name):
    """Store the keys, and add a node whose transfers never complete."""
    cluster.client().put_many(dict.fromkeys(KEYS, "old"))
    cluster.simulation.withheld = frozenset({PartitionPage})
    cluster.join(name)
    cluster.run_until(lambda: all(view.layout.step == "taking" for view in cluster.simulation.views))
    cluster.run(500)


@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.zdynamo(nodes=3, partitions=4, sloppy=True)
def test_a_sloppy_get_succeeds_with_one_owner_and_a_node_that_receives_the_key(zdynamo_simulation, fault):
    cluster = zdynamo_simulation
    begin_move(cluster, "d")
    assert any(cluster.simulation.views[0].layout.others)

    for name in "bc":
        getattr(cluster, fault)(name)
    cluster.run(20)  # Broken connections are noticed, but no node is marked down yet.
    db = cluster.client(via="a", deadline_ms=500)

    assert [db.get(key).value for key in KEYS[:6]] == ["old"] * 6


@pytest.mark.zdynamo(nodes=2, n=3, partitions=4)
def test_a_client_counts_the_third_node_as_a_fallback_while_it_joins(zdynamo_simulation):
    cluster = zdynamo_simulation
    begin_move(cluster, "c")
    db = cluster.client()
    db.get(KEYS[0])
    cluster.run(1_000)

    sent = []
    cluster.simulation.on_send = lambda sender, target, message: sent.append(message)
    db.put(KEYS[0], "new")

    assert [each.owners_only for each in sent if isinstance(each, Put)] == [True]
