"""Both kinds of test cluster wait for linearizable buckets and their voters."""

import pytest


@pytest.mark.slow
@pytest.mark.zdynamo(buckets={"exact": {"consistency": "linearizable"}})
@pytest.mark.parametrize("fixture", [pytest.param("zdynamo_cluster", marks=pytest.mark.slow), "zdynamo_simulation"])
def test_a_ready_cluster_has_active_buckets_and_survives_the_next_lost_disk(request, fixture: str) -> None:
    cluster = request.getfixturevalue(fixture)
    db = cluster.client()
    assert [(bucket.consistency, bucket.state) for bucket in db.buckets()] == [("linearizable", "active")]
    db.increment("n", bucket="exact")

    for name in "ab":
        cluster.kill(name)
        cluster.start(name, empty=True)
        cluster.wait_until_ready()
    cluster.kill("c")

    assert db.increment("n", bucket="exact") == 2
