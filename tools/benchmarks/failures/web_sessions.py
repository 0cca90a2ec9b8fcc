"""Compare the pages of Django on zdynamo and on Redis with Sentinel while a server fails. Requires root.

The users and checks are those of `tools/chaos.py web`. Each fault occurs once in a run, and always hits Redis's
primary. A round has one run of each setup, and takes over three minutes. One more run repeats the kill with Sentinel's
default timeout. Exits with 1 if a run is incomplete, or if zdynamo fails a check.

    tools/bench.py web-sessions --rounds 1 --faults isolate
    tools/bench.py report --only web                     write the results to the benchmarks page
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from importlib.metadata import version
from itertools import cycle
from typing import Annotated

from fault_tests import web
from fault_tests.browsing.recipes import read_recipe
from fault_tests.browsing.stores import NAMES, Fault, running_nodes
from fault_tests.browsing.verdict import Verdict
from harness.cluster import run_folder
from harness.hosts import Hosts, why_unavailable
from harness.measurement import Rounds, alternate
from harness.output import format_figure, show_rows
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import astuple, replace

from benchmarks.redis_gateway.sentinels import DEFAULT_DOWN_AFTER_MS, SENTINEL_PORT, running_sentinels
from benchmarks.redis_gateway.servers import RedisServer, find_program
from benchmarks.systems.system import SystemFailed, version_of
from zdynamo.console import WrongUsage, note
from zdynamo.devtools.local_cluster import ClusterFailed

OURS = "zdynamo"
RETRYING = "Redis, retries, 1 s"
WAITING = "Redis, `WAIT`, 1 s"
SHORT_TIMEOUT = "Redis, `WAIT`, 200 ms"
DEFAULT_TIMEOUT = "Redis, `WAIT`, 30 s"
DEFAULT_TIMEOUT_RATE = 10  # At the full rate, the backlog of pages would prolong the run.
GAP_SECONDS = 6.0  # A run has this much time for each recovery, so that all setups serve equally many pages.
REDIS_SETTINGS = """from benchmarks.web.redis_clients import configure_caches

CACHES = configure_caches({sentinels}, waits={waits})
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
"""
DEFAULTS = web.Options()


class Options(Struct):
    faults: Annotated[Sequence[Fault], "faults to inject"] = DEFAULTS.faults
    seconds: Annotated[float, "duration of each fault"] = DEFAULTS.seconds
    rate: Annotated[int, "pages per second"] = DEFAULTS.rate
    rounds: Rounds = 3
    redis: RedisServer = "redis-server"


class Comparison(CheckedResult, kw_only=True):
    runs: dict[str, list[Verdict]]  # The completed runs, by setup.
    default_timeout: Verdict | None
    versions: dict[str, str]
    faults: list[Fault]
    rate: int
    seconds: float
    rounds: int

    def tabulate_counts(self) -> Iterator[list[str]]:
        """Yield a header, and the sums of each setup that completed a run."""
        yield ["Sessions on", *web.COUNTS]
        for setup, runs in self.runs.items():
            if columns := list(zip(*(astuple(run.total)[: len(web.COUNTS)] for run in runs), strict=True)):
                yield [setup, *(f"{sum(column):,}" for column in columns)]

    def tabulate_latencies(self) -> Iterator[list[str]]:
        """Yield a header, and each setup's median page and its slowest page during each fault."""
        yield ["Latency, ms", "Median", *(f"Slowest: {fault}" for fault in self.faults)]
        for setup, runs in self.runs.items():
            medians = [run.total.p50_ms for run in runs]
            slowest = ([run.by_fault[fault].max_ms for run in runs if fault in run.by_fault] for fault in self.faults)
            yield [setup, *map(format_figure, [medians, *slowest])]


def run(options: Options) -> Comparison:
    program = find_program(options.redis)
    if reason := why_unavailable():
        raise WrongUsage(reason)
    # A sentinel that was frozen starts no failover for 30 s (TILT mode), so no fault may follow the freeze.
    faults = sorted(dict.fromkeys(options.faults), key=lambda fault: fault == "freeze")
    min_seconds = len(faults) * (options.seconds + GAP_SECONDS)
    common = web.Options(faults=faults, seconds=options.seconds, rate=options.rate, min_seconds=min_seconds)
    setups = {
        OURS: partial(_run_on_zdynamo, common),
        RETRYING: partial(run_on_redis, common, program, waits=False),
        WAITING: partial(run_on_redis, common, program),
        SHORT_TIMEOUT: partial(run_on_redis, common, program, down_after_ms=200),
    }
    problems: list[str] = []
    attempts = alternate(options.rounds, {name: partial(_measure, name, setups[name], problems) for name in setups})
    runs = {name: list(filter(None, verdicts)) for name, verdicts in attempts.items()}
    problems += [f"{OURS}: {problem}" for verdict in runs[OURS] for problem in verdict.problems]
    default_timeout = None
    if "kill" in faults:
        default_timeout = _measure(DEFAULT_TIMEOUT, partial(_run_with_default_timeout, program), problems)
    return Comparison(
        runs=runs,
        default_timeout=default_timeout,
        versions={"Redis": version_of(program), "Django": version("django"), "redis-py": version("redis")},
        faults=faults,
        rate=options.rate,
        seconds=options.seconds,
        rounds=options.rounds,
        problems=problems,
    )


def _measure(name: str, run_setup: Callable[[], web.Result], problems: list[str]) -> Verdict | None:
    """Return the verdict of one run. If a server fails to start or recover, add a problem and return None."""
    note(f"measuring {name}")
    try:
        [verdict] = run_setup().recipes.values()
    except (ClusterFailed, SystemFailed) as error:
        problems.append(f"{name}: {error}")
        return None
    return verdict


def _run_on_zdynamo(options: web.Options) -> web.Result:
    recipes = [read_recipe("django")]
    with (
        Hosts(NAMES) as hosts,
        run_folder("web") as folder,
        running_nodes(hosts, folder, recipes, has_key=False) as nodes,
    ):
        return web.Experiment(options, recipes, nodes, hosts, folder).run(zip(options.faults, cycle(NAMES)))


def run_on_redis(options: web.Options, program: str, *, waits: bool = True, down_after_ms: int = 1_000) -> web.Result:
    """Inject each fault into the current primary. Raises: ClusterFailed, SystemFailed."""
    with (
        Hosts(NAMES) as hosts,
        run_folder("web", options.keep) as folder,
        running_sentinels(hosts, program, down_after_ms) as redis,
    ):
        code = REDIS_SETTINGS.format(sentinels=[(hosts.ip(name), SENTINEL_PORT) for name in NAMES], waits=waits)
        recipe = replace(read_recipe("django-redis"), code=code, has_races=True)
        experiment = web.Experiment(options, [recipe], redis, hosts, folder)
        return experiment.run((fault, redis.find_primary()) for fault in options.faults)


def _run_with_default_timeout(program: str) -> web.Result:
    seconds = DEFAULT_DOWN_AFTER_MS / 1000 + DEFAULTS.seconds
    options = web.Options(faults=["kill"], seconds=seconds, rate=DEFAULT_TIMEOUT_RATE)
    return run_on_redis(options, program, down_after_ms=DEFAULT_DOWN_AFTER_MS)


def show(comparison: Comparison) -> None:
    for header, *rows in (comparison.tabulate_counts(), comparison.tabulate_latencies()):
        show_rows([cell.upper() for cell in header], rows)
    if comparison.default_timeout:
        print(f"{DEFAULT_TIMEOUT}: the slowest page took {format_figure(comparison.default_timeout.total.max_ms)} ms.")
