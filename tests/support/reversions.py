"""Simulated clusters for the tests of reverted nodes."""

from zdynamo.testkit import simulate

BUCKETS = {"stock": {"consistency": "linearizable"}}


def old_copies(sim):
    return {name for _, name, event in sim.simulation.notes if event.name == "member.old_copy"}


def durable_cluster(fsync_ms=2, **options):
    """Return a cluster with the default durability, in which only reads and journals repair a replica."""
    sim = simulate(partitions=4, buckets=BUCKETS, without=("hinted_handoff", "anti_entropy"), **options)
    sim.simulation.draw_sync_ms = lambda: fsync_ms
    for name, disk in sim.simulation.disks.items():
        disk.store.durability = "always"
        sim.stop(name)
        sim.start(name)
    sim.wait_until_ready()
    sim.simulation.tick_ms = 1
    return sim


def key_of(sim, owner, bucket):
    return next(key for key in map(str, range(100)) if sim.owners(key, bucket=bucket)[0] == owner)
