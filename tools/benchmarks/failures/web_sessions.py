"""Compare the pages of Django on zdynamo and on Redis with Sentinel while servers fail. Requires root.

Each run is that of `tools/chaos.py web`, and takes two to three minutes. The two systems alternate. Flask, FastAPI
and Express then run once each on zdynamo. Exits with 1 if a run on zdynamo fails its checks.

    tools/bench.py web-sessions --rounds 1 --faults kill
    tools/bench.py report --only web                     write the results to the benchmarks page
"""

import signal
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from importlib.metadata import version
from itertools import product
from typing import Annotated

import psutil
from fault_tests import web
from fault_tests.browsing.recipes import read_recipe
from fault_tests.browsing.stores import DOCUMENTED_PORTS, NAMES, Fault
from fault_tests.browsing.verdict import Figures, Verdict
from harness.cluster import run_folder
from harness.hosts import Hosts
from harness.measurement import Rounds, alternate
from harness.output import format_figure, show_rows
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import astuple, replace

from benchmarks.redis_gateway.sentinels import SENTINEL_PORT, has_discovered_all, is_replicating, running_sentinels
from benchmarks.redis_gateway.servers import RedisServer, find_program, signal_all
from benchmarks.redis_gateway.writers import why_missing
from benchmarks.systems.system import Server, version_of
from zdynamo.console import WrongUsage, note

OURS = "Django on zdynamo"
THEIRS = "Django on Redis"
DOWN_AFTER_MS = 1_000
LIMIT_LOSSES = ("--min-replicas-to-write", "1", "--min-replicas-max-lag", "1")
GATEWAY_TIMEOUT = '"socket_timeout": 4'
REDIS_TIMEOUT = '"socket_timeout": 1'  # Redis has no request deadline that the client should wait for.
COUNTS = web.COLUMNS.index("p50")  # The columns before the latencies.
DEFAULTS = web.Options()


class Options(Struct):
    faults: Annotated[Sequence[Fault], "faults to inject"] = DEFAULTS.faults
    seconds: Annotated[float, "duration of each fault"] = DEFAULTS.seconds
    rate: Annotated[int, "pages per second"] = DEFAULTS.rate
    rounds: Rounds = 3
    redis: RedisServer = "redis-server"


class Comparison(CheckedResult):
    runs: dict[str, list[Verdict]]  # By site.
    versions: dict[str, str]
    rate: int
    seconds: float

    def tabulate(self) -> list[list[list[str]]]:
        """Return the tables of counts, latencies and faults. Each has a header and one row per site."""
        counts = [["Site", "Runs", *web.COLUMNS[:COUNTS]]]
        latencies = [["Latency", *web.COLUMNS[COUNTS:]]]
        for site, runs in self.runs.items():
            cells = _format_runs([run.total for run in runs])
            counts.append([site, str(len(runs)), *cells[:COUNTS]])
            latencies.append([site, *cells[COUNTS:]])
        return [counts, latencies, list(self._tabulate_faults())]

    def _tabulate_faults(self) -> Iterator[list[str]]:
        """Yield a header and one row per site, with the slowest page and any failed pages of each fault."""
        faults = list(self.runs[OURS][0].by_fault)
        yield ["Slowest page, by fault", *faults]
        for site, runs in self.runs.items():
            cells = ([run.by_fault[fault] for run in runs if fault in run.by_fault] for fault in faults)
            yield [site, *map(_format_slowest, cells)]


def _format_runs(runs: list[Figures]) -> list[str]:
    """Format the sum of each count, and the median and range of each latency."""
    columns = [list(column) for column in zip(*map(astuple, runs), strict=True)]
    return [*(f"{sum(column):,}" for column in columns[:COUNTS]), *map(format_figure, columns[COUNTS:])]


def _format_slowest(runs: list[Figures]) -> str:
    failed = sum(run.failed_pages for run in runs)
    return format_figure([run.max_ms for run in runs]) + (f", {failed:,} failed" if failed else "")


class RedisServers:
    """Implements `Store`. Each server is Redis with a sentinel."""

    def __init__(self, hosts: Hosts, servers: dict[str, tuple[Server, Server]]) -> None:
        self._hosts = hosts
        self._servers = servers
        self.environment = {"REDIS_PASSWORD": ""}

    def processes(self, name: str) -> list[psutil.Process]:
        return [psutil.Process(server.process.pid) for server in self._servers[name]]

    def stop(self, name: str) -> None:
        signal_all(self.processes(name), signal.SIGTERM)

    def start(self, name: str) -> None:
        for server in self._servers[name]:
            server.process.wait()
            server.restart()

    def is_healthy(self) -> bool:
        return is_replicating(self._hosts) and has_discovered_all(self._hosts)


def run(options: Options) -> Comparison:
    program = find_program(options.redis)
    if reason := why_missing():
        raise WrongUsage(reason)
    common = web.Options(faults=options.faults, seconds=options.seconds, rate=options.rate)
    compared = {
        OURS: partial(web.run, replace(common, recipes=["django"])),
        THEIRS: partial(run_on_redis, common, program),
    }
    others = {
        "Flask on zdynamo": partial(web.run, replace(common, recipes=["flask"])),
        "FastAPI on zdynamo, with a key": partial(web.run, replace(common, recipes=["fastapi"], key=True)),
        "Express on the Redis gateway": partial(web.run, replace(common, recipes=["express"])),
    }
    runs = alternate(options.rounds, {site: partial(_measure, site, each) for site, each in compared.items()})
    runs |= {site: [_measure(site, each)] for site, each in others.items()}
    problems = [
        f"{site}: {problem}" for site in runs if site != THEIRS for each in runs[site] for problem in each.problems
    ]
    versions = {"Redis": version_of(program), "Django": version("django"), "redis-py": version("redis")}
    return Comparison(runs, versions, options.rate, options.seconds, problems=problems)


def _measure(site: str, run_site: Callable[[], web.Result]) -> Verdict:
    note(f"measuring {site}")
    [verdict] = run_site().recipes.values()
    figures = zip(web.COLUMNS, _format_runs([verdict.total]), strict=True)
    note(f"{site}: {', '.join(f'{name.lower()} {figure}' for name, figure in figures)}")
    return verdict


def run_on_redis(options: web.Options, program: str) -> web.Result:
    """Run the Django settings of the Redis guide on Redis, with a shorter timeout."""
    recipe = read_recipe("django-redis")
    assert GATEWAY_TIMEOUT in recipe.code
    recipe = replace(recipe, code=recipe.code.replace(GATEWAY_TIMEOUT, REDIS_TIMEOUT))
    with (
        Hosts(NAMES) as hosts,
        run_folder("web", options.keep) as folder,
        running_sentinels(hosts, program, DOWN_AFTER_MS, LIMIT_LOSSES) as servers,
    ):
        hosts.forward({port: (hosts.ip(name), SENTINEL_PORT) for name, port in DOCUMENTED_PORTS.items()})
        experiment = web.Experiment(options, [recipe], RedisServers(hosts, servers), hosts, folder)
        return experiment.run(product(options.faults, NAMES))


def show(comparison: Comparison) -> None:
    for header, *rows in comparison.tabulate():
        show_rows([cell.upper() for cell in header], rows)
