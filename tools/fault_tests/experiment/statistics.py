"""Experiment statistics: latency, unavailability and detection time."""

import statistics
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import compress, pairwise

from harness.measurement import percentile
from msgspec import Struct
from msgspec.structs import replace

from fault_tests.experiment.history import Call, FaultRecord, LoadSpan, QuietSpan, RebalanceSpan, SequentialCall

AROUND_MS = 500  # before and after the beginning of a fault


class Latency(Struct):
    """Latency of both successful and failed calls, in milliseconds."""

    count: int = 0
    failed: int = 0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    p999_ms: float = 0.0
    max_ms: float = 0.0


class Spread(Struct):
    """Lowest, median and highest of several measurements, in seconds."""

    count: int
    min_s: float
    median_s: float
    max_s: float


def latency_of(calls: Sequence[Call | SequentialCall]) -> Latency:
    if not calls:
        return Latency()
    latencies = sorted(call.took_ms for call in calls)
    p50_ms, p99_ms, p999_ms = (percentile(latencies, share) for share in (0.5, 0.99, 0.999))
    return Latency(len(latencies), sum(call.outcome != "ok" for call in calls), p50_ms, p99_ms, p999_ms, latencies[-1])


def latency_around(calls: Sequence[Call], faults: Iterable[FaultRecord]) -> dict[str, Latency]:
    """Return the latency of calls in flight within AROUND_MS of a fault's start, by kind of fault."""
    moments: defaultdict[str, list[float]] = defaultdict(list)
    for fault in faults:
        moments[fault.kind].append(fault.at_ms)
    return {
        kind: latency_of(
            [
                call
                for call in calls
                if any(call.begin_ms <= at_ms + AROUND_MS and call.end_ms >= at_ms - AROUND_MS for at_ms in of_kind)
            ]
        )
        for kind, of_kind in sorted(moments.items())
    }


def latency_within(
    calls: Sequence[Call | SequentialCall], spans: Sequence[RebalanceSpan | QuietSpan | FaultRecord]
) -> Latency:
    """Return the latency of calls that overlap any of the spans."""
    within = (any(call.begin_ms <= span.ended_ms and call.end_ms >= span.at_ms for span in spans) for call in calls)
    return latency_of(list(compress(calls, within)))


def latency_of_changes(
    calls: Sequence[Call], changes: Sequence[RebalanceSpan], faults: Sequence[FaultRecord]
) -> Latency:
    """Return the latency during joins and leaves, without the calls between a fault and its victim's return.

    The quiet period has no faults to compare those calls with. Their failures still count.
    """
    outages = [(fault.at_ms, fault.ended_ms + 1_000 * (fault.rejoined_s or 0)) for fault in faults]
    others = [call for call in calls if not any(call.begin_ms <= end and call.end_ms >= at for at, end in outages)]
    return replace(latency_within(others, changes), failed=latency_within(calls, changes).failed)


def longest_gap_ms(calls: Iterable[Call], load: LoadSpan) -> float:
    """Return the longest interval in which no call succeeded."""
    ends = sorted(call.end_ms for call in calls if call.outcome == "ok")
    moments = [load.from_ms, *(end for end in ends if load.from_ms < end < load.until_ms), load.until_ms]
    return max(later - earlier for earlier, later in pairwise(moments))


def longest_worker_gap_ms(calls: Iterable[Call], load: LoadSpan) -> float:
    """Return the longest time from the start of a worker's call to that worker's next success."""
    longest, since_ms = 0.0, dict[int, float]()
    for call in calls:
        since_ms.setdefault(call.worker, call.begin_ms)
        if call.outcome == "ok":
            longest = max(longest, call.end_ms - since_ms.pop(call.worker))
    return max([longest, *(load.until_ms - since for since in since_ms.values())])


def spread(seconds: Iterable[float | None]) -> Spread | None:
    known = sorted(each for each in seconds if each is not None)
    if not known:
        return None
    return Spread(len(known), known[0], statistics.median(known), known[-1])


def failures(calls: Iterable[Call]) -> dict[str, int]:
    """Count errors by operation and error class."""
    return dict(sorted(Counter(f"{call.kind} {call.answer}" for call in calls if call.outcome != "ok").items()))
