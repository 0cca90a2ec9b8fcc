"""What clients asked of this node, how that ended, and how long it took; filled by the driver, which knows finer time.

A request counts at the node that a client has sent it to, whoever coordinates it there. Its time is from when it may
have arrived until its answer leaves, the commit that it waits for included.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from zdynamo.protocol import client
from zdynamo.protocol.statistics import Histogram, RequestCounts

KINDS: dict[type, str] = {
    client.Get: "get",
    client.Put: "put",
    client.Delete: "delete",
    client.Touch: "touch",
    client.ListKeys: "list",
}
OUTCOMES: dict[type, str] = {
    client.Found: "found",
    client.Absent: "absent",
    client.Done: "done",
    client.KeysListed: "listed",
    client.ConditionFailed: "condition_failed",
    client.QuorumNotMet: "quorum_not_met",
    client.OutcomeUnknown: "outcome_unknown",
    client.Overloaded: "overloaded",
    client.Refused: "refused",
}
UNTIMED = ("overloaded", "refused")  # answered at once: they would make a node that does nothing look fast
WAITING_MAX = 10_000  # requests without an answer yet; beyond, the oldest is not counted: it may have been dropped

BOUNDS_US = (
    250, 500, 1_000, 1_500, 2_000, 3_000, 4_000, 6_000, 8_000, 12_000, 16_000, 24_000, 32_000, 50_000, 100_000, 250_000,
    500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
)  # fmt: skip  # a histogram's buckets, each up to and with its bound; what takes longer is in one more


class DurationRecorder:
    """How often something took how long."""

    __slots__ = ("counts", "sum_us")

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS_US) + 1)
        self.sum_us = 0

    def add(self, took_us: int) -> None:
        self.counts[bisect_left(BOUNDS_US, took_us)] += 1
        self.sum_us += took_us

    def histogram(self) -> Histogram:
        return Histogram(self.sum_us, tuple(self.counts))


class Kind(NamedTuple):
    """The requests of one kind."""

    outcomes: defaultdict[str, int]
    durations: DurationRecorder


class RequestStatistics:
    """The requests of this node's clients, since it was started."""

    def __init__(self) -> None:
        self.siblings = 0  # reads that showed more than one
        self._kinds = {kind: Kind(defaultdict(int), DurationRecorder()) for kind in KINDS}
        self._waiting: dict[bytes, tuple[Kind, int]] = {}  # by the id of the request; the oldest comes first

    def taken(self, requests: Iterable[client.ClientRequest], began_us: int) -> None:
        """They have arrived, at that time or later."""
        kinds, waiting = self._kinds, self._waiting
        for request in requests:
            kind = kinds.get(type(request))
            if kind is not None:
                waiting[request.request] = kind, began_us
        while len(waiting) > WAITING_MAX:
            del waiting[next(iter(waiting))]

    def answered(self, answers: Iterable[client.ClientAnswer], now_us: int) -> None:
        """Their answers leave."""
        for answer in answers:
            found = self._waiting.pop(answer.request, None)
            outcome = OUTCOMES.get(type(answer))
            if found is None or outcome is None:  # also where somebody asks for different things under one id
                continue
            kind, began_us = found
            kind.outcomes[outcome] += 1
            if outcome not in UNTIMED:
                kind.durations.add(now_us - began_us)
            if type(answer) is client.Found and len(answer.siblings) > 1:
                self.siblings += 1

    def requests(self) -> tuple[RequestCounts, ...]:
        """All kinds, also those that nobody has asked for."""
        return tuple(
            RequestCounts(KINDS[kind], dict(counted.outcomes), counted.durations.histogram())
            for kind, counted in self._kinds.items()
        )
