"""The section about the latency and the CPU time of a web page with each session store."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.web.page_cost import BASELINE, CPU, LATENCY, REFRESH, Costs, Options
from benchmarks.web.stores import ZDYNAMO

METHOD = """`tools/bench.py page-cost` serves one page at a time without an HTTP server, in {rounds} of {pages} pages. A
login checks no password."""
DURABILITY = """**Durability is unequal,** as when a site moves from a single server. zdynamo fsyncs each write on two
of three nodes. Redis is one server without persistence, used through redis-py. PostgreSQL is one server with fsync,
which stores Django's database sessions and cache over a persistent connection."""
CPU_TIME = "The CPU time of a page is that of the web worker and all servers, less their idle use:"


def render(costs: Costs) -> Iterator[str]:
    rounds = len(next(iter(costs[LATENCY].values()))[ZDYNAMO])
    yield "### Cost of a page"
    yield METHOD.format(rounds="one round" if rounds == 1 else f"{rounds} rounds", pages=Options().pages)
    yield DURABILITY
    yield _format_measurement(costs, LATENCY)
    yield CPU_TIME
    yield _format_measurement(costs, CPU)


def _format_measurement(costs: Costs, measurement: str) -> str:
    stores = [store for store in next(iter(costs[LATENCY].values())) if store != BASELINE]
    # Only zdynamo skips most saves of this page, so the stores do not do comparable work.
    pages = {page: row for page, row in costs[measurement].items() if page != REFRESH}
    rows = ([page, *(format_figure(row.get(store)) for store in stores)] for page, row in pages.items())
    return format_table([measurement, *stores], rows)
