"""Renders the result of `tools/bench.py overload`."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.open_loop.clients import IN_FLIGHT
from benchmarks.open_loop.overload import NORMAL_STEPS, PROCESSES, STEP_SECONDS, Result, Row, list_times
from benchmarks.open_loop.targets import CURRENT
from benchmarks.open_loop.throttle import PERIOD_SECONDS

INTRODUCTION = """`tools/bench.py overload` offers three RocksDB nodes multiples of their capacity, each for
{seconds:g} s and without a rest. {clients} `AsyncClient` objects in {processes} processes send half gets and half
puts, regardless of the responses. The goodput is the rate of calls that succeed within the default deadline, as a
share of the capacity."""
METHOD = """The capacity is the calls per second of one client with {in_flight} in flight. The shared capacity divides
those calls among all clients, whose frames are then smaller. So that clients on the same machine can overload the
nodes without starving them, the nodes share one core, and run for {cores:.0%} of every {period_ms:g} ms. The clients
have the lowest priority, and started 99% of their calls within {lag_ms} ms of the schedule. Each row is one run."""
RECOVERY = """For the last two columns, all nodes are stopped for {pause_s:g} s at half the shared capacity. Both
list each such pause, and count from the resumption for up to {seconds:g} s. Failures have ended once all new calls
succeed for {normal_s:g} s. The recovery also requires their median latency to be at most twice that before the first
pause. It takes longer at a higher load."""
MACHINE = "Other processes used at most {other:.2f} cores."


def render(result: Result) -> Iterator[str]:
    """Yield the Markdown blocks of the section, which omits the rows of a baseline."""
    rows = [row for row in result.results if row.system == CURRENT]
    goodputs = [f"Goodput at {load.times:g}x" for load in rows[0].loads]
    lag_ms = format_figure(max(load.lag_ms for row in rows for load in row.loads))
    yield "### Overload"
    yield INTRODUCTION.format(seconds=result.seconds, clients=result.clients, processes=PROCESSES)
    header = ["Bucket", "Capacity", "Shared capacity", *goodputs, "Failures end, s", "Recovery, s"]
    yield format_table(header, map(_format_row, rows))
    yield METHOD.format(in_flight=IN_FLIGHT, cores=result.cores, period_ms=1000 * PERIOD_SECONDS, lag_ms=lag_ms)
    yield RECOVERY.format(pause_s=result.pause_s, seconds=result.seconds, normal_s=NORMAL_STEPS * STEP_SECONDS)
    yield MACHINE.format(other=max(load.other_cores for row in rows for load in row.loads))


def _format_row(row: Row) -> list[str]:
    capacities = map(format_figure, (row.capacity_s, row.shared_capacity_s))
    goodputs = (f"{load.served_s / row.capacity_s:.0%}" for load in row.loads)
    times = map(list_times, (row.failing_s, row.recovery_s))
    return [row.bucket.capitalize(), *capacities, *goodputs, *times]
