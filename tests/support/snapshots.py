"""Build the cluster snapshots that `zdynamo top`, `zdynamo status` and the dashboard display."""

from msgspec.structs import replace

from support.nodes import member, view
from zdynamo.admin.snapshot import ClusterSnapshot, snapshot_of
from zdynamo.core.admin.request_metrics import RequestStatistics
from zdynamo.core.durations import BOUNDS_US
from zdynamo.core.ring.layout import first_layout
from zdynamo.protocol.client import Done, Found, Get, Modified, Modify, NodeDescription, Put, QuorumNotMet, Topology
from zdynamo.protocol.cluster import Bucket, ClusterBucket, Constants, Layout, MemberView
from zdynamo.protocol.levels import NEWEST, NEWEST_LEVEL
from zdynamo.protocol.statistics import Digests, HintsHeld, Histogram, Statistics, StoreSizes

NOTHING = Histogram(0, (0,) * (len(BOUNDS_US) + 1))
CONSTANTS = Constants(16, 3, 1, 1)


def description(
    name: str = "a",
    *,
    uptime_ms: int = 10_000,
    puts_us: tuple[int, ...] = (),
    gets_us: tuple[int, ...] = (),
    modifies_us: tuple[int, ...] = (),
    missed: int = 0,
    busy_us: int = 0,
    held: tuple[HintsHeld, ...] = (),
    notices: tuple[str, ...] = (),
    free_bytes: int = -1,
    **counters: int,
) -> NodeDescription:
    """Return a node description with the given statistics.

    The `_us` tuples are request latencies. `missed` counts puts that missed their quorum. In the names of
    `counters`, `__` stands for a dot.
    """
    served = RequestStatistics()
    for took_us in puts_us:
        served.on_requests([Put(bytes(16), "", 1, "b", b"k", b"", "")], 0)
        served.on_responses([Done(bytes(16), b"")], took_us)
    for took_us in gets_us:
        served.on_requests([Get(bytes(16), "", 1, "b", b"k")], 0)
        served.on_responses([Found(bytes(16), b"", ())], took_us)
    for took_us in modifies_us:
        served.on_requests([Modify(bytes(16), "", 1, "b", b"k", "counter")], 0)
        served.on_responses([Modified(bytes(16))], took_us)
    for _ in range(missed):
        served.on_requests([Put(bytes(16), "", 1, "b", b"k", b"", "")], 0)
        served.on_responses([QuorumNotMet(bytes(16), 2, 1)], 0)
    statistics = Statistics(
        2, 2, BOUNDS_US, served.requests(), replace(NOTHING, sum_us=busy_us), StoreSizes(7, 4096, free_bytes),
        Digests(1, 2, 3), (), (),
    )  # fmt: skip
    counted = {key.replace("__", "."): count for key, count in counters.items()}
    return NodeDescription(
        bytes(16), name, name, "c", counted, notices, "memory", "never", uptime_ms, held, statistics,
        highest_level=NEWEST_LEVEL, level=NEWEST,
    )  # fmt: skip


def snapshot(*answers: NodeDescription | str, down: str = "") -> ClusterSnapshot:
    """Return a snapshot with one node (a, b, c) per response. A string is the error of an unreachable node."""
    names = "abc"[: len(answers)]
    seen = view(others=names[1:], down=down, layout=names)
    topology = Topology(bytes(16), "c", "a", CONSTANTS, seen.members, seen.layout, 1, 0, level=NEWEST)
    return snapshot_of(topology, answers)


def zoned_snapshot(down: str = "", **zones: str) -> ClusterSnapshot:
    """Return a snapshot of a cluster with these zones, each given as a string of one-letter node names."""
    records = sorted((member(node, zone=zone) for zone in zones for node in zones[zone]), key=lambda each: each.id)
    members = tuple(MemberView(each, "down" if each.id in down else "alive", 0.0) for each in records)
    layout = first_layout([each.in_layout for each in records], CONSTANTS)
    topology = Topology(bytes(16), "c", "a", CONSTANTS, members, layout, 1, 0, level=NEWEST)
    return snapshot_of(topology, ["down" if each.id in down else description(each.id) for each in records])


def with_locks(layout: Layout) -> Layout:
    """Return the layout with the active linearizable bucket `locks`."""
    return replace(layout, buckets=(ClusterBucket(Bucket("locks"), "linearizable"),))


def voting_snapshot(*answers: NodeDescription | str, down: str = "") -> ClusterSnapshot:
    """Return a `snapshot` of a cluster that has a linearizable bucket."""
    seen = snapshot(*answers, down=down)
    return seen._replace(topology=replace(seen.topology, layout=with_locks(seen.topology.layout)))
