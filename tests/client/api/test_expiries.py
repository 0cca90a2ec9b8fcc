"""A watch reads a key again when its value should have expired."""

from zdynamo.client.api.watching.watcher import EXPIRED_READ_MS, Expiries

HOUR_MS = 3_600_000


def test_an_overdue_key_is_read_when_the_time_of_the_cluster_steps_back():
    expiries = Expiries()
    assert expiries.pop_due(100, HOUR_MS) == []
    expiries.update(b"overdue", 100 + HOUR_MS + EXPIRED_READ_MS)
    expiries.update(b"later", 2 * HOUR_MS)

    assert expiries.pop_due(101, HOUR_MS - 10) == []
    assert expiries.pop_due(120, 0) == [b"overdue"]
