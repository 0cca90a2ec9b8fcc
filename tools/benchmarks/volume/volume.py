"""Measure a cluster with many keys, and compare it with etcd.

Each of three nodes stores all keys, which are written directly into its store. Nodes fsync before they acknowledge a
put, like etcd. The steps are:

    load       gets and puts of random keys, with the tables in the page cache and while they are being evicted
    commands   a listing, zdynamo status and zdynamo repair, with an empty page cache
    restart    a clean restart with an empty page cache, after which anti-entropy repairs one key
    crash      the same after kill -9
    backup     a full backup of all nodes, with its verification

    tools/bench.py volume --etcd etcd
    tools/bench.py volume --keys 10000000 --data big --steps load restart    keeps the data for later runs
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Annotated, Literal, get_args

from harness.cluster import KillableCluster
from harness.large_data import large_cluster, start_and_count
from harness.measurement import Rounds, Seconds, alternate, measure_without_errors
from harness.output import show_rows
from msgspec import Struct

from benchmarks.systems.system import VALUE_BYTES, SystemFailed, Workload, sample, version_of
from benchmarks.volume.etcd import LargeEtcd, large_etcd
from benchmarks.volume.ours import LISTED_KEYS, LargeZdynamo
from zdynamo.console import WrongUsage, note
from zdynamo.devtools.load import LoadGenerator

Step = Literal["load", "commands", "restart", "crash", "backup"]
IN_FLIGHT = 64
SAMPLED_KEYS = 500_000  # The load cycles through this many random keys.
ETCD_KEYS_MAX = 10_000_000  # Its minimal client needs keys of equal length.
ENVIRONMENT = {"ZDYNAMO_STORAGE_DURABILITY": "always", "ZDYNAMO_LIMITS_HINT_COUNT_MAX": "0"}


class Options(Struct):
    keys: Annotated[int, "number of keys"] = 1_000_000
    steps: Annotated[Sequence[Step], "what to measure"] = get_args(Step)
    etcd: Annotated[str, "the etcd executable to compare with, if any"] = ""
    data: Annotated[Path | None, "create the cluster in this directory, or reuse the one in it"] = None
    seconds: Seconds = 2.0
    rounds: Rounds = 3


class Row(Struct):
    measurement: str
    zdynamo: float
    etcd: float | None = None
    rounds: dict[str, list[float]] = {}  # By system, if the figures are medians.


class Result(Struct):
    keys: int
    etcd_version: str
    results: list[Row]

    @property
    def holds(self) -> bool:
        return all(row.zdynamo and row.etcd != 0 for row in self.results)


def run(options: Options) -> Result:
    if options.keys < LISTED_KEYS or (options.etcd and options.keys > ETCD_KEYS_MAX):
        raise WrongUsage(f"--keys is {options.keys}: use at least {LISTED_KEYS}, and with etcd at most {ETCD_KEYS_MAX}")
    version, sampled, rows = version_of(options.etcd) if options.etcd else "", min(options.keys, SAMPLED_KEYS), []
    with ExitStack() as stack:
        cluster = stack.enter_context(_running_cluster(options))
        ours = LargeZdynamo(cluster)
        etcd = stack.enter_context(large_etcd(options.etcd, options.keys, sampled)) if options.etcd else None
        rows.append(Row("Data on disk per node, MiB", ours.store_mib, etcd.database_mib if etcd else None))
        if "load" in options.steps:
            with LoadGenerator(cluster.topology(), keys=sampled, among=options.keys, value_bytes=VALUE_BYTES) as load:
                rows += _measure_load(load, ours, etcd, options)
        if "commands" in options.steps:
            with ours.without_page_cache():
                rows.append(Row(f"Listing of {LISTED_KEYS} keys by prefix, s", _seconds_of(ours.list_keys)))
                for command in ("status", "repair"):
                    rows.append(Row(f"`zdynamo {command}`, s", _seconds_of(partial(ours.run_command, command))))
        for step, name in (("restart", "Clean restart"), ("crash", "Restart after kill -9")):
            if step in options.steps:
                rows += _measure_restart(name, ours, etcd, cleanly=step == "restart")
        if "backup" in options.steps:
            rows.append(Row("Verified backup of three nodes, s", _seconds_of(ours.back_up)))
    return Result(options.keys, version, rows)


@contextmanager
def _running_cluster(options: Options) -> Iterator[KillableCluster]:
    is_kept = options.data and (options.data / "a" / "store").exists()
    note(f"{'starting' if is_kept else 'creating'} a cluster with {options.keys:,} keys")
    with (
        KillableCluster(nodes=3, folder=options.data, memory=False)
        if options.data and is_kept
        else large_cluster("volume", keys=options.keys, keep=options.data)
    ) as cluster:
        for child in cluster.children:
            child.environment.update(ENVIRONMENT)
        start_and_count(cluster, options.keys)
        yield cluster


def _measure_load(load: LoadGenerator, ours: LargeZdynamo, etcd: LargeEtcd | None, options: Options) -> Iterator[Row]:
    def measure_ours(op: str) -> tuple[float, float]:
        measured = measure_without_errors(load, op, IN_FLIGHT, options.seconds)
        return measured.ops_s, measured.p99_ms

    def measure_etcd(etcd: LargeEtcd, op: str) -> tuple[float, float]:
        with etcd.load.connect(Workload(op, IN_FLIGHT)) as requests:
            measured = sample(requests, options.seconds)
        if measured.errors:
            raise SystemFailed(f"{measured.errors} requests to etcd failed during the measurement")
        return measured.ops_s, measured.p99_ms

    def compare(title: str, op: str, etcd: LargeEtcd | None) -> Iterator[Row]:
        systems = {"zdynamo": partial(measure_ours, op)} | ({"etcd": partial(measure_etcd, etcd, op)} if etcd else {})
        results = alternate(options.rounds, systems, title)
        for index, unit in enumerate((" per second", ", p99 ms")):
            rounds = {system: [each[index] for each in measured] for system, measured in results.items()}
            yield Row(title + unit, median(rounds["zdynamo"]), median(rounds["etcd"]) if etcd else None, rounds)

    with ours.without_page_cache():  # This comes first, while the nodes' own caches are empty too.
        uncached = [*compare("Uncached gets", "get", None), *compare("Uncached puts", "put", None)]
    ours.fill_page_cache()
    yield from (*compare("Gets", "get", etcd), *compare("Puts", "put", etcd), *uncached)
    yield Row("Peak memory of a node, MiB", ours.peak_mib, etcd.peak_mib if etcd else None)


def _measure_restart(name: str, ours: LargeZdynamo, etcd: LargeEtcd | None, *, cleanly: bool) -> Iterator[Row]:
    ready_s, built_s, repaired_s = ours.restart(cleanly=cleanly)
    read_mib = ours.read_mib
    yield Row(f"{name}: ready, s", ready_s, etcd.restart(cleanly=cleanly) if etcd else None)
    yield Row(f"{name}: Merkle trees complete, s", built_s)
    yield Row(f"{name}: one missed key repaired, s", repaired_s)
    yield Row(f"{name}: files read until then, MiB", read_mib)


def _seconds_of(action: Callable[[], None]) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


def show(result: Result) -> None:
    show_rows(("MEASUREMENT", "ZDYNAMO", "ETCD")[: 3 if result.etcd_version else 2], result.results)
