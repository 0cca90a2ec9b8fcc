"""Outcome counts and latencies of client requests. The driver records them, because its clock is more precise.

A request is counted on the node that received it from the client, even if another node coordinates it. Its latency runs
from the earliest time it could have arrived until its response is sent, including the commit.

A client-coordinated read is counted on the node that returns the value. Its fallback get is counted only if it fails.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from zdynamo.core.durations import DurationRecorder
from zdynamo.protocol import client
from zdynamo.protocol.request_types import OUTCOME_NAMES, REQUEST_TYPES
from zdynamo.protocol.statistics import RequestCounts

UNTIMED = ("overloaded", "refused")  # Immediate rejections would make a failing node look fast.
WAITING_MAX = 10_000  # Pending requests to track. Beyond this, the oldest is assumed dropped and is not counted.


class Tally(NamedTuple):
    """The statistics of one request type."""

    outcomes: defaultdict[str, int]
    durations: DurationRecorder


class RequestStatistics:
    """Statistics of the client requests that this node has received since it started."""

    def __init__(self) -> None:
        self.siblings = 0  # Reads that returned more than one value.
        self._kinds = {
            kind: Tally(defaultdict(int), DurationRecorder()) for kind, row in REQUEST_TYPES.items() if row.serves_data
        }
        self._ranges = Tally(defaultdict(int), DurationRecorder())  # The listings with values.
        self._others = Tally(defaultdict(int), DurationRecorder())  # The denied requests that serve no data.
        self._waiting: dict[bytes, tuple[Tally, int, bool]] = {}  # By request ID, oldest first.

    def on_requests(self, requests: Iterable[client.ClientRequest], began_us: int) -> None:
        """Start timing requests that arrived no earlier than `began_us`."""
        kinds, waiting = self._kinds, self._waiting
        for request in requests:
            is_range = type(request) is client.ListKeys and request.with_values
            kind = self._ranges if is_range else kinds.get(type(request))
            if kind is not None:
                waiting[request.request] = kind, began_us, type(request) is client.Get and request.follows_vote
        while len(waiting) > WAITING_MAX:
            del waiting[next(iter(waiting))]

    def on_denied(self, requests: Iterable[client.ClientRequest]) -> None:
        """Count denied requests as refused, whatever their type: a gateway checks a token with a topology request."""
        for request in requests:
            is_range = type(request) is client.ListKeys and request.with_values
            kind = self._ranges if is_range else self._kinds.get(type(request), self._others)
            kind.outcomes["refused"] += 1

    def on_responses(self, responses: Iterable[client.ClientAnswer], now_us: int) -> None:
        """Record the outcome and latency of each response being sent."""
        for sent in responses:
            response = sent.result if type(sent) is client.Vote and sent.result else sent
            pending = self._waiting.pop(response.request, None)
            outcome = OUTCOME_NAMES.get(type(response))
            if pending is None or outcome is None:  # A client may also have reused an ID for another request type.
                continue
            kind, began_us, is_counted = pending
            if is_counted and isinstance(response, client.Found | client.Absent):
                continue
            kind.outcomes[outcome] += 1
            if outcome not in UNTIMED:
                kind.durations.add(now_us - began_us)
            if type(response) is client.Found and len(response.siblings) > 1:
                self.siblings += 1

    def requests(self) -> tuple[RequestCounts, ...]:
        """Return the statistics of every request type, including types with no requests."""
        tallies = {REQUEST_TYPES[kind].name: tally for kind, tally in self._kinds.items()}
        tallies |= {"range": self._ranges, "other": self._others}
        return tuple(
            RequestCounts(name, dict(tally.outcomes), tally.durations.histogram()) for name, tally in tallies.items()
        )
