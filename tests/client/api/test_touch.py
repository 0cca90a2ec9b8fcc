"""Expiry and touch through the client API."""

from datetime import timedelta

from zdynamo.testkit.simulated import SimulatedCluster


def test_touch_extends_a_value_and_reports_its_expiry(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.put("session", "ann", ttl_ms=10_000)
    before = db.get("session").expires_at

    zdynamo_simulation.run(8_000)
    touched = db.touch("session", ttl_ms=10_000)
    after = db.get("session").expires_at
    zdynamo_simulation.run(8_000)
    there = db.get("session").exists
    zdynamo_simulation.run(4_000)

    assert touched and there and not db.get("session").exists
    assert before is not None and after is not None
    assert timedelta(seconds=7) < after - before < timedelta(seconds=10)
    assert not db.touch("session", ttl_ms=10_000)


def test_expiry_is_unset_without_a_ttl_and_is_the_latest_among_siblings(
    zdynamo_simulation: SimulatedCluster,
) -> None:
    db = zdynamo_simulation.client()
    seen = db.put("k", "old", ttl_ms=1_000)
    assert db.touch("k", ttl_ms=0)
    assert db.get("k").expires_at is None

    for ttl_ms in (60_000, 90_000):
        db.put("k", ttl_ms, context=seen, ttl_ms=ttl_ms)
    both = db.get("k")
    assert both.expires_at is not None and len(both.siblings) == 2
    zdynamo_simulation.run(61_000)

    assert db.get("k").value == 90_000
    assert db.get("k").expires_at == both.expires_at


def test_a_touch_creates_no_sibling_for_a_write_across_a_partition(zdynamo_simulation: SimulatedCluster) -> None:
    here, there = zdynamo_simulation.client(beside="a"), zdynamo_simulation.client(beside="c")
    here.put("session", "ann", ttl_ms=60_000, w=3)
    zdynamo_simulation.split("a", "bc")

    touched = here.touch("session", ttl_ms=600_000, r=1, w=1)
    there.put("session", "bob", context=there.get("session").context, ttl_ms=60_000)
    zdynamo_simulation.heal()
    zdynamo_simulation.wait_until_ready()

    assert touched
    assert here.get("session", r=3).siblings == ["bob"]
    zdynamo_simulation.run(70_000)
    assert not there.get("session").exists
