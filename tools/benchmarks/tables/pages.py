"""The table of the cost of a web page, compared with Redis and PostgreSQL."""

import sys
from contextlib import redirect_stdout

from benchmarks.tables.table import Cell, Figures, Table
from benchmarks.web import page_cost

DEFAULTS = page_cost.Options()
SEPARATOR = ": "  # Between the measurement and the page, in the name of a saved row.


def compare(rounds: int, seconds: float, redis: str = DEFAULTS.redis, baseline: str = "") -> Figures:
    """Measure all pages. The manual describes one release, so the figures of a baseline are only printed."""
    costs = page_cost.run(page_cost.Options(rounds=rounds, redis=redis, baseline=baseline))
    with redirect_stdout(sys.stderr):
        page_cost.show(costs)
    return tabulate(costs)


def tabulate(costs: page_cost.Costs) -> Figures:
    return {
        name + SEPARATOR + page: {store: cell for store, cell in row.items() if page_cost.BASELINE not in store}
        for name, rows in costs.items()
        for page, row in rows.items()
    }


def _by_measurement(figures: Figures) -> dict[str, dict[str, dict[str, Cell]]]:
    tables: dict[str, dict[str, dict[str, Cell]]] = {}
    for row, cells in figures.items():
        name, page = row.split(SEPARATOR)
        tables.setdefault(name, {})[page] = dict(cells)
    return tables


TABLES = {
    "page-cost": Table(
        title="Cost of a page",
        description=f"""`tools/bench.py page-cost` serves one page at a time through the framework's session
        middleware, without an HTTP server. The stores alternate, and a round has {DEFAULTS.pages} pages of each kind.
        CPU time is per page, for the web worker and all servers, less their use while idle. It omits the kernel's disk
        threads. A login renews the session ID, and checks no password.

        zdynamo has three nodes, which call fsync before they acknowledge a write. Redis is one server without
        persistence. PostgreSQL is one server with fsync, which Django's database sessions and database cache use over a
        persistent connection. The sites reach zdynamo through `zdynamo.web`, and Redis through redis-py.""",
        arrange=_by_measurement,
        measure=compare,
        rounds=DEFAULTS.rounds,
    ),
}
