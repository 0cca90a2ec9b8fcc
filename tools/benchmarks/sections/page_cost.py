"""The section about the latency of a web page with each session store."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.web.page_cost import BASELINE, LATENCY, Costs, Options
from benchmarks.web.stores import ZDYNAMO

METHOD = """`tools/bench.py page-cost` serves one page at a time without an HTTP server, in {rounds} of {pages} pages. A
login checks no password. Only zdynamo skips saves that would hardly extend a session's expiry."""
DURABILITY = """**Durability is unequal,** as when a site moves from a single server. zdynamo fsyncs each write on two
of three nodes. Redis is one server without persistence, used through redis-py. PostgreSQL is one server with fsync,
which stores Django's database sessions and cache over a persistent connection."""


def render(costs: Costs) -> Iterator[str]:
    latencies = costs[LATENCY]
    first_row = next(iter(latencies.values()))
    stores = [store for store in first_row if store != BASELINE]
    rounds = len(first_row[ZDYNAMO])
    yield "### Cost of a page"
    yield METHOD.format(rounds="one round" if rounds == 1 else f"{rounds} rounds", pages=Options().pages)
    yield DURABILITY
    rows = ([page, *(format_figure(row.get(store)) for store in stores)] for page, row in latencies.items())
    yield format_table([LATENCY, *stores], rows)
