"""The injected faults decide whether a call has reached a connected majority of its key's owners."""

import pytest

from zdynamo.simulation.network import between
from zdynamo.simulation.sequential.reach import BACKLOG_MS, RETURNED_MS, Reach
from zdynamo.testkit import simulate

KEY = ("default", b"key")


@pytest.fixture(scope="module")
def cluster():
    return simulate(nodes=3, partitions=2)


@pytest.mark.parametrize(
    ("links", "expected"),
    [
        (between("a", "bc"), True),
        (between(["client"], "a"), True),
        (between(["client", "a"], "bc"), False),
        ({("a", "b"), ("b", "c"), ("c", "a")}, False),
        ({("a", "b"), ("c", "client")}, False),
    ],
)
def test_two_owners_must_reach_each_other_and_the_client(cluster, links, expected):
    reach = Reach(cluster.simulation)

    reach.disrupt(links, for_ms=10)

    assert reach.has_majority("client", KEY, cluster.time_ms) == expected
    assert not reach.has_majority("client", KEY, cluster.time_ms, can_move=False)


@pytest.mark.parametrize(("is_lossy", "recovery_ms"), [(False, BACKLOG_MS), (True, RETURNED_MS)])
def test_failed_nodes_count_again_after_their_recovery(cluster, is_lossy, recovery_ms):
    reach = Reach(cluster.simulation)

    for name in "ab":
        reach.disrupt_node(name, for_ms=10, is_lossy=is_lossy)

    assert not reach.has_majority("client", KEY, cluster.time_ms + 10 + recovery_ms)
    assert reach.has_majority("client", KEY, cluster.time_ms + 11 + recovery_ms)
