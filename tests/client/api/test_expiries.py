"""A watch reads a key again when its value should have expired."""

from zdynamo.client.api.watching.watcher import EXPIRED_READ_MS, OUTDATED_MAX, Expiries

HOUR_MS = 3_600_000


def test_an_overdue_key_is_read_when_the_time_of_the_cluster_steps_back():
    expiries = Expiries()
    assert expiries.pop_due(100, HOUR_MS) == []
    expiries.update(b"overdue", 100 + HOUR_MS + EXPIRED_READ_MS)
    expiries.update(b"later", 2 * HOUR_MS)

    assert expiries.pop_due(101, HOUR_MS - 10) == []
    assert expiries.pop_due(120, 0) == [b"overdue"]


def test_renewals_keep_the_heap_bounded_and_lose_no_expiry():
    expiries = Expiries()
    expiries.update(b"idle", HOUR_MS - 1)

    for at_ms in range(HOUR_MS - 3 * OUTDATED_MAX, HOUR_MS + 1):
        expiries.update(b"renewed", at_ms)

    assert len(expiries._heap) <= 2 * 2 + OUTDATED_MAX
    assert [expiries.pop_due(HOUR_MS + ms, 0) for ms in (-2, -1, 0)] == [[], [b"idle"], [b"renewed"]]
