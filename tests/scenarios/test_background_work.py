"""No kind of background work stops another, and a trickle of expiries causes few fsyncs."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from zdynamo.core.anti_entropy import runner
from zdynamo.core.replica import merkle
from zdynamo.core.tombstone_gc import pace
from zdynamo.protocol.client import DropBucket
from zdynamo.testkit import simulate

KEYS = 1_000
TTL_MS = 600_000
SLOW = {"background_bytes_per_s": 4_096, "page_bytes": 4_096}  # Each throttled kind outlasts the test.
WINDOW_MS = 25_000  # A step may take 10 s to pay for, or twice as long beside other work.
QUIET = {"heartbeat_ms": 1_000, "ping_ms": 2_000}
COUNTERS = {
    "transfers": "transfers.records",
    "cleanup": "leftovers.dropped",
    "hints": "hints.replayed",
    "anti-entropy": "compare.stored_here",
    "reaping": "tombstones.reaped",
    "drops": "buckets.records_dropped",
}


def fill(sim, bucket, count=KEYS, **options):
    sim.client(via="a").put_many({f"key{number}": b"value" for number in range(count)}, bucket=bucket, **options)


def total(sim, counter):
    return sum(each.node.counters.get(counter, 0) for each in sim.simulation.nodes.values())


def restart(sim, names, *, after_ms=0, **limits):
    """Stop all nodes, and start the named ones with other limits."""
    for name in list(sim.simulation.nodes):
        sim.stop(name)
    sim.run(after_ms)
    sim.simulation.limits = replace(sim.simulation.limits, **limits)
    for name in names:
        sim.start(name)


def cluster_with_work(kinds):
    """Return a slowly throttled cluster that has just started these kinds of work."""
    sim = simulate(partitions=32, membership=QUIET, without="anti_entropy")
    if kinds & {"transfers", "cleanup"}:
        fill(sim, "kept", KEYS * (3 if "cleanup" in kinds else 1))
    if "drops" in kinds:
        fill(sim, "dropped")
    if "reaping" in kinds:
        fill(sim, "sessions", ttl_ms=TTL_MS)
    sim.join("d")
    if "cleanup" in kinds:
        sim.run_until(lambda: total(sim, COUNTERS["cleanup"]))
    else:
        sim.wait_until_ready()
    for kind, hint_count_max in (("anti-entropy", 0), ("hints", KEYS)):
        if kind in kinds:
            restart(sim, "abd", hint_count_max=hint_count_max, **SLOW)
            sim.wait_until_down("c")
            fill(sim, kind)
    repair_interval_ms = 1_000 if "anti-entropy" in kinds else 0
    restart(sim, "acd", after_ms=TTL_MS, repair_interval_ms=repair_interval_ms, scrub_interval_ms=20_000, **SLOW)
    sim.start("b", empty="transfers" in kinds)
    sim.run(5_000)
    if "drops" in kinds:
        layout = sim.simulation.newest_view.layout.number
        sim.simulation.request("a", DropBucket(bytes(16), "", 1_000, "dropped", layout), lambda response: None)
    return sim


def progress(sim, kinds):
    scrubs = sum(event.name == "scrub.finished" for _, _, event in sim.simulation.notes)
    return {"scrubs": scrubs} | {kind: total(sim, COUNTERS[kind]) for kind in kinds}


@pytest.mark.slow
@pytest.mark.parametrize("kinds", list(combinations(COUNTERS, 2)), ids="+".join)
def test_two_kinds_of_work_and_the_scrub_progress_together(kinds, monkeypatch):
    monkeypatch.setattr(merkle, "LEAVES_MAX", merkle.LEAVES_MIN)  # These three sizes shrink with the rate.
    monkeypatch.setattr(runner, "EXCHANGES_MAX", 1)
    monkeypatch.setattr(pace, "CREDIT_MAX", 0)
    sim = cluster_with_work(set(kinds))
    sim.run(15_000)  # The first step of each kind needs no pause.
    before = progress(sim, kinds)

    sim.run(WINDOW_MS)

    assert [kind for kind, done in progress(sim, kinds).items() if done == before[kind]] == []


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["eventual", "linearizable"])
def test_a_trickle_of_expiries_shares_its_fsyncs(consistency):
    sim = simulate(partitions=256, membership=QUIET, without="anti_entropy")
    db = sim.client()
    db.create_bucket("sessions", consistency=consistency)
    restart(sim, "abc", reap_interval_ms=10_000)
    sim.wait_until_ready()
    first_expiry_ms = sim.time_ms + 80_000
    for number in range(500):  # 25 per second expire.
        db.put(f"key{number}", b"value", bucket="sessions", ttl_ms=first_expiry_ms + 40 * number - sim.time_ms)
    sim.run(first_expiry_ms - sim.time_ms)
    syncs = sim.simulation.disks["a"].store.syncs
    before = syncs.started

    sim.run(20_000)

    assert total(sim, COUNTERS["reaping"]) > 3 * 250
    assert syncs.started - before <= 6 * 20
