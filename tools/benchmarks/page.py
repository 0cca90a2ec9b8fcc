"""Renders saved benchmark results as the benchmarks page and its plots."""

from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from statistics import median
from textwrap import fill

from harness.output import draw_lines, format_figure, format_table
from msgspec import Struct
from msgspec.structs import astuple
from peers import BASELINE, FSYNC, MEMORY, Comparison, Row, parse_row

from benchmarks.consensus import linearizable as consensus
from benchmarks.failures import web_outages, web_sessions
from benchmarks.failures.availability import SETTLING_SECONDS, FailureTable
from benchmarks.failures.clusters import SLOW_MS
from benchmarks.failures.load import DEADLINE_SECONDS
from benchmarks.open_loop.overload import Result as OverloadResult
from benchmarks.open_loop.sections import render_overload, render_service_level
from benchmarks.open_loop.service_level import Result as ServiceLevelResult
from benchmarks.redis_gateway.idle_connections import Result as IdleResult
from benchmarks.redis_gateway.redis_benchmark import Comparison as RateComparison
from benchmarks.redis_gateway.redis_import import Result as ImportResult
from benchmarks.redis_gateway.sentinel_clients import Comparison as SentinelComparison
from benchmarks.redis_gateway.writers import INTERVAL_MS
from benchmarks.tables import TABLES, summary
from benchmarks.tables.failures import FAILED, FAULTS
from benchmarks.tables.notes import NOTES
from benchmarks.tables.table import Cell, Figures
from benchmarks.volume import volume as large
from benchmarks.watches.watch import Result as WatchResult
from benchmarks.wide_area.deployment import ROUND_TRIPS_MS
from benchmarks.wide_area.sites import SiteLatencies

INTRODUCTION = """In each section, one shared machine runs the nodes and their clients.{machine} Machines with the same
description can differ in speed, so compare figures only within a section. Rounds of one workload can differ by a factor
of two, so a small difference between medians shows nothing."""
FIGURES = """Most figures have two significant digits. A figure from several rounds is their median, followed by their
range if they were saved. Failed requests are exact sums over all rounds. Unless stated otherwise, clusters have
three nodes, N=3, R=W=2, and 10,000 keys with 100-byte values, which fit in a node's record cache."""
CLIENTS = """`Client` and `AsyncClient` are the Python clients that applications use. The *load generator* is that of
`zdynamo bench`, which routes requests as they do, but never retries. A *minimal client* is written for a benchmark, and
uses the wire protocol directly. Both need less CPU time than a client library, and therefore reach higher rates."""
COMMANDS = """The line in italics below a measurement gives its version, its rounds, any difference in the machine or
date, and its name for this command:"""
COMMAND = "```sh\nmake bench ARGS='--only NAME'\n```"
COMMAND_EFFECT = """The command measures your checkout on your machine, and rewrites that section. `--rounds` and
`--seconds` change the length of a measurement. `availability`, `service-level` and `overload` keep all runs on one
machine, including bad ones, until the source in `zdynamo/` changes."""
AVAILABILITY = """`tools/bench.py availability` sends {rate:,} requests per second, half gets and half puts, while one
of three nodes has failed. Latencies are in milliseconds and count from the intended send time. The late p99 covers the
requests from {settling:g} s after the fault began. A request fails after an error or {deadline:g} s, and counts as
taking at least that long. The slowest few requests of a run decide its
p99.9."""
AVAILABILITY_METHOD = """Each row uses a new cluster with one network namespace per node, and fsync before every
acknowledgement. A node is killed with SIGKILL and paused with SIGSTOP. A slow node's packets are delayed by {delay:g}
ms in each direction. An isolated node's packets to and from its peers are dropped, but the client still reaches it.
zdynamo uses `AsyncClient` with the default settings. Ordinary buckets are eventually consistent, whereas etcd's reads
are linearizable."""
AVAILABILITY_ETCD = """etcd has its default settings, including an election timeout of 1 s. Its minimal client uses all
endpoints in turn, and avoids one that fails or takes {retry_ms} ms until a background read succeeds. It then repeats
the request on a healthy endpoint, and accepts the first response. This retry timeout is the lower bound of etcd's p99.9
when a follower is paused, slow or isolated."""
WEB = """In `tools/bench.py web-sessions`, users log in, fill a cart and log out, at {rate} pages per second. Each of
three servers in turn is stopped and restarted, killed, isolated from the other servers and frozen, for {seconds:g} s
each. Counts are sums over the runs. Latencies are in milliseconds and count from the scheduled time."""
WEB_METHOD = """Each run is a [web test](../design/verification.md#web-applications) on a new cluster, with two workers
of gunicorn, uvicorn or Node. The runs of Django {Django} alternate, and each of its pages also uses the cache. The next
fault waits until all servers have rejoined, so the runs differ in length. The Python sites on zdynamo use the session
stores of `zdynamo.web`, and there the test also logs out during a save. It omits that race on Redis and on the Redis
gateway, so their undone logouts do not include it."""
WEB_WARNING = """**These latencies need spare CPU time.** The nodes, the web workers and the users share the machine's
cores. If it cannot sustain the rate, pages queue and can take many seconds."""
WEB_REDIS = """Redis {Redis} has a primary and two replicas, each with a sentinel, and `appendfsync always`. It fails
over early (`down-after-milliseconds {down_after_ms}`), and an isolated primary soon refuses writes
(`min-replicas-to-write 1`, `min-replicas-max-lag 1`). Django uses redis-py {redis-py} with the retries of the
[Redis guide](../guide/redis.md#django), and timeouts of 1 s. **Those settings do not retry an isolated primary's
`NOREPLICAS` error,** so pages fail immediately. A client that retries the error waits for the failover instead.
Some faults affect only a replica, and no manual failover precedes a restart. A sentinel that was frozen starts no
failover for 30 s, so the freezes come last, and the second and third may pass without one."""
SYSTEMS = {
    "ordinary": "zdynamo, ordinary bucket",
    "etcd-leader": "etcd {version}, leader fails",
    "etcd-follower": "etcd {version}, follower fails",
}
SITES = """`tools/bench.py sites` delays packets between three sites. Round trips take {ab} ms between A and B, {ac} ms
between A and C, {bc} ms between B and C, and {aa} ms within a site. A is zdynamo's home site, and has
etcd's leader. A client in each site sends one request
at a time. Cells show the median of {samples} requests in milliseconds, with the 90th percentile in parentheses."""
SITES_METHOD = """Each site has one node, or two for N=6, in its own network namespace. All nodes call fsync before they
acknowledge a write. zdynamo uses `Client`, and its deletes have no context. etcd {version} has its default settings,
and is used through the JSON gateway of the site's member. Its get with R=1 is a serializable read, and its locks reuse
one lease. The three clients run concurrently, so with N=6 they also wait for the cores and the disk that all six nodes
share. [Zones and sites](../operations/sites.md) explains the round trips."""
SITES_REFILL = """After the node in C lost its disk, its replacement copied all 256 partitions and could vote again
{seconds:.0f} s after its process started. The cluster had about {keys:,} keys in an ordinary bucket, and as many
in a linearizable one."""
PEERS = """`tools/peers.py` alternates between running clusters. A ratio is the median, over the rounds, of
zdynamo's throughput divided by the other system's: below 1, zdynamo is slower. Each system's operations per second, p99
latency in milliseconds and CPU time per operation in microseconds are medians over all its rounds. A ratio compares
rates of the same round, so it can differ from the quotient of the medians.
CPU time is that of the nodes, plus the gateway if there is one, plus the client."""
PEERS_ROWS = """Requests *in flight* share one pipelining client, whereas each *connection* is an independent client
with one request. `Client` and `AsyncClient` are compared with etcd's Python client aetcd. The Redis gateway and HTTP
rows use minimal clients and one gateway, and are compared with etcd's gRPC and JSON interfaces. zdynamo's other rows
use the load generator. Apart from aetcd, the clients of etcd and Redis are minimal clients."""
LINEARIZABLE = """`tools/bench.py linearizable` keeps {in_flight} requests in flight from one minimal client. Increments
use {in_flight} connections, and a compare-and-swap loop on etcd. The write gap is the longest interval between
acknowledged writes when the key's first owner, or etcd's leader, fails (median of {failures}, default timeouts). For
the gap, zdynamo uses `Client`, and a minimal client writes to a follower of etcd every 10 ms. A ratio is the median of
zdynamo's figure divided by etcd's in the same round. Increments have none, because the methods differ."""
WATCH = """`tools/bench.py watch` times {samples} puts and gets in milliseconds, each after a short pause. The clock
starts before the put is sent, and stops when a watch on another connection delivers the value. zdynamo uses `Client`,
and etcd a minimal client. Only the first row acknowledges puts before fsync."""
WATCH_COSTS = """{watches:,} idle key watches changed a node's CPU use from {without:.1f}% to {watched:.1f}%
of a core. While a Python and an HTTP consumer were stopped for {seconds:g} s and {puts:,} puts, the resident memory
with the memory engine was:"""
VOLUME = """`tools/bench.py volume` stores {keys:,} keys on each node, which fit in zdynamo's cache, and keeps
{in_flight} requests for random keys in flight. zdynamo uses the load generator, and etcd a minimal client. A put
completes after fsync on two nodes, and only etcd's reads are linearizable. Only zdynamo restarts with an empty page
cache. The restarted etcd member is a follower. Rows other than gets and puts are measured once. See
[Sizing](../operations/sizing.md#size-a-node) for larger stores."""
VOLUME_NOTE = """The table omits etcd's gets. They are several times slower here than in the other sections, which may
be an artefact of this benchmark, and would favour zdynamo."""
SENTINEL = """`tools/bench.py sentinel-clients` runs three client libraries at the same time, with the settings of
[Redis failover](../guide/redis-failover.md). Each sets new keys, with {interval_ms} ms between commands, while the
server that it uses fails. Cells show the longest interval between acknowledged writes in seconds. Lost writes are the
acknowledged keys that the surviving servers lack, over all clients and rounds. Failed writes returned an error despite
the retries of the library."""
SENTINEL_METHOD = """Each of three servers has its own network namespace, and runs a node with its gateway, or Redis
{version} with a sentinel (`down-after-milliseconds {down_after_ms}`, `appendfsync always`). `kill` sends SIGKILL to its
processes, and `freeze` SIGSTOP. `isolate` drops its packets to and from the other servers, and `unreachable` also those
of the clients. A fault lasts until every client has written again after the failover. An isolated Redis primary keeps
acknowledging writes, so its gaps are short and its losses grow with the fault. `min-replicas-to-write`, off by default,
would limit them."""
REDIS = """`tools/bench.py redis-benchmark` runs Redis's `redis-benchmark` with {connections} connections to one
gateway, or to Redis. The ratio divides its requests per second by those of `AsyncClient` on the same bucket, and is the
median of the ratios of the rounds. Redis {version} is one server without replicas."""
IDLE_CONNECTIONS = """{connections:,} idle connections add {zdynamo} MiB of resident memory to a gateway, and {redis}
MiB to Redis (`tools/bench.py idle-connections`, one run)."""
IMPORT = """`tools/bench.py redis-import` runs `zdynamo import --follow` on {keys:,} keys of Redis {version}, while a
client replaces, deletes or changes the expiry of {changes} random keys per second. Six keys in ten are strings, and the
others are hashes, lists, sets and sorted sets. Each has about 100 bytes, and half of them expire. The time includes
the start of the command and the changes. The nodes use RocksDB. `Client.put_many` writes new 100-byte strings to
another linearizable bucket of the same cluster. Afterwards, both systems are compared, including deleted keys."""
DURABILITY = {
    FSYNC: "**On disk.** A put completes after fsync on two nodes. etcd's reads are linearizable in every row.",
    MEMORY: "**In memory.** A put completes on two nodes. Redis reads one node, and zdynamo reads two.",
}
CHAPTERS = {  # The sections of each chapter, in the order of the page.
    "Failures": ("availability", "web", "web-outages", "linearizable-faults", "detection"),
    "Throughput": (
        "peers", "gets", "everyday", "linearizable", "batching", "ranges", "watch", "counters", "engines",
        "workloads", "sizes", "capacity-model", "capacity", "page-cost",
    ),
    "Sites": ("sites",),
    "Background work under load": ("service-level", "sessions", "scrub"),
    "Compaction, expiry and overload": ("reclaim", "expiry", "overload"),
    "Data size": ("volume", "ten-million", "large-values", "large-counters"),
    "Redis": ("sentinel", "redis", "import"),
    "Resources": ("idle-memory", "key-memory", "members", "monitoring"),
}  # fmt: skip
SECTIONS = tuple(name for names in CHAPTERS.values() for name in names)
GENERATED = "generated"  # The subdirectory for the saved figures and the plots.


class Section(Struct, omit_defaults=True):
    """The saved results for one section of the benchmarks page, and how they were measured."""

    environment: str  # The version, the machine and the month, separated by commas.
    rounds: int
    seconds: float
    figures: Figures = {}
    comparison: Comparison | None = None
    linearizable: consensus.Comparison | None = None
    watch: WatchResult | None = None
    sentinel: SentinelComparison | None = None
    redis: RateComparison | None = None
    idle_connections: IdleResult | None = None
    availability: FailureTable | None = None
    web: web_sessions.Comparison | None = None
    outages: web_outages.Comparison | None = None
    sites: SiteLatencies | None = None
    service_level: ServiceLevelResult | None = None
    overload: OverloadResult | None = None
    volume: large.Result | None = None
    redis_import: ImportResult | None = None
    earlier: list["Section"] = []  # Earlier runs that are pooled with this one, oldest first.
    source: str = ""  # The hash of the measured zdynamo/. If empty, it was not recorded.
    remark: str = ""  # Added to a saved run to describe its conditions. It is shown for as long as the run is.

    def can_pool_with(self, other: "Section") -> bool:
        """Return True if both runs measured the same known source on the same machine, in any month."""
        is_same_machine = self.environment.split(", ")[:-1] == other.environment.split(", ")[:-1]
        return bool(self.source) and self.source == other.source and is_same_machine

    @property
    def runs(self) -> list["Section"]:
        return [*self.earlier, self]

    @property
    def is_valid(self) -> bool:
        comparison = self.comparison or self.linearizable or self.watch or self.idle_connections
        clients = self.availability or self.sentinel or self.web or self.service_level or self.overload
        result = comparison or clients or self.outages or self.sites or self.volume or self.redis_import
        if result:
            return result.holds
        cells = ((column, cell) for row in self.figures.values() for column, cell in row.items())
        return all(isinstance(cell, str) or _median(cell) or column == FAILED for column, cell in cells)

    @property
    def method(self) -> str:
        duration = f" of {self.seconds:g} s" if self.seconds else ""
        if self.earlier:
            count = sum(run.rounds for run in self.runs)
            runs = f"{count} runs{duration if self.availability or self.overload else ''}"
            return runs if self.source else f"{runs}, possibly of different commits"
        if self.watch or self.sites or self.redis_import:
            return "one run"
        return f"one run{duration}" if self.rounds == 1 else f"{self.rounds} rounds{duration}"


def write_page(sections: dict[str, Section], folder: Path) -> Path:
    """Write benchmarks.md and its plots to `folder`, and return the page's path."""
    conditions = Counter(tuple(section.environment.split(", ")[1:]) for section in sections.values())
    usual = max(conditions, key=conditions.__getitem__, default=())
    introduction = INTRODUCTION.format(machine=f" The usual conditions are {', '.join(usual)}." if usual else "")
    rendered = {name: list(_render(name, sections[name], folder)) for name in SECTIONS if name in sections}
    versions = {name: each.environment.split(", ")[0].removeprefix("zdynamo ") for name, each in sections.items()}
    blocks = ["# Benchmarks"]
    if rows := list(summary.summarize(rendered)):
        blocks += [summary.describe(versions), format_table(summary.HEADER, rows, labels=2)]
    blocks += [introduction, FIGURES, CLIENTS, COMMANDS, COMMAND, COMMAND_EFFECT]
    for chapter, names in CHAPTERS.items():
        measured = {name: sections[name] for name in names if name in sections}
        blocks += [f"## {chapter}"] if measured else []
        for name, section in measured.items():
            blocks += rendered[name]
            blocks += [run.remark for run in section.runs if run.remark]
            blocks.append(_describe_measurement(name, section, usual))
            blocks += NOTES.get(name, ())
    page = folder / "benchmarks.md"
    page.write_text("\n\n".join(map(_wrap, blocks)) + "\n")
    return page


def _describe_measurement(name: str, section: Section, usual: tuple[str, ...]) -> str:
    """State a section's version, method and name, and how its machine and month differ from the usual ones."""
    version, *conditions = dict.fromkeys(part for run in section.runs for part in run.environment.split(", "))
    exceptions = [each for each in conditions if each not in usual]
    if len(section.runs) > 1 and len(conditions) > len(usual):  # The runs span several months.
        exceptions = conditions
    if "Python" in "".join(usual) and "Python" not in section.environment:
        exceptions.append("Python version not recorded")
    return f"*{', '.join([version, *exceptions])}: {section.method}* (`--only {name}`)."


def _wrap(block: str) -> str:
    return block if block.startswith(("|", "```")) else fill(" ".join(block.split()), 120, break_on_hyphens=False)


def _render(name: str, section: Section, folder: Path) -> Iterator[str]:
    if section.availability:
        yield from _availability([run.availability for run in section.runs if run.availability])
    elif section.web:
        yield from _web(section.web)
    elif section.outages:
        yield from web_outages.render(section.outages)
    elif section.sites:
        yield from _sites(section.sites)
    elif section.service_level:
        yield from render_service_level([run.service_level for run in section.runs if run.service_level])
    elif section.overload:
        results = [run.overload for run in section.runs if run.overload]
        yield from render_overload(results, folder, plot=f"{GENERATED}/{name}.svg")
    elif section.comparison:
        yield from _comparison(section.comparison)
    elif section.linearizable:
        yield from _linearizable(section.linearizable)
    elif section.watch:
        yield from _watch(section.watch)
    elif section.volume:
        yield from _volume(section.volume)
    elif section.sentinel:
        yield from _sentinel(section.sentinel)
    elif section.redis and section.idle_connections:
        yield from _redis(section.redis, section.idle_connections)
    elif section.redis_import:
        yield from _import(section.redis_import)
    else:
        yield from _figures(name, section.figures, folder)


def _availability(runs: list[FailureTable]) -> Iterator[str]:
    table = runs[-1]
    results = [row for run in runs for row in run.results]
    yield "### Node failures"
    yield AVAILABILITY.format(rate=table.rate, settling=SETTLING_SECONDS, deadline=DEADLINE_SECONDS)
    titles = {system: title.format(version=table.etcd_version) for system, title in SYSTEMS.items()}
    rows = []
    for system, title in titles.items():
        for row in (row for row in table.results if row.system == system):
            rounds = [each for each in results if (each.system, each.fault) == (system, row.fault)]
            figures = [f"{sum(each.failed for each in rounds):,}"]
            figures += [_format_field(rounds, name) for name in ("p50_ms", "p99_ms", "p999_ms", "late_p99_ms")]
            is_healthy_etcd = system.startswith("etcd") and row.fault == "none"
            rows.append([title.partition(",")[0] if is_healthy_etcd else title, FAULTS[row.fault], *figures])
    yield format_table(["System", "Fault", "Failed", "p50", "p99", "p99.9", "Late p99"], rows, labels=2)
    yield AVAILABILITY_METHOD.format(delay=SLOW_MS / 2)
    yield AVAILABILITY_ETCD.format(retry_ms=table.etcd_retry_ms)
    if slow := [row for row in results if row.slow_puts_percent is not None]:
        share = _format_field(slow, "slow_puts_percent")
        yield f"While it was slow, the zdynamo node coordinated {share} percent of the puts."


def _web(comparison: web_sessions.Comparison) -> Iterator[str]:
    yield from ("### Web applications", WEB.format(rate=comparison.rate, seconds=comparison.seconds))
    yield from (format_table(header, rows) for header, *rows in comparison.tabulate())
    yield WEB_WARNING
    yield WEB_METHOD.format_map(comparison.versions)
    yield WEB_REDIS.format(down_after_ms=web_sessions.DOWN_AFTER_MS, **comparison.versions)
    yield from (f"Error in {problem}." for problem in comparison.problems)


def _format_field(rounds: Iterable[Struct], name: str) -> str:
    """Format the median and range of a field, over the rounds in which it has a value."""
    return format_figure([value for each in rounds if (value := getattr(each, name)) is not None])


def _sites(result: SiteLatencies) -> Iterator[str]:
    header, *rows = result.tabulate()
    yield from ("### Several sites", SITES.format(samples=result.samples, **ROUND_TRIPS_MS), format_table(header, rows))
    yield SITES_METHOD.format(version=result.etcd_version)
    yield SITES_REFILL.format(seconds=result.refill_s, keys=result.keys)
    yield from (f"Error: {problem}." for problem in result.problems)


def _comparison(comparison: Comparison) -> Iterator[str]:
    yield from ("### Comparison with etcd and Redis", PEERS, PEERS_ROWS)
    shown: list[Row] = []
    for name in comparison.compared_systems():
        if name == BASELINE:
            continue
        pairs = comparison.pairs_with(name)
        shown += [row for pair in pairs for row in pair]
        other = f"{name.split()[0].rstrip(',')} {comparison.versions[name]}"
        header = ["Workload", "zdynamo", other, "Ratio", "p99, zdynamo", "p99, other", "CPU, zdynamo", "CPU, other"]
        yield DURABILITY[pairs[0][0].system]
        yield format_table(header, (_pair(own, theirs) for own, theirs in pairs))
    for row in comparison.results:  # A system that failed a whole round has no ratio, and so no row in a table.
        if row.errors and row.system != BASELINE and row not in shown:
            yield f"{parse_row(row.label).title}: {row.errors:,} requests failed ({row.system})."
    if comparison.peer_rounds:
        yield f"etcd, Redis and zdynamo in memory ran in only the first {comparison.peer_rounds} rounds."


def _pair(own: Row, other: Row) -> list[str]:
    ratio = own.round_ratios(other.system) or own.ratios[other.system]
    figures = map(format_figure, (ratio, own.p99_ms, other.p99_ms))
    return [parse_row(own.label).title, _rate(own), _rate(other), *figures, _cpu(own), _cpu(other)]


def _rate(row: Row) -> str:
    return format_figure(row.rates or row.ops_s) + (f", {row.errors} errors" if row.errors else "")


def _cpu(row: Row) -> str:
    return " + ".join(format_figure(us) for us in (row.nodes_us, row.gateway_us, row.client_us) if us)


def _linearizable(comparison: consensus.Comparison) -> Iterator[str]:
    yield "### Linearizable buckets"
    yield LINEARIZABLE.format(in_flight=comparison.in_flight, failures=comparison.failures)
    rows = []
    for row in comparison.results:
        ratio = None if row.measurement == consensus.INCREMENT else row.round_ratios or row.ratio
        figures = (row.zdynamo_rounds or row.zdynamo, row.etcd_rounds or row.etcd, ratio)
        rows.append([row.measurement, *map(format_figure, figures)])
    yield format_table(["Measurement", "zdynamo", f"etcd {comparison.etcd_version}", "Ratio"], rows)
    yield from (f"Error in {problem}." for problem in comparison.problems)


def _watch(result: WatchResult) -> Iterator[str]:
    yield from ("### Watches", WATCH.format(samples=result.samples))
    rows = (
        [f"etcd {result.etcd_version}" if system == "etcd" else system, *map(format_figure, figures)]
        for system, *figures in map(astuple, result.latencies)
    )
    yield format_table(["System", "Event p50", "Event p99", "Get p50", "Get p99", "Event/get"], rows)
    idle, stopped = result.idle, result.stopped
    yield WATCH_COSTS.format(
        watches=idle.watches, without=idle.without_percent, watched=idle.with_percent, seconds=stopped.seconds,
        puts=stopped.puts,
    )  # fmt: skip
    rows = ([each.process, *map(format_figure, each.mib[:: len(each.mib) // 2])] for each in stopped.memory)
    yield format_table(["MiB", "Start", "Halfway", "End"], rows)
    yield from (f"Error in {problem}." for problem in result.problems)


def _volume(result: large.Result) -> Iterator[str]:
    yield from ("### Large data sets", VOLUME.format(keys=result.keys, in_flight=large.IN_FLIGHT))
    rows = []
    for row in result.results:
        if row.measurement.startswith("Uncached"):  # At this size, the node's own cache still serves these requests.
            continue
        etcd = None if row.measurement.startswith("Gets") else row.rounds.get("etcd", row.etcd)
        rows.append([row.measurement, format_figure(row.rounds.get("zdynamo", row.zdynamo)), format_figure(etcd)])
    yield format_table(["Measurement", "zdynamo", f"etcd {result.etcd_version}"], rows)
    yield VOLUME_NOTE


def _sentinel(comparison: SentinelComparison) -> Iterator[str]:
    header, *rows = comparison.tabulate()
    yield from ("### Sentinel clients", SENTINEL.format(interval_ms=INTERVAL_MS), format_table(header, rows, labels=2))
    yield SENTINEL_METHOD.format(version=comparison.versions["Redis"], down_after_ms=comparison.down_after_ms)
    yield from (f"Error in {problem}." for problem in comparison.problems)


def _redis(rates: RateComparison, memory: IdleResult) -> Iterator[str]:
    yield "### Redis gateway throughput"
    yield REDIS.format(connections=rates.connections, version=rates.redis_version)
    header, *rows = ([format_figure(cell) for cell in row] for row in rates.tabulate())
    yield format_table(header, rows)
    zdynamo, redis = format_figure(memory.zdynamo_mib), format_figure(memory.redis_mib)
    yield IDLE_CONNECTIONS.format(connections=memory.connections, zdynamo=zdynamo, redis=redis)


def _import(result: ImportResult) -> Iterator[str]:
    yield "### Import from Redis"
    yield IMPORT.format(keys=result.keys, version=result.redis_version, changes=result.changes_s)
    rows = ([name, format_figure(each)] for name, each in result.tabulate().items())
    yield format_table(["Measurement", "Result"], rows)
    yield from (f"Error: {problem}." for problem in result.problems)


def _figures(name: str, figures: Figures, folder: Path) -> Iterator[str]:
    table = TABLES[name]
    yield f"### {table.title}"
    if table.sentence:
        yield f"{table.description} {table.sentence.format(_format_rows(figures)[0][1])}"
        return
    yield from table.description.split("\n\n")
    grids = table.arrange(figures) if table.arrange else {table.corner: figures}
    yield from (format_table([corner, *_columns(grid)], _format_rows(grid)) for corner, grid in grids.items())
    if table.has_plot:
        plot = f"{GENERATED}/{name}.svg"
        medians = {row: list(map(_median, cells.values())) for row, cells in figures.items()}
        draw_lines(folder / plot, _columns(figures), medians, "o", xlabel=table.corner, ylim=(0, None))
        yield f"![{table.title}]({plot})"


def _columns(figures: Figures) -> list[str]:
    return list(dict.fromkeys(column for cells in figures.values() for column in cells))


def _format_rows(figures: Figures) -> list[list[str]]:
    formats = {column: _format_sum if column == FAILED else format_figure for column in _columns(figures)}
    return [[row, *(formats[column](cells.get(column)) for column in formats)] for row, cells in figures.items()]


def _format_sum(cell: Cell | None) -> str:
    if isinstance(cell, list | int | float):
        return f"{sum(cell) if isinstance(cell, list) else cell:,.0f}"
    return format_figure(cell)


def _median(cell: Cell) -> float:
    return median(cell) if isinstance(cell, list) else float(cell)
