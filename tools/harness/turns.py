"""Measures client throughput and latency during background work, in alternating rounds of puts and gets."""

import argparse
import statistics
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from msgspec import Struct

from harness.verdict import V, conclude, run_folder
from zdynamo.devtools.load import LoadGenerator

OPERATIONS = ("put", "get")
KEPT_MIN = 0.7  # Required fraction of the baseline throughput during background work.


class Plan(Struct, kw_only=True):
    """The data size and load of a run."""

    keys: int = 100_000
    value_bytes: int = 100
    in_flight: int = 16
    seconds: float = 10.0  # Duration of a baseline measurement.
    turn_s: float = 1.0  # Duration of each round of puts or gets.


def plan_asked_for(doc: str | None, usual: Plan) -> tuple[Plan, bool]:
    """Parse the command line, with `doc` as help and `usual` as defaults. Return the plan and the --json flag."""
    parser = argparse.ArgumentParser(description=doc, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=usual.keys, help="number of keys (default %(default)s)")
    parser.add_argument("--value-bytes", type=int, default=usual.value_bytes, help="value size (default %(default)s)")
    parser.add_argument(
        "--in-flight", type=int, default=usual.in_flight, help="concurrent requests (default %(default)s)"
    )
    parser.add_argument("--seconds", type=float, default=usual.seconds, help="baseline duration (default %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    chosen = vars(parser.parse_args())
    as_json = chosen.pop("json")
    return Plan(**chosen), as_json


def conclude_run(
    tool: str, doc: str | None, usual: Plan, run: Callable[[Plan, Path], V], show: Callable[[V], None]
) -> int:
    """Parse the command line, call `run` with a temporary directory, print the verdict and return the exit code."""
    plan, as_json = plan_asked_for(doc, usual)

    def attempt() -> V:
        with run_folder(tool) as folder:
            return run(plan, folder)

    return conclude(attempt, show, as_json=as_json)


class Service(Struct):
    """Client throughput and latency, by operation."""

    ops_s: dict[str, float] = {}
    p99_ms: dict[str, float] = {}  # In the worst round.
    p999_ms: dict[str, float] = {}  # Over all rounds.

    def kept_of(self, usual: "Service") -> dict[str, float]:
        """Return each operation's throughput as a fraction of `usual`."""
        return {op: ops_s / (usual.ops_s.get(op) or 1.0) for op, ops_s in self.ops_s.items()}

    def mean_with(self, other: "Service") -> "Service":
        """Combine two measurements of equal duration, using the mean throughput and the higher latencies."""
        ops_s = {op: (mine + other.ops_s[op]) / 2 for op, mine in self.ops_s.items()}
        p99_ms, p999_ms = (
            {op: max(mine, theirs[op]) for op, mine in ours.items()}
            for ours, theirs in ((self.p99_ms, other.p99_ms), (self.p999_ms, other.p999_ms))
        )
        return Service(ops_s, p99_ms, p999_ms)


def too_little(kept: dict[str, float], kept_min: float = KEPT_MIN) -> list[str]:
    """Return a problem message for each operation whose throughput fraction is below `kept_min`."""
    return [f"{op}s kept only {part:.0%} of their throughput" for op, part in kept.items() if part < kept_min]


def turns_for(seconds: float) -> Iterator[None]:
    """Yield once per round until `seconds` have elapsed."""
    give_up = time.monotonic() + seconds
    while time.monotonic() < give_up:
        yield


def served(load: LoadGenerator, turns: Iterable[None], plan: Plan, problems: list[str]) -> Service:
    """Measure a round of puts and a round of gets per item of `turns`. Append request failures to `problems`."""
    rates: dict[str, list[float]] = {op: [] for op in OPERATIONS}
    took: dict[str, list[float]] = {op: [] for op in OPERATIONS}
    slowest = dict.fromkeys(OPERATIONS, 0.0)
    for _ in turns:
        for op in OPERATIONS:
            measured = load.measure(op, plan.in_flight, seconds=plan.turn_s)
            rates[op].append(measured.ops_s)
            took[op] += load.latencies
            slowest[op] = max(slowest[op], measured.p99_ms)
            problems += [f"{count:,} {op}s failed: {kind}" for kind, count in measured.errors.items()]
    p999_ms = {op: sorted(all_s or [0.0])[int(len(all_s) * 0.999)] * 1000 for op, all_s in took.items()}
    return Service({op: statistics.mean(found or [0.0]) for op, found in rates.items()}, slowest, p999_ms)
