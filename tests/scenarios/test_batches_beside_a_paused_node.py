"""A batch leaves a paused node promptly, in each kind of bucket that has chunks."""

import pytest

BUCKETS = {"siblings": {}, "lww": {"conflict": "lww"}, "exact": {"consistency": "linearizable"}}

pytestmark = [pytest.mark.slow, pytest.mark.zdynamo(buckets=BUCKETS)]


@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_paused_node_delays_put_many_by_at_most_250_ms(zdynamo_simulation, bucket):
    db = zdynamo_simulation.client().bucket(bucket)

    def put_many_ms(prefix):
        started_at_ms = zdynamo_simulation.time_ms
        db.put_many({f"{prefix}:{number}": number for number in range(200)})
        return zdynamo_simulation.time_ms - started_at_ms

    usual_ms = min(put_many_ms("first"), put_many_ms("second"))
    zdynamo_simulation.pause("b")

    assert 0 < put_many_ms("paused") - usual_ms <= 250
