"""Many clients do not take a uniformly slow cluster for faulty nodes, and still leave a node that is faulty."""

from statistics import median

import pytest
from support.shared_core import NAMES, SharedCore

from zdynamo.protocol.peer import Forward

pytestmark = pytest.mark.slow

LIGHT_PER_S = 155  # About half of the capacity.
HEAVY_PER_S = 480


def calls_since(cluster, began_ms):
    """Return the latency and the success of each call that has begun since then."""
    return [(end_ms - start_ms, is_served) for start_ms, end_ms, is_served in cluster.calls if start_ms >= began_ms]


def test_an_overload_moves_no_term_and_few_requests():
    cluster = SharedCore()

    cluster.offer(HEAVY_PER_S, for_ms=10_000)

    served = sum(is_served for _, _, is_served in cluster.calls)
    assert cluster.count("linearizable.claims") == 0
    assert cluster.received[Forward] <= 0.05 * served
    assert served >= 0.6 * 10 * HEAVY_PER_S


def test_a_pause_of_all_nodes_moves_few_requests_and_is_over_within_five_seconds():
    cluster = SharedCore()
    cluster.offer(LIGHT_PER_S, for_ms=2_000)
    usual_ms = median(latency_ms for latency_ms, _ in calls_since(cluster, 0))

    for change, for_ms in (cluster.pause, 4_000), (cluster.resume, 5_000):
        for name in NAMES:
            change(name)
        cluster.offer(LIGHT_PER_S, for_ms)
    recovered_at_ms = cluster.time_ms
    cluster.offer(LIGHT_PER_S, for_ms=1_000)

    assert cluster.received[Forward] <= 0.2 * 4 * LIGHT_PER_S  # A fifth of the calls of the pause.
    assert median(latency_ms for latency_ms, _ in calls_since(cluster, recovered_at_ms)) <= 2 * usual_ms


@pytest.mark.parametrize(("per_s", "latency_ms_max"), [(LIGHT_PER_S, 300), (2 * LIGHT_PER_S, 1_500)])
def test_calls_leave_one_paused_node_of_a_busy_cluster(per_s, latency_ms_max):
    cluster = SharedCore()
    cluster.offer(per_s, for_ms=3_000)
    paused_at_ms = cluster.time_ms

    cluster.pause("a")
    cluster.offer(per_s, for_ms=2_000)
    cluster.run(5_000)

    latencies_ms, successes = zip(*calls_since(cluster, paused_at_ms), strict=True)
    assert all(successes)
    assert max(latencies_ms) <= latency_ms_max
