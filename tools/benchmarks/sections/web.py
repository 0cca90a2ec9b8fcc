"""The section about Django's pages while a server fails."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.failures.web_sessions import DEFAULT_TIMEOUT_RATE, DEFAULTS, OURS, Comparison
from benchmarks.redis_gateway.sentinels import FAILOVER_TIMEOUT_MS

WORKLOAD = """In `tools/bench.py web-sessions`, [users](../design/verification.md#web-applications) of Django {Django}
log in, fill a cart and log out, at {rate} pages per second. Each page also uses the cache. Each fault hits one of three
servers for {seconds:g} s: on Redis, always the primary. Counts are sums over {rounds}. Redis's rows name the client and
Sentinel's failure timeout, `down-after-milliseconds`."""
PHASES = """Each store is measured for {result.healthy_seconds:g} s while healthy, and then during the faults and
recoveries. A warm-up of {result.warm_up_seconds:g} s comes first, and adds only to the counts. zdynamo begins to reap
deleted sessions after a minute. All workers start before the load, and no gateway runs. Busy cores include the web
server and the users."""
SLOW_ROUNDS = "In {slow} of {rounds} rounds, zdynamo's p99.9 exceeded the {limit:g} ms that the fault tests allow."
RACES = """Half of the logouts race a save. The table omits the logouts that such a save undoes, because they depend on
Django's session engine and not on the store."""
RACES_COLUMN = "Undone raced logouts"
DEFAULT_TIMEOUT = """With Sentinel's default of 30 s, one longer kill at {rate} pages per second delayed pages by up to
{seconds} s, and {failed} failed. Users give up after 30 s."""
OUR_SETTINGS = "zdynamo has its default timeouts and linearizable buckets, which fsync on two nodes."
REDIS_CLIENTS = """Both Redis clients add custom code to redis-py {redis-py}, time out after 200 ms, and retry errors,
including `NOREPLICAS`. The first waits for no replica, and trusts one sentinel. The second sends `WAIT 1` after each
write, and follows all sentinels. Neither guarantees linearizable reads. Clients still reach an isolated server, which
is Sentinel's worst case."""
REDIS_SETTINGS = """Redis {Redis} has `appendfsync always`, `min-replicas-to-write 1` and `min-replicas-max-lag 1`. Each
server has a sentinel with `failover-timeout {failover_ms}`, and a split vote delays a failover by twice that time. In
Redis's favour, the benchmark demotes a returning primary immediately, and no fault follows the freeze."""
REDIS_RESTART = """Before a restart, it raises Sentinel's timeout, sends `CLIENT PAUSE ALL` to prevent lost writes and
stale reads, and runs `SENTINEL FAILOVER`. Redis's `FAILOVER` command may be faster, so the slowest pages of a restart
are not compared."""


def render(result: Comparison) -> Iterator[str]:
    rounds = "one round" if result.rounds == 1 else f"{result.rounds} rounds"
    yield "### Web applications"
    yield WORKLOAD.format(rate=result.rate, seconds=result.seconds, rounds=rounds, **result.versions)
    yield _format_counts(result)
    yield RACES
    yield PHASES.format(result=result)
    header, *rows = result.tabulate_phases()
    yield format_table(header, rows)
    header, *rows = result.tabulate_slowest()
    yield format_table(header, rows)
    if result.default_timeout:
        total = result.default_timeout.total
        seconds = format_figure(total.max_ms / 1000)
        yield DEFAULT_TIMEOUT.format(rate=DEFAULT_TIMEOUT_RATE, seconds=seconds, failed=total.failed_pages)
    else:
        yield "Sentinel's default of 30 s was not measured."
    yield from _describe_shortfalls(result)
    yield OUR_SETTINGS
    yield REDIS_CLIENTS.format_map(result.versions)
    yield REDIS_SETTINGS.format(failover_ms=FAILOVER_TIMEOUT_MS, **result.versions)
    yield REDIS_RESTART


def _format_counts(result: Comparison) -> str:
    columns = [column for column in zip(*result.tabulate_counts(), strict=True) if column[0] != RACES_COLUMN]
    header, *rows = map(list, zip(*columns, strict=True))
    return format_table(header, rows)


def _describe_shortfalls(result: Comparison) -> Iterator[str]:
    for setup, runs in result.runs.items():
        if missing := result.rounds - len(runs):
            yield f'"{setup}" lacks {missing} of the rounds, because a server failed to start or recover.'
    if slow := sum(run.phases["faults"].p999_ms >= DEFAULTS.p999_ms for run in result.runs[OURS]):
        yield SLOW_ROUNDS.format(slow=slow, rounds=result.rounds, limit=DEFAULTS.p999_ms)
