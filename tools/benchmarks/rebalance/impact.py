"""Measures client throughput and latency during background work, in alternating rounds of puts and gets."""

import time
from collections.abc import Callable
from statistics import mean
from typing import Annotated

from harness.measurement import OPERATIONS, InFlight, Keys, ValueBytes, percentile
from harness.output import show_rows
from harness.runner import CheckedResult
from msgspec import Struct, field

from zdynamo.console import note
from zdynamo.devtools.load import LoadGenerator

THROUGHPUT_SHARE_MIN = 0.7  # Required fraction of the baseline throughput during background work.
TIMEOUT_SECONDS = 600.0  # For one background transfer.


class Options(Struct):
    keys: Keys = 100_000
    value_bytes: ValueBytes = 100
    in_flight: InFlight = 16
    seconds: Annotated[float, "duration of each baseline measurement"] = 10.0
    round_s: float = 1.0  # Duration of each round of puts or gets.


class Service(Struct):
    """Client throughput and latency, by operation."""

    ops_s: dict[str, float] = {}
    p99_ms: dict[str, float] = {}  # In the worst round.
    p999_ms: dict[str, float] = {}  # Over all rounds.

    def mean_with(self, other: "Service") -> "Service":
        """Combine two measurements of equal duration, using the mean throughput and the higher latencies."""
        ops_s = {op: (self.ops_s[op] + other.ops_s[op]) / 2 for op in OPERATIONS}
        p99_ms = {op: max(self.p99_ms[op], other.p99_ms[op]) for op in OPERATIONS}
        p999_ms = {op: max(self.p999_ms[op], other.p999_ms[op]) for op in OPERATIONS}
        return Service(ops_s, p99_ms, p999_ms)


class ImpactResult(CheckedResult, kw_only=True):
    """The effect of background work on clients."""

    keys: int
    during: Service = field(default_factory=Service)
    kept: dict[str, float] = {}  # Fraction of the baseline throughput, by operation.

    def check_throughput(self, baseline: Service, minimum: float = THROUGHPUT_SHARE_MIN) -> None:
        """Store each operation's fraction of the baseline throughput in `kept`. Record a problem below `minimum`."""
        for op, ops_s in self.during.ops_s.items():
            self.kept[op] = ops_s / (baseline.ops_s[op] or 1.0)
            if self.kept[op] < minimum:
                self.problems.append(f"{op} throughput fell to {self.kept[op]:.0%} of the baseline")


def measure_service(
    load: LoadGenerator, options: Options, result: ImpactResult, until: Callable[[], bool] | None = None
) -> Service:
    """Measure rounds of puts and gets until `until` returns True, or else for the baseline duration.

    Request failures and a timeout are added to the problems of `result`.
    """
    rates: dict[str, list[float]] = {op: [] for op in OPERATIONS}
    latencies: dict[str, list[float]] = {op: [] for op in OPERATIONS}
    p99_ms = dict.fromkeys(OPERATIONS, 0.0)
    deadline, is_complete = time.monotonic() + (TIMEOUT_SECONDS if until else options.seconds), False
    note("measuring during the transfer" if until else "measuring the baseline")
    while not is_complete and time.monotonic() < deadline:
        for op in OPERATIONS:
            measurement = load.measure(op, options.in_flight, seconds=options.round_s)
            rates[op].append(measurement.ops_s)
            latencies[op] += load.latencies
            p99_ms[op] = max(p99_ms[op], measurement.p99_ms)
            result.problems += [f"{count:,} {op}s failed: {kind}" for kind, count in measurement.errors.items()]
        is_complete = until is not None and until()
    if until and not is_complete:
        result.problems.append(f"the transfer did not complete within {TIMEOUT_SECONDS:.0f} s")
    p999_ms = {op: percentile(latencies[op], 0.999) * 1000 for op in OPERATIONS}
    return Service({op: mean(rates[op] or [0.0]) for op in OPERATIONS}, p99_ms, p999_ms)


def show_impact(result: ImpactResult, **phases: Service) -> None:
    rows = [
        (op, phase, service.ops_s[op], service.p99_ms[op], service.p999_ms[op])
        for op in OPERATIONS
        for phase, service in phases.items()
    ]
    show_rows(("OP", "PHASE", "OPS/S", "P99 MS", "P99.9 MS"), rows)
    print("share of the baseline throughput:", ", ".join(f"{op} {share:.0%}" for op, share in result.kept.items()))
