"""Benchmark this machine and generate docs/reference/benchmarks.md (`make bench`). Use an otherwise idle machine.

Each section is saved in generated/benchmarks.json as soon as it is measured, and the page is rendered from that file.
Sections that are not measured keep their saved figures. The sections availability, service-level and overload also keep
their earlier runs on the same machine, good or bad, and the page reports all of them. A run replaces them if zdynamo/
has changed.

    tools/bench.py report                                 all sections, which takes over an hour
    tools/bench.py report --only peers --rounds 7
    tools/bench.py report --only gets --baseline 0.6      the page omits the figures of a baseline
    tools/bench.py report --only sentinel redis --seconds 2
    tools/bench.py report --only availability --rounds 1  as root; a round takes about four minutes
    tools/bench.py report --only service-level overload
    tools/bench.py report --only web                      as root; takes about 20 minutes
    tools/bench.py report --only web-outages --rounds 1   as root, with django-redis; about five minutes
    tools/bench.py report --render                        measure nothing
    tools/bench.py report --render --peers-json FILE      use the saved output of tools/peers.py --json
"""

import hashlib
import os
import platform
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from shutil import which
from typing import Annotated, TypeVar

import msgspec
import peers
from harness.hosts import why_unavailable
from msgspec import Struct
from msgspec.structs import replace

import zdynamo
from benchmarks.consensus import linearizable
from benchmarks.failures import availability, web_outages, web_sessions
from benchmarks.open_loop import overload, service_level
from benchmarks.page import GENERATED, SECTIONS, Section, write_page
from benchmarks.redis_gateway import (
    idle_connections,
    redis_benchmark,
    redis_import,
    sentinel_clients,
    writers,
)
from benchmarks.systems import fsync_delay
from benchmarks.tables import TABLES, everyday, gets, pages, throughput
from benchmarks.tables.table import Measure
from benchmarks.volume import volume
from benchmarks.watches import watch
from benchmarks.wide_area import sites
from zdynamo.console import WrongUsage, note

T = TypeVar("T")

PRODUCT = Path(zdynamo.__file__).parent
ROUNDS = 3
# Names that earlier releases accepted.
RENAMED = {"failover": "sentinel", "routing": "batching", "compaction": "service-level", "throttle": "service-level"}
CUMULATIVE = ("availability", "service-level", "overload")  # The sections that keep their earlier runs.
REQUIRED_PROGRAMS = [  # The section, the option that specifies the executable, and its default.
    ("availability", "etcd", "etcd"),
    ("service-level", "etcd", "etcd"),
    ("overload", "etcd", "etcd"),
    ("sites", "etcd", "etcd"),
    ("linearizable", "etcd", "etcd"),
    ("everyday", "etcd", "etcd"),
    ("gets", "etcd", "etcd"),
    ("ranges", "etcd", "etcd"),
    ("watch", "etcd", "etcd"),
    ("volume", "etcd", "etcd"),
    ("sentinel", "redis", "redis-server"),
    ("web", "redis", "redis-server"),
    ("web-outages", "redis", "redis-server"),
    ("page-cost", "redis", "redis-server"),
    ("redis", "redis", "redis-server"),
    ("import", "redis", "redis-server"),
]
REQUIREMENTS = [  # The section, and a function that returns the reason why it cannot be measured.
    ("availability", why_unavailable),
    ("linearizable-faults", why_unavailable),
    ("large-values", why_unavailable),
    ("everyday", fsync_delay.why_unavailable),
    ("sites", why_unavailable),
    ("sentinel", why_unavailable),
    ("sentinel", writers.why_missing),
    ("web", why_unavailable),
    ("web", writers.why_missing),
    ("web-outages", why_unavailable),
    ("web-outages", web_outages.why_missing),
]


class Options(Struct):
    only: Annotated[Sequence[str], "sections to measure", {"choices": [*SECTIONS, *RENAMED]}] = SECTIONS
    render: Annotated[bool, "render the saved figures without measuring"] = False
    peers_json: Annotated[Path | None, "take the peers section from this output of tools/peers.py --json"] = None
    seconds: Annotated[float, "duration of each round (default: depends on the section)"] = 0.0
    rounds: Annotated[int, "number of rounds (default: depends on the section)"] = 0
    baseline: peers.Baseline = ""
    redis: peers.Executables = ()
    etcd: peers.Executables = ()
    data: Annotated[Path | None, "directory that keeps the initial data of service-level for later runs"] = None
    folder: Annotated[Path, "output directory"] = Path(__file__).parents[2] / "docs" / "reference"


class Report(Struct, omit_defaults=True):
    sections: dict[str, Section] = {}
    measured: Sequence[str] = ()  # If set, only these sections decide the exit status. It is not saved.

    def add(self, name: str, section: Section) -> None:
        """Save a run. In a cumulative section, keep all earlier runs of the same source and machine."""
        saved = self.sections.get(name)
        if name in CUMULATIVE and saved and section.can_pool_with(saved):
            section.earlier = [*saved.earlier, replace(saved, earlier=[])]
        self.sections[name] = section

    @property
    def problems(self) -> list[str]:
        invalid = [name for name in self.measured or self.sections if not self.sections[name].is_valid]
        return [f"section {name} has errors or zero figures: find their cause before you repeat it" for name in invalid]

    @property
    def holds(self) -> bool:
        return not self.problems


def run(options: Options) -> Report:
    path = options.folder / GENERATED / "benchmarks.json"
    chosen = [] if options.render else [RENAMED.get(name, name) for name in options.only]
    names = [name for name in SECTIONS if name in chosen or (name == "peers" and options.peers_json)]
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
        for _ in range((options.rounds or ROUNDS) if name == "availability" else 1):
            source = hash_source(PRODUCT)
            report.add(name, replace(measure_section(name, options), source=source))
            path.write_bytes(msgspec.json.format(msgspec.json.encode(report)) + b"\n")
            write_page(report.sections, options.folder)
    note(f"wrote {write_page(report.sections, options.folder)}")
    return replace(report, measured=names)


def show(report: Report) -> None:
    if missing := [name for name in SECTIONS if name not in report.sections]:
        print("not measured yet:", *missing)


def hash_source(package: Path) -> str:
    """Hash the names and contents of a package's files, except for bytecode and hidden files."""
    digest = hashlib.sha256()
    for path in sorted(package.rglob("*")):
        name = path.relative_to(package)
        if path.is_file() and not any(part.startswith((".", "__pycache__")) for part in name.parts):
            digest.update(name.as_posix().encode() + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def _read_json(path: Path, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except (OSError, msgspec.DecodeError) as error:
        raise WrongUsage(f"cannot read saved results from {path}: {error}") from None


def measure_section(name: str, options: Options) -> Section:
    cores = len(os.sched_getaffinity(0))
    machine = f"{cores} {'core' if cores == 1 else 'cores'} ({platform.machine()}), Python {platform.python_version()}"
    environment = f"zdynamo {zdynamo.__version__}, {machine}, {datetime.now(UTC):%B %Y}"
    if table := TABLES.get(name):
        rounds = (options.rounds or table.rounds) if table.rounds else 1
        seconds = (options.seconds or table.seconds) if table.seconds else 0.0
        with_options: dict[str, Measure] = {
            "ranges": partial(throughput.range_reads, etcd=_etcd(options)),
            "everyday": partial(everyday.beside_etcd, etcd=_etcd(options)),
            "gets": partial(gets.compare, etcd=_etcd(options), baseline=options.baseline),
            "page-cost": partial(pages.compare, redis=_redis(options), baseline=options.baseline),
        }
        measure = with_options.get(name, table.measure)
        return Section(environment, rounds, seconds, measure(rounds, seconds))
    if name in ("service-level", "overload"):
        return _measure_open_loop(name, options, environment)
    options = replace(options, rounds=options.rounds or ROUNDS, seconds=options.seconds or peers.SECONDS)
    return _measure_comparison(name, options, environment)


def _etcd(options: Options) -> str:
    return [*options.etcd, "etcd"][0]


def _redis(options: Options) -> str:
    return [*options.redis, "redis-server"][0]


def _measure_open_loop(name: str, options: Options, environment: str) -> Section:
    baseline = [options.baseline] if options.baseline else []
    rounds = options.rounds or 1
    if name == "overload":
        loads = overload.Options(rounds=rounds, baseline=baseline, etcd=_etcd(options))
        loads.seconds = options.seconds or loads.seconds
        return Section(environment, rounds, loads.seconds, overload=overload.run(loads))
    situations = service_level.Options(rounds=rounds, baseline=baseline, etcd=_etcd(options), data=options.data)
    situations.seconds = options.seconds or situations.seconds
    return Section(environment, rounds, seconds=0.0, service_level=service_level.run(situations))


def _measure_comparison(name: str, options: Options, environment: str) -> Section:
    """Measure a section that saves the whole result of its tool."""
    etcd = _etcd(options)
    redis = _redis(options)
    if name == "availability":
        faults = availability.Options(systems=["ordinary", "etcd-leader", "etcd-follower"], rounds=1, etcd=etcd)
        return Section(environment, faults.rounds, faults.seconds, availability=availability.run(faults))
    if name == "sites":
        return Section(environment, 1, options.seconds, sites=sites.run(sites.Options(etcd=etcd)))
    if name == "linearizable":
        chosen = linearizable.Options(seconds=options.seconds, rounds=options.rounds, etcd=etcd)
        return Section(environment, options.rounds, options.seconds, linearizable=linearizable.run(chosen))
    if name == "watch":
        watched = watch.run(watch.Options(etcd=etcd))
        return Section(environment, options.rounds, options.seconds, watch=watched)
    if name == "volume":
        large = volume.run(volume.Options(etcd=etcd, seconds=options.seconds, rounds=options.rounds))
        return Section(environment, options.rounds, options.seconds, volume=large)
    if name == "sentinel":
        clients = sentinel_clients.Options(rounds=options.rounds, redis=redis)
        return Section(environment, clients.rounds, clients.seconds, sentinel=sentinel_clients.run(clients))
    if name == "web":
        web = web_sessions.run(web_sessions.Options(rounds=options.rounds, redis=redis))
        return Section(environment, options.rounds, seconds=0.0, web=web)
    if name == "web-outages":
        outages = web_outages.run(web_outages.Options(rounds=options.rounds, redis=redis))
        return Section(environment, options.rounds, seconds=0.0, outages=outages)
    if name == "redis":
        rates = redis_benchmark.run(
            redis_benchmark.Options(seconds=options.seconds, rounds=options.rounds, redis=redis)
        )
        memory = idle_connections.run(idle_connections.Options(redis=redis))
        return Section(environment, options.rounds, options.seconds, redis=rates, idle_connections=memory)
    if name == "import":
        imported = redis_import.run(redis_import.Options(redis=redis))
        return Section(environment, 1, options.seconds, redis_import=imported)
    # Only an earlier release has the features, and linearizable buckets have their own section.
    rows = list(map(peers.parse_row, peers.ROWS))
    rows = [row for row in rows if options.baseline or not (row.feature or row.driver == "linearizable")]
    settings = peers.Options(
        rows=rows, baseline=options.baseline, seconds=max(options.seconds, peers.SECONDS), rounds=options.rounds,
        redis=options.redis, etcd=options.etcd,
    )  # fmt: skip
    comparison = _read_json(options.peers_json, peers.Comparison) if options.peers_json else peers.run(settings)
    return Section(environment, comparison.rounds, comparison.seconds, comparison=comparison)
