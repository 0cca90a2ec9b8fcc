"""Benchmark this machine and generate docs/reference/benchmarks.md (`make bench`). Use an otherwise idle machine.

Each section is saved in generated/benchmarks.json as soon as it is measured, and the page is rendered from that file.
Sections that are not measured keep their saved figures. The sections availability and throttle also keep their earlier
runs of the same version, machine and month, and the page reports all of them.

    tools/bench.py report
    tools/bench.py report --only peers --rounds 7 --seconds 2 --baseline 0.3
    tools/bench.py report --only failover redis --seconds 2
    tools/bench.py report --only availability --rounds 1  as root; a round takes about five minutes
    tools/bench.py report --render                        measure nothing
    tools/bench.py report --render --peers-json FILE      use the saved output of tools/peers.py --json
"""

import os
import platform
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import accumulate, cycle, product
from pathlib import Path
from shutil import which
from typing import Annotated, TypeVar

import msgspec
import peers
from harness.cluster import running_cluster
from harness.hosts import why_unavailable
from harness.measurement import OPERATIONS, Rounds, Seconds, alternate, measure_without_errors
from harness.output import track
from msgspec import Struct
from msgspec.structs import replace

from benchmarks.consensus import linearizable
from benchmarks.failures import availability
from benchmarks.page import GENERATED, SECTIONS, Figures, Section, write_page
from benchmarks.rebalance import throttle
from benchmarks.redis_gateway import (
    failover,
    idle_connections,
    redis_benchmark,
    redis_import,
    sentinel_clients,
    writers,
)
from benchmarks.volume import volume
from benchmarks.watches import watch
from benchmarks.wide_area import sites
from zdynamo import Client, Value, __version__
from zdynamo.console import WrongUsage, note
from zdynamo.devtools.load import LoadGenerator, Measurement
from zdynamo.devtools.local_cluster import ClusterFailed

T = TypeVar("T")

IN_FLIGHT = (1, 16, 64, 256)
KEYS = 10_000
KEYS_BY_VALUE_BYTES = {100: KEYS, 1_000: KEYS, 10_000: 100, 100_000: 100, 1_000_000: 100}
YCSB = {"A": 0.5, "B": 0.95, "C": 1.0}  # Share of gets, by workload.
COUNTER_BUCKET = "counters"
ZIPFIAN = 0.99  # YCSB's exponent.
SEQUENCE_LENGTH = 200_000  # A workload repeats after this many operations.
CUMULATIVE = ("availability", "throttle")  # The sections in which a run is one round.
REQUIRED_PROGRAMS = [  # The section, the option that specifies the executable, and its default.
    ("availability", "etcd", "etcd"),
    ("sites", "etcd", "etcd"),
    ("linearizable", "etcd", "etcd"),
    ("watch", "etcd", "etcd"),
    ("volume", "etcd", "etcd"),
    ("failover", "redis", "redis-server"),
    ("sentinel", "redis", "redis-server"),
    ("redis", "redis", "redis-server"),
    ("import", "redis", "redis-server"),
]
REQUIREMENTS = [  # The section, and a function that returns the reason why it cannot be measured.
    ("availability", why_unavailable),
    ("sites", why_unavailable),
    ("sentinel", why_unavailable),
    ("sentinel", writers.why_missing),
]


class Options(Struct):
    only: Annotated[Sequence[str], "sections to measure", {"choices": SECTIONS}] = SECTIONS
    render: Annotated[bool, "render the saved figures without measuring"] = False
    peers_json: Annotated[Path | None, "take the peers section from this output of tools/peers.py --json"] = None
    seconds: Seconds = peers.SECONDS
    rounds: Rounds = 3
    baseline: peers.Baseline = ""
    redis: peers.Executables = ()
    etcd: peers.Executables = ()
    folder: Annotated[Path, "output directory"] = Path(__file__).parents[2] / "docs" / "reference"


class Report(Struct):
    sections: dict[str, Section] = {}

    def add(self, name: str, section: Section) -> None:
        """Save a run. In a cumulative section, keep the earlier runs in the same environment."""
        saved = self.sections.get(name)
        if name in CUMULATIVE and saved and saved.environment == section.environment:
            section.earlier = [*saved.earlier, replace(saved, earlier=[])]
        self.sections[name] = section

    @property
    def problems(self) -> list[str]:
        invalid = [name for name, section in self.sections.items() if not section.is_valid]
        return [f"section {name} has errors or zero figures: find their cause before you repeat it" for name in invalid]

    @property
    def holds(self) -> bool:
        return not self.problems


class Ycsb(LoadGenerator):
    """Generates a mix of gets and puts over a Zipfian key distribution."""

    def set_mix(self, read_share: float) -> None:
        rng = random.Random(1)
        weights = list(accumulate(1 / rank**ZIPFIAN for rank in range(1, len(self.names) + 1)))
        indexes = rng.choices(range(len(self.names)), cum_weights=weights, k=SEQUENCE_LENGTH)
        self._operations = cycle([("get" if rng.random() < read_share else "put", index) for index in indexes])

    def next_operation(self, op: str) -> tuple[str, int]:
        return next(self._operations) if op == "mix" else super().next_operation(op)


def run(options: Options) -> Report:
    path = options.folder / GENERATED / "benchmarks.json"
    names = [
        name
        for name in SECTIONS
        if (name in options.only and not options.render) or (name == "peers" and options.peers_json)
    ]
    for name, flag, program in REQUIRED_PROGRAMS:
        if name in names and options.only == SECTIONS and not (getattr(options, flag) or which(program)):
            note(f"{program} was not found, so the section {name} is not measured: install it, or pass --{flag} PATH")
            names.remove(name)
    for name, why in REQUIREMENTS:
        if name in names and options.only == SECTIONS and (reason := why()):
            note(f"{reason}, so the section {name} is not measured")
            names.remove(name)
    report = _read_json(path, Report) if path.exists() or not names else Report()
    path.parent.mkdir(parents=True, exist_ok=True)
    for name in names:
        note(f"section: {name}")
        for _ in range(options.rounds if name == "availability" else 1):
            report.add(name, measure_section(name, options))
            path.write_bytes(msgspec.json.format(msgspec.json.encode(report)) + b"\n")
    note(f"wrote {write_page(report.sections, options.folder)}")
    return report


def show(report: Report) -> None:
    if missing := [name for name in SECTIONS if name not in report.sections]:
        print("not measured yet:", *missing)


def _read_json(path: Path, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except (OSError, msgspec.DecodeError) as error:
        raise WrongUsage(f"cannot read saved results from {path}: {error}") from None


def measure_section(name: str, options: Options) -> Section:
    machine = f"{os.cpu_count()} cores ({platform.machine()}), Python {platform.python_version()}"
    environment = f"zdynamo {__version__}, {machine}, {datetime.now(UTC):%B %Y}"
    etcd, redis = [*options.etcd, "etcd"][0], [*options.redis, "redis-server"][0]
    if name == "availability":
        faults = availability.Options(rounds=1, etcd=etcd)
        return Section(environment, faults.rounds, faults.seconds, availability=availability.run(faults))
    if name == "sites":
        return Section(environment, 1, options.seconds, sites=sites.run(sites.Options(etcd=etcd)))
    if name == "throttle":
        return Section(environment, 1, options.seconds, throttle=throttle.run(throttle.Options()))
    if name == "linearizable":
        chosen = linearizable.Options(seconds=options.seconds, rounds=options.rounds, etcd=etcd)
        return Section(environment, options.rounds, options.seconds, linearizable=linearizable.run(chosen))
    if name == "watch":
        watched = watch.run(watch.Options(etcd=etcd))
        return Section(environment, options.rounds, options.seconds, watch=watched)
    if name == "volume":
        large = volume.run(volume.Options(etcd=etcd, seconds=options.seconds, rounds=options.rounds))
        return Section(environment, options.rounds, options.seconds, volume=large)
    if name == "failover":
        failures = failover.Options(rounds=options.rounds, redis=redis)
        return Section(environment, failures.rounds, failures.seconds, failover=failover.run(failures))
    if name == "sentinel":
        clients = sentinel_clients.Options(rounds=options.rounds, redis=redis)
        return Section(environment, clients.rounds, clients.seconds, sentinel=sentinel_clients.run(clients))
    if name == "redis":
        rates = redis_benchmark.run(
            redis_benchmark.Options(seconds=options.seconds, rounds=options.rounds, redis=redis)
        )
        memory = idle_connections.run(idle_connections.Options(redis=redis))
        return Section(environment, options.rounds, options.seconds, redis=rates, idle_connections=memory)
    if name == "import":
        imported = redis_import.run(redis_import.Options(redis=redis))
        return Section(environment, 1, options.seconds, redis_import=imported)
    if name != "peers":
        measure = {each.__name__: each for each in (counters, engines, workloads, sizes)}[name]
        return Section(environment, options.rounds, options.seconds, measure(options))
    settings = peers.Options(
        baseline=options.baseline, seconds=max(options.seconds, peers.SECONDS), rounds=options.rounds,
        redis=options.redis, etcd=options.etcd,
    )  # fmt: skip
    comparison = _read_json(options.peers_json, peers.Comparison) if options.peers_json else peers.run(settings)
    return Section(environment, comparison.rounds, comparison.seconds, comparison=comparison)


def counters(options: Options, many_keys: int = KEYS) -> Figures:
    """Compare increments with puts, on many keys and on one. Raises: ClusterFailed if the totals are wrong."""
    figures: Figures = {"put": {}, "increment": {}, "increment / put": {}}
    with running_cluster("report") as cluster, Client(*cluster.addresses, deadline_ms=60_000) as client:
        client.create_bucket(COUNTER_BUCKET, conflict="counter")
        for keys in (many_keys, 1):
            generator = partial(LoadGenerator, cluster.topology(), keys=keys, value_bytes=100, named=f"of-{keys}")
            with generator() as puts, generator(bucket=COUNTER_BUCKET) as increments:
                loads = {"put": puts, "increment": increments}
                warm_up = {op: load.measure(op, 64, requests=keys) for op, load in loads.items()}
                measurements = {
                    op: partial(measure_without_errors, load, op, 64, options.seconds) for op, load in loads.items()
                }
                results = alternate(options.rounds, measurements, f"{keys:,} keys")
            _check_totals(client, increments.names, [warm_up["increment"], *results["increment"]])
            rates = {op: [result.ops_s for result in rounds] for op, rounds in results.items()}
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


def engines(options: Options) -> Figures:
    with _filled_cluster() as memory, _filled_cluster(memory=False) as rocksdb:
        return _compare({"memory": memory, "RocksDB": rocksdb}, IN_FLIGHT, options)


def workloads(options: Options) -> Figures:
    figures: Figures = {}
    with _filled_cluster(memory=False) as load:
        for name in track(list(YCSB), "workloads"):
            load.set_mix(YCSB[name])
            rounds = [measure_without_errors(load, "mix", 64, options.seconds) for _ in range(options.rounds)]
            for row, attribute in {"operations/s": "ops_s", "p50 ms": "p50_ms", "p99 ms": "p99_ms"}.items():
                figures.setdefault(row, {})[name] = [getattr(result, attribute) for result in rounds]
    return figures


def sizes(options: Options) -> Figures:
    figures: Figures = {}
    for size, keys in KEYS_BY_VALUE_BYTES.items():
        with _filled_cluster(keys=keys, value_bytes=size) as load:
            measurements = {op: partial(measure_without_errors, load, op, 16, options.seconds) for op in OPERATIONS}
            for row, rounds in alternate(options.rounds, measurements).items():
                figures.setdefault(row, {})[f"{size:,}"] = [result.ops_s * size / 1e6 for result in rounds]
    return figures


def _compare(loads: dict[str, Ycsb], levels: Sequence[int], options: Options) -> Figures:
    """Measure the clusters alternately and return each round's rate by operation, cluster and concurrency."""
    measurements = {
        (f"{op}, {name}", level): partial(measure_without_errors, loads[name], op, level, options.seconds)
        for op, level, name in product(OPERATIONS, levels, loads)
    }
    figures: Figures = {}
    for (row, level), rounds in alternate(options.rounds, measurements).items():
        figures.setdefault(row, {})[str(level)] = [result.ops_s for result in rounds]
    return figures


@contextmanager
def _filled_cluster(memory: bool = True, keys: int = KEYS, value_bytes: int = 100) -> Iterator[Ycsb]:
    with running_cluster("report", nodes=3, memory=memory) as cluster:
        load = Ycsb(cluster.topology(), keys=keys, value_bytes=value_bytes)
        with load:
            load.fill()
            yield load
