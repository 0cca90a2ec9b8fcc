"""Batches whose deadline restarts with each success, on a cluster of limited capacity."""

from support.capacity import Cluster


def put_many(cluster, count):
    return cluster.put_many([b"%d" % number for number in range(count)], deadline_ms=100, renews_deadline=True)


def test_a_batch_finishes_although_one_window_takes_longer_than_its_deadline():
    cluster = Cluster(per_s=1_000)

    assert cluster.successes([put_many(cluster, 400)]) == 400


def test_a_small_batch_does_not_wait_for_a_large_one():
    cluster = Cluster(per_s=5_000)
    large = put_many(cluster, 1_000)

    assert cluster.successes([put_many(cluster, 10)]) == 10
    assert large not in cluster.results


def test_a_batch_ends_one_deadline_after_its_last_success():
    cluster = Cluster(per_s=1_000)
    cluster.stalled_keys = {b"%d" % number for number in range(50, 400)}

    assert cluster.successes([put_many(cluster, 400)]) == 50
    assert 150 <= cluster.now_ms <= 155
