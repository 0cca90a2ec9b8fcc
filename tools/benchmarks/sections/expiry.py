"""The section about the rate of puts whose keys soon expire."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.sizing.expiry import Result
from benchmarks.volume import expiry

METHOD = """`tools/bench.py expiry` keeps {options.in_flight:,} puts of new keys in flight, each with a TTL of
{options.ttl_ms:,} ms, so reaping competes with the puts. Each bucket has one run on a new cluster with the default
settings. The rate is the median and the range of {intervals} intervals in the second half of the run. The backlog is
the number of keys that await reaping on the node that has the most. It includes the tombstones that a linearizable
bucket keeps for 60 s."""
HEADER = ["Bucket", "Seconds", "Puts per second", "Backlog at half time", "Backlog at the end", "Failed puts"]
HALF = expiry.ROWS // 2


def render(result: Result) -> Iterator[str]:
    rows = [["Ordinary", *_format_run(result.ordinary)], ["Linearizable", *_format_run(result.linearizable)]]
    yield "### Expiry"
    yield METHOD.format(options=expiry.Options(), intervals=HALF)
    yield format_table(HEADER, rows)


def _format_run(run: expiry.Result) -> list[str]:
    middle = run.rows[HALF - 1]
    last = run.rows[-1]
    rates = [row.puts_s for row in run.rows[HALF:]]
    return [f"{last.until_s:.0f}", *map(format_figure, (rates, middle.backlog, last.backlog)), f"{run.failed_puts:,}"]
