"""Compare web applications on zdynamo and on Redis while their store is unavailable. Requires root and django-redis.

A round runs the four outages of `tools/chaos.py web --outages`, and then stops and freezes one Redis server. It takes
about five minutes. Exits with 1 if a site on zdynamo fails its checks.

    tools/bench.py web-outages
    tools/bench.py report --only web-outages --rounds 1  write the results to the benchmarks page
"""

from collections.abc import Iterator
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from typing import Annotated

import psutil
from fault_tests import web
from fault_tests.browsing.outage_load import PAGES_PER_S, USERS
from fault_tests.browsing.outage_verdict import SETTLING_SECONDS, SLOW_SECONDS
from fault_tests.browsing.outages import COLUMNS, OUTAGES, Failure, OutageExperiment, Verdicts, tabulate
from fault_tests.browsing.recipes import read_recipe
from fault_tests.browsing.web_servers import SYNC_TIMEOUT_SECONDS
from harness.cluster import run_folder
from harness.hosts import Hosts
from harness.output import format_table, show_rows
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import replace

from benchmarks.redis_gateway.sentinels import REDIS_PORT
from benchmarks.redis_gateway.servers import FSYNC, RedisServer, find_program, query
from benchmarks.systems.system import Server, running, version_of
from zdynamo.console import WrongUsage

REDIS_HOST = "a"
REDIS_OUTAGES: dict[str, Failure] = {"stopped": ("restart", [REDIS_HOST]), "frozen": ("freeze", [REDIS_HOST])}
REDIS_TIMEOUT_SECONDS = 0.1
REDIS_SETTINGS = """
import os
from redis.backoff import NoBackoff
from redis.retry import Retry

timeout = float(os.environ["REDIS_TIMEOUT"])
pool = {"retry": Retry(NoBackoff(), retries=0)}
options = {"SOCKET_CONNECT_TIMEOUT": timeout, "SOCKET_TIMEOUT": timeout, "CONNECTION_POOL_KWARGS": pool}
backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": os.environ["REDIS_URL"], "OPTIONS": options}
CACHES = {"sessions": backend, "default": backend | {"OPTIONS": options | {"IGNORE_EXCEPTIONS": True}}}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
SESSION_CACHE_ALIAS = "sessions"
"""
TITLES = {
    "django": "Django",
    "django-default-deadline": "Django, 5 s",
    "flask": "Flask",
    "fastapi": "FastAPI",
    "redis": "Django on Redis",
}
LABELS = COLUMNS.index("Plain")  # The number of columns that name a row.
SECOND_TABLE = COLUMNS.index("Recovery")  # One table with all columns would be wider than the page.
DESCRIPTION = """In `tools/bench.py web-outages`, two or all of three nodes fail for {seconds:g} s. A *plain* page needs
no store, a *cache* page makes ten cache calls under `IGNORE_EXCEPTIONS`, and a *session* page needs the session, which
is unavailable. On zdynamo, session pages therefore fail throughout the outage. The columns of these pages show the
median from {settling:g} s into the outage. The slowest plain page also covers its beginning. Times are in
milliseconds."""
RECOVERY = """Recovery lasts from the first successful write of a new client until the end of the last page that fails,
misses the cache or takes {slow:g} s. It is zero if that page ends earlier."""
METHOD = """The sites on zdynamo share one cluster in an [outage test](../design/verification.md#lasting-outages). Each
starts an outage with two new workers and {users} users, and
receives {plain} plain and {session} session pages per second. Django also
receives {cache} cache page per second. These rates limit the precision of the recovery time. gunicorn's workers are
synchronous, and are killed after {timeout} s on one page. Django's cache has the
[guide's options](../guide/applications.md#the-cache), or in the rows "5 s" the default deadline. With several rounds,
times are those of the slowest round, and counts are sums."""
REDIS_METHOD = """Redis {Redis} is one server with `appendfsync always`. Django {Django} uses django-redis
{django-redis} and redis-py {redis-py}, without retries. Its timeouts are {timeout:g} s, as in redis-py's example for
Sentinel; django-redis's example has 5 s. A frozen server costs one timeout per call. Django's `cache` session engine
treats a failed read as a missing session, which logs the user out.
That user's later session pages therefore need no store."""


class Options(Struct):
    seconds: Annotated[float, "duration of each outage"] = web.Options().outage_seconds
    rounds: Annotated[int, "number of rounds; the slowest is reported"] = 1
    redis: RedisServer = "redis-server"


class Comparison(CheckedResult):
    runs: list[Verdicts]
    versions: dict[str, str]
    seconds: float

    def tabulate(self) -> list[list[str]]:
        return [[TITLES[site], *cells] for site, *cells in tabulate(self.runs)]


class SingleRedis:
    """Implements `ProbedStore` for one server."""

    def __init__(self, server: Server, ip: str) -> None:
        self._server = server
        self._ip = ip
        self.environment = {"REDIS_URL": f"redis://{ip}:{REDIS_PORT}", "REDIS_TIMEOUT": str(REDIS_TIMEOUT_SECONDS)}

    def processes(self, name: str) -> list[psutil.Process]:
        return [psutil.Process(self._server.process.pid)]

    def stop(self, name: str) -> None:
        self._server.process.terminate()
        self._server.process.wait()

    def start(self, name: str) -> None:
        self._server.restart()

    def is_healthy(self) -> bool:
        return self.is_writable()

    def is_writable(self) -> bool:
        return _is_writable(self._ip)


def _is_writable(ip: str) -> bool:
    return bool(query((ip, REDIS_PORT), "SET probe 1") == "OK")


def why_missing() -> str:
    """Return the reason why Django cannot run on Redis, or an empty string if it can."""
    return "" if find_spec("django_redis") else "django-redis was not found (run `.venv/bin/pip install django-redis`)"


def run(options: Options) -> Comparison:
    program = find_program(options.redis)
    if reason := why_missing():
        raise WrongUsage(reason)
    versions = {name: version(name) for name in ("Django", "django-redis")}
    versions |= {"Redis": version_of(program), "redis-py": version("redis")}
    common = web.Options(recipes=["django", "flask", "fastapi"], outages=list(OUTAGES), outage_seconds=options.seconds)
    comparison = Comparison([], versions, options.seconds)
    for _ in range(options.rounds):
        ours = web.run(common)
        comparison.runs.append(ours.outages | run_on_redis(common, program))
        comparison.problems += ours.problems
    return comparison


def run_on_redis(options: web.Options, program: str) -> Verdicts:
    sites = {"redis": replace(read_recipe("django-redis"), code=REDIS_SETTINGS)}
    with Hosts([REDIS_HOST]) as hosts, run_folder("web", options.keep) as folder:
        ip = hosts.ip(REDIS_HOST)
        command = [*hosts.command(REDIS_HOST), program, *FSYNC, "--protected-mode", "no"]
        with running([command], partial(_is_writable, ip)) as (server,):
            experiment = OutageExperiment(
                sites=sites,
                store=SingleRedis(server, ip),
                hosts=hosts,
                folder=folder,
                seconds=options.outage_seconds,
                workers=options.workers,
            )
            return experiment.run(REDIS_OUTAGES)


def show(comparison: Comparison) -> None:
    show_rows([column.upper() for column in COLUMNS], comparison.tabulate())


def render(comparison: Comparison) -> Iterator[str]:
    """Yield the Markdown blocks of the section on the benchmarks page."""
    yield "### Outages of web applications"
    yield DESCRIPTION.format(seconds=comparison.seconds, settling=SETTLING_SECONDS)
    table = [list(COLUMNS), *comparison.tabulate()]
    header, *rows = (row[:SECOND_TABLE] for row in table)
    yield format_table(header, rows, labels=LABELS)
    yield RECOVERY.format(slow=SLOW_SECONDS)
    header, *rows = (row[:LABELS] + row[SECOND_TABLE:] for row in table)
    yield format_table(header, rows, labels=LABELS)
    rates = {str(kind): rate for kind, rate in PAGES_PER_S.items()}
    yield METHOD.format(users=USERS, timeout=SYNC_TIMEOUT_SECONDS, **rates)
    yield REDIS_METHOD.format(timeout=REDIS_TIMEOUT_SECONDS, **comparison.versions)
    yield from (f"Error in {problem}." for problem in comparison.problems)
