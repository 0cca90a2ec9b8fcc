"""Tables of request rates, by workload, storage engine and cluster size."""

import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import accumulate, cycle, product

import peers
from harness.cluster import running_cluster
from harness.measurement import OPERATIONS, alternate, measure_without_errors
from harness.output import track

from benchmarks.cluster_size import capacity
from benchmarks.ranges import ranges
from benchmarks.tables.table import Figures, Samples, Table
from zdynamo import Client, Value
from zdynamo.devtools.load import LoadGenerator, Measurement
from zdynamo.devtools.local_cluster import ClusterFailed

IN_FLIGHT = (1, 16, 64, 256)
KEYS = 10_000
KEYS_BY_VALUE_BYTES = {100: KEYS, 1_000: KEYS, 10_000: 100, 100_000: 100, 1_000_000: 100}
YCSB = {"A": 0.5, "B": 0.95, "C": 1.0}  # Share of gets, by workload.
CAPACITY_TITLES = ("Frames per request", "Relative capacity")
COUNTER_BUCKET = "counters"
ZIPFIAN = 0.99  # YCSB's exponent.
SEQUENCE_LENGTH = 200_000  # A workload repeats after this many operations.


class Ycsb(LoadGenerator):
    """Generates a mix of gets and puts over a Zipfian key distribution."""

    def set_mix(self, read_share: float) -> None:
        rng = random.Random(1)
        weights = list(accumulate(1 / rank**ZIPFIAN for rank in range(1, len(self.names) + 1)))
        indexes = rng.choices(range(len(self.names)), cum_weights=weights, k=SEQUENCE_LENGTH)
        self._operations = cycle([("get" if rng.random() < read_share else "put", index) for index in indexes])

    def next_operation(self, op: str) -> tuple[str, int]:
        return next(self._operations) if op == "mix" else super().next_operation(op)


def counters(rounds: int, seconds: float, many_keys: int = KEYS) -> Samples:
    """Compare increments with puts, on many keys and on one. Raises: ClusterFailed if the totals are wrong."""
    figures: Samples = {"put": {}, "increment": {}, "increment / put": {}}
    with running_cluster("report") as cluster, Client(*cluster.addresses, deadline_ms=60_000) as client:
        client.create_bucket(COUNTER_BUCKET, conflict="counter")
        for keys in (many_keys, 1):
            generator = partial(LoadGenerator, cluster.topology(), keys=keys, value_bytes=100, named=f"of-{keys}")
            with generator() as puts, generator(bucket=COUNTER_BUCKET) as increments:
                loads = {"put": puts, "increment": increments}
                warm_up = {op: load.measure(op, 64, requests=keys) for op, load in loads.items()}
                measurements = {
                    op: partial(measure_without_errors, load, op, 64, seconds) for op, load in loads.items()
                }
                results = alternate(rounds, measurements, f"{keys:,} keys")
            _check_totals(client, increments.names, [warm_up["increment"], *results["increment"]])
            rates = {op: [result.ops_s for result in measured] for op, measured in results.items()}
            pairs = zip(rates["increment"], rates["put"], strict=True)
            rates["increment / put"] = [increment / put if put else 0.0 for increment, put in pairs]
            for row, rate in rates.items():
                figures[row][f"{keys:,}"] = rate
    return figures


def _check_totals(client: Client, keys: list[bytes], measurements: list[Measurement]) -> None:
    """Raise ClusterFailed unless the counters add up to the increments. A failed increment may have counted."""
    sent = sum(each.requests for each in measurements)
    failed = sum(sum(each.errors.values()) for each in measurements)
    total = 0
    for found in client.get_many(keys, bucket=COUNTER_BUCKET, r=3).values():
        if not isinstance(found, Value):
            raise ClusterFailed(f"a counter cannot be read: {found}")
        total += found.value or 0
    if not sent - failed <= total <= sent:
        raise ClusterFailed(f"the counters add up to {total} after {sent} increments, of which {failed} failed")


def engines(rounds: int, seconds: float) -> Samples:
    with _filled_cluster() as memory, _filled_cluster(memory=False) as rocksdb:
        return _compare({"memory": memory, "RocksDB": rocksdb}, IN_FLIGHT, rounds, seconds)


def workloads(rounds: int, seconds: float) -> Samples:
    figures: Samples = {}
    with _filled_cluster(memory=False) as load:
        for name in track(list(YCSB), "workloads"):
            load.set_mix(YCSB[name])
            measured = [measure_without_errors(load, "mix", 64, seconds) for _ in range(rounds)]
            for row, attribute in {"operations/s": "ops_s", "p50 ms": "p50_ms", "p99 ms": "p99_ms"}.items():
                figures.setdefault(row, {})[name] = [getattr(result, attribute) for result in measured]
    return figures


def sizes(rounds: int, seconds: float) -> Samples:
    figures: Samples = {}
    for size, keys in KEYS_BY_VALUE_BYTES.items():
        with _filled_cluster(keys=keys, value_bytes=size) as load:
            measurements = {op: partial(measure_without_errors, load, op, 16, seconds) for op in OPERATIONS}
            for row, measured in alternate(rounds, measurements).items():
                figures.setdefault(row, {})[f"{size:,}"] = [result.ops_s * size / 1e6 for result in measured]
    return figures


def _compare(loads: dict[str, Ycsb], levels: Sequence[int], rounds: int, seconds: float) -> Samples:
    """Measure the clusters alternately and return each round's rate by operation, cluster and concurrency."""
    measurements = {
        (f"{op}, {name}", level): partial(measure_without_errors, loads[name], op, level, seconds)
        for op, level, name in product(OPERATIONS, levels, loads)
    }
    figures: Samples = {}
    for (row, level), measured in alternate(rounds, measurements).items():
        figures.setdefault(row, {})[str(level)] = [result.ops_s for result in measured]
    return figures


@contextmanager
def _filled_cluster(memory: bool = True, keys: int = KEYS, value_bytes: int = 100) -> Iterator[Ycsb]:
    with running_cluster("report", nodes=3, memory=memory) as cluster:
        load = Ycsb(cluster.topology(), keys=keys, value_bytes=value_bytes)
        with load:
            load.fill()
            yield load


def range_reads(rounds: int, seconds: float, etcd: str = "etcd") -> Samples:
    result = ranges.run(ranges.Options(rounds=rounds, seconds=seconds, etcd=etcd))
    return {row.replace("etcd", f"etcd {result.etcd_version}"): cells for row, cells in ranges.tabulate(result).items()}


def modelled_capacity(_rounds: int, _seconds: float) -> Figures:
    return capacity.tabulate(capacity.run(capacity.Options(only="model")).modelled)


def _split_cells(titles: Sequence[str], figures: Figures) -> dict[str, Figures]:
    """Return one table for each of the last figures in a cell. The model's counts of calls precede those."""
    return {
        title: {row: {size: str(cell).split("; ")[at] for size, cell in figures[row].items()} for row in figures}
        for at, title in enumerate(titles, start=-len(titles))
    }


def real_capacity(rounds: int, seconds: float) -> Figures:
    return capacity.tabulate(capacity.run(capacity.Options(only="real", rounds=rounds, seconds=seconds)).real)


TABLES = {
    "ranges": Table(
        title="Range reads",
        description="""`tools/bench.py ranges` reads the latest 20 keys of a small and a large
        [group](../guide/ranges.md) with their values, one request at a time. CPU time is the sum over three servers.
        zdynamo uses RocksDB and `Client`, which decodes the values. etcd has a minimal client, which does not.

        Without groups, the client lists the prefix, sorts the keys and calls `get_many`. etcd reads a whole range
        before it sorts it in descending order, so its second row reads the first 20 keys instead.""",
        corner="System",
        measure=range_reads,
        rounds=5,
        seconds=1.0,
    ),
    "counters": Table(
        title="Counters",
        description="Operations per second of the load generator, in memory, concurrency 64. Increments have no ID.",
        corner="Keys",
        measure=counters,
        seconds=peers.SECONDS,
    ),
    "engines": Table(
        title="Storage engines",
        description="Operations per second of the load generator. RocksDB has the default durability.",
        corner="Concurrency",
        measure=engines,
        seconds=peers.SECONDS,
        has_plot=True,
    ),
    "workloads": Table(
        title="YCSB",
        description="""The load generator sends 50% (A), 95% (B) or 100% (C) gets of Zipfian keys to RocksDB nodes, at
        concurrency 64.""",
        corner="Workload",
        measure=workloads,
        seconds=peers.SECONDS,
    ),
    "sizes": Table(
        title="Value size",
        description="""MB per second of the load generator, in memory, concurrency 16. Values of 10 kB or more use 100
        keys.""",
        corner="Bytes",
        measure=sizes,
        seconds=peers.SECONDS,
        has_plot=True,
    ),
    "capacity-model": Table(
        title="Cluster size",
        description="""`tools/bench.py capacity` measures the cost of one request on all nodes together, with 21
        requests in flight per node. There is one client per request (*many*), or one *pipelining* client per three
        nodes. Frames are those between nodes. **The capacity is implied, not measured on separate machines.** It is the
        rate at which the busiest node would fill one core, relative to three nodes. See [Size a
        cluster](../operations/sizing.md) for its use.

        These tables are from a model, which runs the real code of the nodes and of the Python clients in virtual time,
        with one core each. Function calls and frames are counted, and estimated prices turn them into CPU time. The
        model omits gossip, idle connections, fsyncs and the client's socket calls, so its capacity is optimistic.

        Pipelined gets cost more CPU time in a larger cluster. With three nodes, a client sends them all to one owner in
        one frame. With more, they span several sets of owners and need more frames. A capacity below 1 reflects this
        cost on the busiest node, and does not mean that a client's throughput falls.""",
        arrange=partial(_split_cells, CAPACITY_TITLES),
        measure=modelled_capacity,
        rounds=0,
    ),
    "capacity": Table(
        title="Cluster size with real nodes",
        description="""`tools/bench.py capacity --only real` measures the same workloads and implied capacity as
        [Cluster size](#cluster-size), with the load generator. The nodes use RocksDB and share one core, and their idle
        cost is subtracted. The sizes are measured one after another, so a change in the machine's speed distorts the
        capacity.""",
        arrange=partial(_split_cells, ("CPU µs per request", *CAPACITY_TITLES)),
        measure=real_capacity,
        seconds=capacity.Options().seconds,
    ),
}
