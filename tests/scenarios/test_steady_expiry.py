"""While clients keep writing keys with a TTL, the stored keys stay bounded and the backlog of an outage disappears."""

import pytest

from zdynamo.core.records.markers import has_recent_retries
from zdynamo.core.records.record import decode_record
from zdynamo.simulation.checks.cluster_invariants import records
from zdynamo.simulation.simulator import START_WALL_MS
from zdynamo.testkit import simulate

pytestmark = pytest.mark.slow


def cluster(consistency, durability="always"):
    sim = simulate(partitions=1, durability=durability)
    sim.client().create_bucket("sessions", consistency=consistency)
    return sim


def write(sim, prefix, *, per_s, seconds):
    db = sim.client()
    for second in range(seconds):
        end_ms = sim.time_ms + 1_000
        values = {f"{prefix}-{second}-{number}": b"payload" for number in range(per_s)}
        results = db.put_many(values, bucket="sessions", ttl_ms=1_000)
        assert not any(isinstance(result, Exception) for result in results.values())
        sim.run(max(0, end_ms - sim.time_ms))


def copies_with(sim, text):
    return sum(text in key + stored for name in sim.simulation.nodes for key, stored in records(sim.simulation, name))


@pytest.mark.parametrize(
    ("consistency", "durability", "late_seconds"),  # Writes that wait for a slow fsync are retried, and stay longer.
    [("eventual", "interval", 25), ("eventual", "always", 85), ("linearizable", "always", 85)],
)
def test_one_partition_on_slow_disks_keeps_up(consistency, durability, late_seconds):
    sim = cluster(consistency, durability)
    for disk in sim.simulation.disks.values():
        disk.sync_ms = 80

    write(sim, "early", per_s=150, seconds=40)
    write(sim, "late", per_s=150, seconds=late_seconds)

    early = [stored for name in sim.names for key, stored in records(sim.simulation, name) if b"early" in key]
    wall_ms = START_WALL_MS + sim.time_ms  # The manual lets a retried write stay for 60 s.
    assert [each for each in early if not has_recent_retries(decode_record(each), wall_ms, within_ms=60_000)] == []


@pytest.mark.parametrize("consistency", ["eventual", "linearizable"])
def test_an_outage_of_the_first_owner_keeps_no_values_and_leaves_no_records(consistency):
    sim = cluster(consistency)
    first = sim.owners("any")[0]
    sim.kill(first)
    sim.wait_until_down(first)

    write(sim, "outage", per_s=100, seconds=6)
    sim.run(6_000)
    values = copies_with(sim, b"payload")
    sim.start(first)
    sim.wait_until_ready()
    write(sim, "later", per_s=2, seconds=220)

    assert (values, copies_with(sim, b"outage")) == (0, 0)
