"""Owners that start with the same wrong clock, out of reach of most members, decide no expiry in a strict bucket."""

import pytest

from zdynamo.errors import ZdynamoError
from zdynamo.testkit import simulate

HOUR_MS = 3_600_000
BUCKETS = {"loose": {"sloppy": True}, "hits": {"conflict": "counter"}, "rooms": {"grouped": True}}


def restart_apart(sim, names, offset_ms):
    """Restart nodes with wrong clocks, within reach of only each other, and return a client beside them."""
    for name in sim.names:
        sim.stop(name)
    for name in names:
        sim.skew_clock(name, offset_ms)
        sim.start(name)
    sim.run(15_000)
    return sim.client(beside=names[0], deadline_ms=300)


def assert_refused(call, *arguments, **options):
    with pytest.raises(ZdynamoError, match="expiry needs a confirmed clock"):
        call(*arguments, **options)


@pytest.mark.parametrize("offset_ms", [HOUR_MS, -HOUR_MS])
def test_a_minority_refuses_only_the_strict_keys_with_an_expiry(offset_ms):
    sim = simulate(nodes=5, partitions=2, buckets=BUCKETS)
    owners = sim.owners("0")[:2]

    def names_in(bucket, suffix=""):
        names = (f"{number}{suffix}" for number in range(100))
        return (name for name in names if set(owners) <= set(sim.owners(name, bucket=bucket)))

    expiring, permanent, new, *_ = names_in("default")
    expiring_group, permanent_group, *_ = names_in("rooms", "/")
    counter, loose = next(names_in("hits")), next(names_in("loose"))
    before = sim.client()
    before.put(expiring, 1, ttl_ms=600_000, w=3)
    before.put(permanent, 2, w=3)
    before.counter_add(counter, bucket="hits", ttl_ms=600_000, w=3)
    before.put(expiring_group + "k", 3, bucket="rooms", ttl_ms=600_000, w=3)
    before.put(permanent_group + "k", 4, bucket="rooms", w=3)

    client = restart_apart(sim, owners, offset_ms)

    assert_refused(client.get, expiring)
    assert_refused(client.put, new, 1, ttl_ms=1_000)
    assert_refused(client.touch, permanent, ttl_ms=1_000)
    assert_refused(client.delete, expiring)
    assert_refused(client.counter_add, counter, bucket="hits")
    assert_refused(lambda: list(client.items(expiring_group, bucket="rooms")))
    client.put(new, 5)
    client.put(loose, 6, bucket="loose", ttl_ms=600_000)
    assert [client.get(permanent).value, client.get(new).value, client.get(loose, bucket="loose").value] == [2, 5, 6]
    assert len(list(client.items(permanent_group, bucket="rooms"))) == 1

    for name in sorted(set(sim.names) - set(owners)):
        sim.start(name)
    sim.run(3_000)
    assert sim.client().get(expiring).value == 1


@pytest.mark.parametrize(("nodes", "up", "quorum"), [(1, "a", None), (2, "a", 1), (3, "ab", None)])
def test_half_of_the_members_serve_keys_with_an_expiry(nodes, up, quorum):
    client = restart_apart(simulate(nodes=nodes, partitions=1), up, 0)

    client.put("k", 1, ttl_ms=600_000, w=quorum)

    assert client.get("k", r=quorum).value == 1
