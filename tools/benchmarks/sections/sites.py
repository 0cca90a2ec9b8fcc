"""Renders the result of `tools/bench.py sites`."""

from collections.abc import Iterator

from harness.output import format_table

from benchmarks.wide_area.deployment import ROUND_TRIPS_MS
from benchmarks.wide_area.etcd import ELECTION_MS
from benchmarks.wide_area.sites import SiteLatencies

INTRODUCTION = """`tools/bench.py sites` delays packets between [three sites](../operations/sites.md). Round trips take
{ab} ms between A and B, {ac} ms between A and C, {bc} ms between B and C, and {aa} ms within a site. A is zdynamo's
home site, and has etcd's leader. A client in each site sends one request at a time. Cells show the median of {samples}
requests in milliseconds, with the 90th percentile in parentheses."""
METHOD = """Each site has one node, or two for N=6, where six nodes compete for the machine's cores and disk. All nodes
call fsync before they acknowledge a write. zdynamo's deletes have no context. etcd {version} has an election timeout of
{election_ms:,} ms, as its tuning guide advises for these round trips. Its get with R=1 is a serializable read, and its
locks reuse one lease."""
CLIENTS = """The clients differ: zdynamo uses `Client`, and etcd a minimal client of the local member's JSON gateway,
which is slower than gRPC. The get with R=1 includes the cost of each client, so disregard differences below its
latency."""
REFILL = """After the node in C lost its disk, its replacement needed {seconds:.0f} s to copy about {keys:,} ordinary
and {keys:,} linearizable keys, and to vote again."""
MOVED_TERMS = "A node outside the home site took over linearizable partitions, although no node had failed."


def render(result: SiteLatencies) -> Iterator[str]:
    """Yield the Markdown blocks of the section."""
    (corner, *columns), *rows = result.tabulate()
    labelled = ([request, _consistency_of(request), *cells] for request, *cells in rows)
    yield "### Several sites"
    yield INTRODUCTION.format(samples=result.samples, **ROUND_TRIPS_MS)
    yield format_table([corner, "Consistency", *columns], labelled, labels=2)
    if result.problems:
        yield MOVED_TERMS
    yield METHOD.format(version=result.etcd_version, election_ms=ELECTION_MS)
    yield CLIENTS
    yield REFILL.format(seconds=result.refill_s, keys=result.keys)


def _consistency_of(request: str) -> str:
    return "Linearizable" if request.startswith(("Linearizable", "Lock")) else "Eventual"
