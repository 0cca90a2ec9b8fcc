"""Request rates, latencies, repair rates and utilization, computed from two samples of a node's counters."""

import math
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from statistics import fmean
from typing import Any, NamedTuple, TypeVar

from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.cluster import NodeId

FAILED = ("quorum_not_met", "outcome_unknown", "overloaded", "refused")  # Request outcomes.
PUT_KINDS = ("put", "mutate", "modify")  # The requests that tables show as puts.
REPAIRS = {  # Maps each counter of repaired records to its repair mechanism.
    "repairs.sent": "read_repair",
    "compare.stored_here": "anti_entropy",
    "compare.stored_there": "anti_entropy",
    "transfers.records": "transfer",
    "hints.replayed": "handoff",
}
K = TypeVar("K", bound=Hashable)


class Latency(NamedTuple):
    """Median and 99th percentile in milliseconds, or None without samples."""

    p50: float | None
    p99: float | None


class Load(NamedTuple):
    """The per-second rates of one node or a group of nodes."""

    requests: dict[str, float]  # By request kind.
    failed: float  # Failed requests.
    repaired: dict[str, float]  # Repaired records, by mechanism.
    durations: dict[tuple[str, float], float]  # Requests, by kind and upper latency bound in milliseconds.
    busy: float  # Event-loop utilization from 0 to 1, averaged over the nodes.

    def latency(self, *kinds: str) -> Latency:
        counts = _sum({bound_ms: count} for (of, bound_ms), count in self.durations.items() if of in kinds)
        histogram = dict(sorted(counts.items()))
        return Latency(percentile(0.5, histogram), percentile(0.99, histogram))

    def document(self) -> dict[str, Any]:
        """Return the load as a JSON document."""
        return {
            "requests_per_s": self.requests,
            "latency_ms": {kind: self.latency(kind)._asdict() for kind in self.requests},
            "failed_per_s": self.failed,
            "repaired_per_s": self.repaired,
            "busy": self.busy,
        }


def load_between(before: NodeDescription | None, after: NodeDescription) -> Load:
    """Return the load between two samples, or since the node started if `before` is None."""
    seconds = max(1, after.uptime_ms - (before.uptime_ms if before else 0)) / 1000

    def per_second(count: Callable[[NodeDescription], Mapping[K, int]]) -> dict[K, float]:
        previous = count(before) if before else {}
        return {key: max(0, number - previous.get(key, 0)) / seconds for key, number in count(after).items()}

    outcomes = per_second(_outcomes)
    kinds = [requests.kind for requests in after.statistics.requests]
    return Load(
        requests={kind: sum(rate for (of, _), rate in outcomes.items() if of == kind) for kind in kinds},
        failed=sum(rate for (_, outcome), rate in outcomes.items() if outcome in FAILED),
        repaired=per_second(_repaired),
        durations=per_second(_durations),
        busy=min(1.0, per_second(lambda node: {"": node.statistics.turns.sum_us})[""] / 1e6),
    )


def loads_between(before: ClusterSnapshot | None, after: ClusterSnapshot) -> dict[NodeId, Load]:
    """Return the load of each node in both snapshots, except nodes whose uptime indicates a restart."""
    known = before.descriptions if before else {}
    pairs = {id: (known[id], now) for id, now in after.descriptions.items() if id in known}
    return {id: load_between(*pair) for id, pair in pairs.items() if pair[0].uptime_ms < pair[1].uptime_ms}


def total_load(loads: Iterable[Load]) -> Load | None:
    """Return the combined load of several nodes, or None if `loads` is empty."""
    nodes = list(loads)
    if not nodes:
        return None
    return Load(
        requests=_sum(node.requests for node in nodes),
        failed=sum(node.failed for node in nodes),
        repaired=_sum(node.repaired for node in nodes),
        durations=_sum(node.durations for node in nodes),
        busy=fmean(node.busy for node in nodes),
    )


def percentile(share: float, histogram: Mapping[float, float]) -> float | None:
    """Return the quantile `share` (0 to 1) by linear interpolation, or None if the histogram is empty.

    `histogram` maps ascending upper bounds to counts. A quantile in the infinite bucket yields the last finite bound.
    """
    rank, below, low = share * sum(histogram.values()), 0.0, 0.0
    for bound, count in histogram.items():
        if count and below + count >= rank:
            return low if bound == math.inf else low + (bound - low) * (rank - below) / count
        below, low = below + count, bound
    return None


def _outcomes(node: NodeDescription) -> dict[tuple[str, str], int]:
    return {(of.kind, outcome): count for of in node.statistics.requests for outcome, count in of.outcomes.items()}


def _durations(node: NodeDescription) -> dict[tuple[str, float], int]:
    bounds_ms = [*(bound_us / 1000 for bound_us in node.statistics.bounds_us), math.inf]
    return {
        (of.kind, bound_ms): count
        for of in node.statistics.requests
        for bound_ms, count in zip(bounds_ms, of.durations.counts, strict=False)
    }


def _repaired(node: NodeDescription) -> dict[str, int]:
    return _sum({mechanism: node.counters.get(name, 0)} for name, mechanism in REPAIRS.items())


def _sum(counts: Iterable[Mapping[K, Any]]) -> dict[K, Any]:
    total: Counter[K] = Counter()
    for each in counts:
        total.update(each)
    return total
