"""The checks of the watch workload: every view converged, and every watch delivered every type of change."""

from collections import Counter, defaultdict
from collections.abc import Sequence

from msgspec import Struct

from fault_tests.experiment.history import Line, WatchCheck
from zdynamo.simulation.checks.client_invariants import Violation

GUARANTEES = ("watches-converge",)
CHANGES = ("put", "delete", "expiry")


class WatchSummary(Struct):
    """The comparisons and events of one watch."""

    comparisons: int
    puts: int
    deletes: int
    expiries: int
    stale: int
    longest_lag_s: float  # From the last write or expiry of a burst until the view was seen to match.


def judge_watches(lines: Sequence[Line]) -> tuple[dict[str, WatchSummary], list[Violation]]:
    """Return the statistics of each watch, and the violations."""
    by_watch = defaultdict[str, list[WatchCheck]](list)
    for line in lines:
        if isinstance(line, WatchCheck):
            by_watch[line.watch].append(line)
    summaries, violations = {}, []
    for watch, checks in by_watch.items():
        events = sum((Counter(check.events) for check in checks), Counter[str]())
        lag_s = round(max(check.end_ms - check.begin_ms for check in checks) / 1000, 3)
        summaries[watch] = WatchSummary(
            len(checks), events["put"], events["delete"], events["expiry"], events["stale"], lag_s
        )
        violations += [
            Violation("watches-converge", f"{watch} at {check.begin_ms:.0f} ms: {problem}")
            for check in checks
            for problem in check.problems
        ]
        violations += [Violation("progress", f"{watch} delivered no {kind}") for kind in CHANGES if not events[kind]]
    return summaries, violations
