"""By default, a power cut of all nodes loses nothing, and needs no recovery.

Under `interval`, requests succeed as soon as every owner is up, while recovery continues.
"""

from contextlib import closing

import pytest

from zdynamo.errors import QuorumNotMet
from zdynamo.protocol.background import PartitionPage
from zdynamo.testkit import simulate


@pytest.fixture
def recovering():
    """Yield a cluster whose nodes are all off. Only `c` has the key `late`, and no recovery will finish."""
    with closing(simulate(partitions=4, without=("anti_entropy", "hinted_handoff"), durability="interval")) as cluster:
        client = cluster.client()
        for key in ("kept", "deleted"):
            client.put(key, 1, w=3)
        cluster.isolate("c")
        cluster.client(via="c").put("late", 1, w=1)
        cluster.client(via="c").delete("deleted", r=1, w=1)
        cluster.run(1_500)  # The stores sync.
        for name in "abc":
            cluster.cut_power(name)
        cluster.heal()
        cluster.simulation.frame_filters.append(lambda _, messages: 3_600_000 * (PartitionPage in map(type, messages)))
        yield cluster


def start(cluster, names):
    for name in names:
        cluster.start(name)
    cluster.run(3_000)


@pytest.mark.parametrize(("nodes", "returning"), [(1, "a"), (3, "abc"), (3, "ab")])
def test_by_default_acknowledged_puts_and_deletes_survive_and_are_served_without_a_wait(nodes, returning):
    with closing(simulate(nodes=nodes, partitions=2)) as cluster:
        client = cluster.client()
        client.put("deleted", 1)
        cluster.run(1_500)
        client.put("kept", 1)
        client.delete("deleted")

        for name in cluster.names:
            cluster.cut_power(name)
        start(cluster, returning)

        assert list(cluster.client(via="a").keys()) == [b"kept"]


def test_gets_updates_and_listings_see_the_merge_of_all_owners(recovering):
    start(recovering, "abc")
    client = recovering.client(via="a")

    assert sorted(client.keys()) == [b"kept", b"late"]
    assert [client.get(key, pr=2).value for key in ("kept", "late")] == [1, 1]
    assert not any(client.get(key) for key in ("deleted", "new"))
    client.update("counted", lambda count: (count or 0) + 1)
    assert client.get("counted").value == 1
    assert client.delete("kept")
    assert len(recovering.simulation.nodes["a"].node.replica.partitions.recovering) == 4


def test_absence_is_not_reported_while_an_owner_is_missing(recovering):
    start(recovering, "ab")
    client = recovering.client(via="a")

    with pytest.raises(QuorumNotMet):
        client.get("late")
    with pytest.raises(QuorumNotMet):
        list(client.keys())
