"""Copies of data directories of every age, and the fault that starts one out of reach of the cluster."""

from random import Random

from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.api.validation import UNSENT, make_delete, make_put
from zdynamo.protocol.client import ChangeBucket, Done
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.faults.members import RECEIVING_POLL_MS
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.network import between
from zdynamo.simulation.scripts import Scripts, call
from zdynamo.simulation.virtual_driver import VirtualDriver

ISOLATED_COPY = "isolated-copy"
BEFORE_JOIN = "before the first join"
# The probability that a node is copied in each layout and period. Rare ages are also started more often.
AGES = {BEFORE_JOIN: 0.5, "during the first join": 0.8, "during a removal": 1, "at another time": 0.05}
PERIOD_MS = 5_000
OUT_OF_REACH_MS = 10_000  # The copy marks the other nodes down within this time, and could roll their join back.
SCRATCH = "scratch"  # The bucket of the copy's own client, whose writes may be lost.
DELETE_EVERY_MS = 30  # Often enough for most partitions to have a tombstone in each reaping pass.
BUCKETS_RATIO = 0.2  # Buckets per key. A lone copy then passes the layout number of most clusters.


def keep_copies(faults: FaultSchedule, random: Random, until_ms: int, seen: set[tuple[str, int, int]]) -> None:
    """Copy some data directories until that time. `seen` collects the node, layout and period of each chance."""
    simulation = faults.simulation
    for name, node in simulation.nodes.items():
        layout = node.disk.kept.layout
        if layout and (chance := (name, layout.number, simulation.time_ms // PERIOD_MS)) not in seen:
            seen.add(chance)
            if random.random() < AGES[_age_of(node.disk)]:
                faults.copies_of(name).append((simulation.time_ms, node.disk.copy(snapshot=True)))
    if simulation.time_ms < until_ms:
        simulation.at(simulation.time_ms + RECEIVING_POLL_MS, keep_copies, faults, random, until_ms, seen)


def _age_of(disk: Disk) -> str:
    kept = disk.kept
    assert kept.layout is not None
    if kept.layout.voters == {kept.node}:
        return BEFORE_JOIN if len(kept.layout.members) == 1 else "during the first join"
    removed = {each.id for each in kept.records if each.status == "removed"}
    return "during a removal" if removed & kept.layout.voters else "at another time"


def isolated_copy(faults: FaultSchedule, *, is_idle: bool = False) -> ActiveFault:
    """Restart a node from a copy, out of reach of the other nodes. A local client writes and deletes keys.

    A snapshot, or a copy from before the first join, cannot know that it is stale. Such a copy starts only if the
    workload `is_idle`. [exemption: lone-copy]
    """
    simulation, random = faults.simulation, faults.random
    copies = [(name, *copy, _age_of(copy[1])) for name in simulation.nodes for copy in faults.copies_of(name)]
    weights = [AGES[age] * (is_idle or age != BEFORE_JOIN) for *_, age in copies]
    if not any(weights) or not faults.may_lose():
        raise FaultSkipped
    name, at_ms, disk, age = random.choices(copies, weights)[0]
    faults.claim("links", name)
    kind = random.choice(("copy", "snapshot")) if is_idle else "copy"
    links = between([name], simulation.disks.keys() - {name})
    simulation.network.cut |= links
    simulation.revert_disk(name, disk.copy(snapshot=kind == "snapshot"))
    faults.up(name)
    faults.coverage[f"isolated copies made {age}"] += 1
    client = VirtualDriver(simulation, (name,), random=random, beside=name)
    steps = _use_copy(faults, creates_buckets=is_idle and random.choice((True, False)))
    Scripts(simulation).start(steps, client)

    def end() -> None:
        steps.close()
        client.close()
        simulation.network.cut -= links

    return ActiveFault(f"{name}, {kind} made at {at_ms} ms, {age}", OUT_OF_REACH_MS, end)


def _use_copy(faults: FaultSchedule, *, creates_buckets: bool) -> Steps:
    """Write and delete keys, which advances a lone copy's reaping rounds. New buckets advance its layout."""
    while True:
        key = faults.random.randbytes(4)
        if creates_buckets and faults.random.random() < BUCKETS_RATIO:
            yield call(ChangeBucket(UNSENT, "", 0, key.hex(), "create", conflict="lww"), DELETE_EVERY_MS)
        faults.undeleted.add((SCRATCH, key))
        put = yield call(make_put(key, ("", b""), SCRATCH, w=1), OUT_OF_REACH_MS)
        if isinstance(put, Done):
            deleted = yield call(make_delete(key, SCRATCH, context=put.context, w=1), OUT_OF_REACH_MS)
            if isinstance(deleted, Done):
                faults.coverage["deletes on isolated copies"] += 1
                faults.undeleted.discard((SCRATCH, key))
        yield Pause(DELETE_EVERY_MS)
