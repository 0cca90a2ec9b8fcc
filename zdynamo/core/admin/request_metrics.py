"""Outcome counts and latencies of client requests. The driver records them, because its clock is more precise.

A request is counted on the node that received it from the client, even if another node coordinates it. Its latency runs
from its arrival (`server/net/arrivals.py`) until its response is sent, including the commit.

A client-coordinated read is counted on the node that returns the value. Its fallback get is counted only if it fails.

Each key of a chunk counts as a get, put or delete with the chunk's latency. A chunk that is rejected as a whole counts
once, and so does a slow one in the slow log, under its first key. A transaction always counts once.

Slow requests are kept for `slowlog.py`. Watches and the waiters of a lock poll instead, and are not timed.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from heapq import nlargest
from typing import Any, NamedTuple

from zdynamo.core.durations import DurationRecorder
from zdynamo.protocol import client
from zdynamo.protocol.chunks import kind_of_keys
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.request_types import CHUNK_REQUESTS, DATA_REQUESTS, OUTCOME_NAMES, REQUEST_TYPES, method_of
from zdynamo.protocol.statistics import RequestCounts

UNTIMED = ("overloaded", "refused")  # Immediate rejections would make a failing node look fast.
WAITING_MAX = 10_000  # Pending requests to track. Beyond this, the oldest is assumed dropped and is not counted.
SLOW_MS = 100  # A request or stall of this length enters the slow log.
SLOW_US = SLOW_MS * 1_000
SLOWEST_KEPT_MS = 3_600_000  # For this long, faster requests cannot displace the slowest ones.
SLOW_KEY_BYTES_MAX = 4_096  # A request may be refused because of its size, so its names are truncated.


class Tally:
    """The statistics of one request type."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.outcomes = defaultdict[str, int](int)
        self.durations = DurationRecorder()


# A request's tally and start, whether a direct read has counted it, the request, and the node's waits so far.
Waiting = tuple[Tally, int, bool, Any, Counter[str]]


class SlowRequest(NamedTuple):
    """A request that took at least `SLOW_MS`."""

    kind: str
    bucket: str
    key: bytes
    outcome: str
    began_ms: int
    duration_ms: int
    waited_before_ms: Counter[str]  # `RequestStatistics.waited_ms` when the node read the request.
    waited_after_ms: Counter[str]  # Likewise when it responded.


class RequestStatistics:
    """Statistics of the client requests that this node has received since it started."""

    def __init__(self) -> None:
        self.siblings = 0  # Reads that returned more than one value.
        self._slow: list[SlowRequest] = []  # At twice `SLOW_ENTRIES_MAX`, only that many are kept.
        self.waited_ms = Counter[str]()  # The node's total waits by cause. `SlowLog` replaces it, and never changes it.
        counted = {kind: row for kind, row in REQUEST_TYPES.items() if row.serves_data and kind not in CHUNK_REQUESTS}
        self._kinds = {kind: Tally(row.name) for kind, row in counted.items()}
        self._ranges = Tally("range")  # The listings with values.
        self._others = Tally("other")  # The denied requests that serve no data.
        self._waiting: dict[bytes, Waiting] = {}  # By request ID, oldest first.

    def on_requests(self, requests: Iterable[Any], began_us: int) -> None:
        """Start timing requests that arrived at `began_us`."""
        kinds, waiting, waited_ms = self._kinds, self._waiting, self.waited_ms
        for request in requests:
            kind = type(request)
            if kind in DATA_REQUESTS:
                is_counted = kind is client.Get and request.follows_vote
                waiting[request.request] = kinds[kind], began_us, is_counted, request, waited_ms
            elif kind in kinds or kind in CHUNK_REQUESTS:
                waiting[request.request] = self._tally_of(request), began_us, False, request, waited_ms
        while len(waiting) > WAITING_MAX:
            del waiting[next(iter(waiting))]

    def on_denied(self, requests: Iterable[client.ClientRequest]) -> None:
        """Count denied requests as refused, whatever their type: a gateway checks a token with a topology request."""
        for request in requests:
            self._tally_of(request).outcomes["refused"] += 1

    def _tally_of(self, request: client.ClientRequest) -> Tally:
        if isinstance(request, client.ChunkRequest):
            return self._kinds[kind_of_keys(request)]
        is_range = type(request) is client.ListKeys and request.with_values
        return self._ranges if is_range else self._kinds.get(type(request), self._others)

    def on_responses(self, responses: Iterable[client.ClientAnswer], now_us: int) -> None:
        """Record the outcome and latency of each response being sent."""
        for sent in responses:
            response = sent.result if type(sent) is client.Vote and sent.result else sent
            pending = self._waiting.pop(response.request, None)
            outcome = OUTCOME_NAMES.get(type(response))
            if pending is None or outcome is None:  # A client may also have reused an ID for another request type.
                continue
            kind, began_us, is_counted, request, waited_ms = pending
            if (duration_us := now_us - began_us) >= SLOW_US:
                bucket, key = _subject_of(request)
                names = method_of(request), bucket[:BUCKET_BYTES_MAX], key[:SLOW_KEY_BYTES_MAX], outcome
                self._slow.append(SlowRequest(*names, began_us // 1000, duration_us // 1000, waited_ms, self.waited_ms))
                if len(self._slow) >= 2 * client.SLOW_ENTRIES_MAX:
                    self._slow = self.slow_requests(client.SLOW_ENTRIES_MAX, now_us // 1000)
            if is_counted and isinstance(response, client.Found | client.Absent):
                continue
            if type(response) is client.KeysServed:
                self._count_keys(kind, response.results, duration_us)
                continue
            kind.outcomes[outcome] += 1
            if outcome not in UNTIMED:
                kind.durations.add(duration_us)
            if type(response) is client.Found and len(response.siblings) > 1:
                self.siblings += 1

    def slow_requests(self, limit: int, now_ms: int) -> list[SlowRequest]:
        """Return up to `limit` requests in order. Half are the slowest of the last hour, and the others the latest."""
        indexes = range(len(self._slow) - 1, -1, -1)
        recent = [index for index in indexes if self._slow[index].began_ms > now_ms - SLOWEST_KEPT_MS]
        slowest = nlargest(limit // 2, recent, key=lambda index: self._slow[index].duration_ms)
        return [self._slow[index] for index in sorted([*dict.fromkeys([*slowest, *indexes])][:limit])]

    def _count_keys(self, tally: Tally, results: Sequence[Any], duration_us: int) -> None:
        for kind, count in Counter(map(type, results)).items():
            if outcome := OUTCOME_NAMES.get(kind):  # A key without a result counts when it arrives alone.
                tally.outcomes[outcome] += count
                if outcome not in UNTIMED:
                    tally.durations.add_many(duration_us, count)
        self.siblings += len([each for each in results if type(each) is client.Found and len(each.siblings) > 1])

    def requests(self) -> tuple[RequestCounts, ...]:
        """Return the statistics of every request type, including types with no requests."""
        tallies = *self._kinds.values(), self._ranges, self._others
        return tuple(RequestCounts(each.name, dict(each.outcomes), each.durations.histogram()) for each in tallies)


def _subject_of(request: Any) -> tuple[str, bytes]:
    """Return the bucket and key of a request. One for several keys has its first key or its prefix."""
    if type(request) in DATA_REQUESTS:
        return request.bucket, request.key
    if type(request) is client.Transact:
        return next(((each.bucket, each.key) for each in request.operations), (request.bucket, b""))
    return request.bucket, request.keys[0] if type(request) in CHUNK_REQUESTS else request.prefix
