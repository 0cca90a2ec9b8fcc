"""Tables of the behaviour while a node fails."""

from statistics import median

from fault_tests import detection

from benchmarks.failures import availability
from benchmarks.failures.clusters import SLOW_MS
from benchmarks.tables.table import Sample, Table, repeated
from zdynamo.devtools.local_cluster import ClusterFailed

FAULTS = {"none": "None", "kill": "Killed", "pause": "Paused", "slow": f"{SLOW_MS} ms slow", "isolate": "Isolated"}
FAILED = "Failed"  # The only column in which zero is a valid figure, and whose rounds are summed.
KILLS_BY_NODES = {5: 50, 18: 5}


@repeated
def linearizable_faults(seconds: float) -> Sample:
    rows = availability.run(availability.Options(systems=["linearizable"], seconds=seconds)).results
    return {FAULTS[row.fault]: {FAILED: row.failed, "p99, ms": row.p99_ms, "p99.9, ms": row.p999_ms} for row in rows}


@repeated
def detection_times(_seconds: float) -> Sample:
    sample: Sample = {}
    for nodes, kills in KILLS_BY_NODES.items():
        verdict = detection.run(detection.Options(nodes=nodes, kills=kills))
        if verdict.accusations:
            raise ClusterFailed(f"a live node was marked down: {verdict.accusations[0]}")
        times_s = verdict.detected_s
        sample[str(nodes)] = {"Kills": kills, "Median, s": median(times_s), "Longest, s": max(times_s)}
    return sample


TABLES = {
    "linearizable-faults": Table(
        title="Linearizable requests during a fault",
        description="""`AsyncClient` sends the load of [Node failures](#node-failures) to a linearizable bucket, during
        the same faults.""",
        corner="Fault",
        measure=linearizable_faults,
        rounds=5,
        seconds=6.0,
    ),
    "detection": Table(
        title="Failure detection",
        description="""`tools/chaos.py detection` measures the time from `kill -9` until all other nodes have marked the
        node down. A pause takes longer to detect, because it closes no connection.""",
        corner="Nodes",
        measure=detection_times,
        rounds=1,
    ),
}
