"""Increments with a minimum and a maximum."""

import pytest

from zdynamo import errors

pytestmark = pytest.mark.zdynamo(partitions=4, buckets={"stock": {"consistency": "linearizable"}})


def test_an_increment_beyond_a_bound_fails_and_changes_nothing(zdynamo_simulation):
    db = zdynamo_simulation.client()

    with pytest.raises(errors.ConditionFailed, match="adding -1 would take the value below the minimum of 0"):
        db.increment("tea", -1, minimum=0, bucket="stock")
    assert not db.get("tea", bucket="stock")
    assert db.increment("tea", 2, maximum=2, bucket="stock") == 2
    with pytest.raises(errors.ConditionFailed, match="above the maximum of 2"):
        db.increment("tea", maximum=2, bucket="stock")
    assert db.increment("tea", -2, minimum=0, maximum=2, bucket="stock") == 0
    with pytest.raises(errors.Refused, match="the minimum of 1 is above the maximum of 0"):
        db.increment("tea", minimum=1, maximum=0, bucket="stock")


@pytest.mark.slow
@pytest.mark.zdynamo_seeds(3)
def test_64_clients_sell_exactly_the_stock_while_nodes_are_killed_and_replies_are_lost(zdynamo_simulation):
    cluster, sold, sold_out, failures = zdynamo_simulation, [], [], []
    cluster.client().put("tea", 1_000, bucket="stock")

    def buy(db):
        def on_done(future):
            if error := future.exception():
                (sold_out if isinstance(error, errors.ConditionFailed) else failures).append(error)
            else:
                sold.append(future.result())
                buy(db)

        db.submit_increment("tea", -1, minimum=0, bucket="stock").add_done_callback(on_done)

    for _ in range(64):
        buy(cluster.client(deadline_ms=30_000))
    for count, name in zip((100, 400, 700), cluster.owners("tea", bucket="stock"), strict=True):
        cluster.run_until(lambda count=count: len(sold) >= count)
        cluster.kill(name)
        cluster.run_until(lambda count=count: len(sold) >= count + 150)
        cluster.start(name)
    cluster.run_until(lambda: len(sold_out) + len(failures) == 64)

    assert (failures, sorted(sold)) == ([], list(range(1_000)))
    assert cluster.client().get("tea", bucket="stock").value == 0
