"""Samples of the busiest buckets, keys and clients, for `zdynamo top --keys`.

The driver reports requests and responses only while `Traffic.samples` is not empty, so counting costs nothing at other
times. As in `request_metrics.py`, a request counts on the node that receives it, whether or not it succeeds.
Each key of a chunk or transaction counts as a request.
"""

from collections.abc import Callable, Iterable
from heapq import nlargest
from itertools import chain

from msgspec import Struct

from zdynamo.core.admin.request_metrics import WAITING_MAX
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply
from zdynamo.core.records.record import CLIENT_BYTES
from zdynamo.core.timers import NEVER
from zdynamo.protocol.chunks import requests_of, responses_in
from zdynamo.protocol.client import (
    ChunkRequest,
    ClientAnswer,
    ClientRequest,
    DataRequest,
    Found,
    Get,
    KeysListed,
    KeysSurveyed,
    ListKeys,
    Put,
    Refused,
    SampleTraffic,
    SurveyKeys,
    TrafficCount,
    TrafficSampled,
    Vote,
    value_bytes_in,
)
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX, GROUP_END, group_of
from zdynamo.protocol.request_types import WRITE_REQUESTS
from zdynamo.protocol.transactions import READS, Transact

ROWS_MAX = 256  # Per table. A full table keeps only its leading rows.
LEADERS = ROWS_MAX // 4  # The rows that it keeps for their requests, and as many for their bytes.
SAMPLES_MAX = 4  # Each concurrent sample adds to the cost of every request. Further ones are refused.
DURATION_MS_MAX = 60_000
TOO_MANY_SAMPLES = f"{SAMPLES_MAX} traffic samples are running: stop another zdynamo top --keys, and retry"
WRONG_DURATION = f"the duration of a traffic sample must be from 1 to {DURATION_MS_MAX} ms"

Counted = DataRequest | ListKeys | SurveyKeys
Name = tuple[bytes, ...]


class Row(Struct):
    """The traffic of a name since it entered its table, and upper bounds on its traffic in the whole sample."""

    requests_bound: int
    bytes_bound: int
    gets: int = 0
    puts: int = 0
    size_bytes: int = 0
    latency_us_max: int = 0


class HeavyHitters:
    """A bounded table of the names with the most requests or bytes.

    As in the Space-Saving algorithm, a new row inherits the bounds of the evicted rows, so a name that becomes busy
    late can still displace others. A name with more than 1/`LEADERS` of the requests or bytes is therefore reported.
    """

    def __init__(self) -> None:
        self._rows: dict[Name, Row] = {}
        self._evicted_requests = 0  # This and the next field are the highest bounds of any evicted row.
        self._evicted_bytes = 0

    def add(self, name: Name, *, size_bytes: int, gets: int = 0, puts: int = 0, latency_us: int = 0) -> None:
        row = self._rows.get(name)
        if row is None:
            if len(self._rows) >= ROWS_MAX:
                self._evict()
            row = self._rows[name] = Row(self._evicted_requests, self._evicted_bytes)
        row.requests_bound += gets + puts
        row.bytes_bound += size_bytes
        row.gets += gets
        row.puts += puts
        row.size_bytes += size_bytes
        row.latency_us_max = max(row.latency_us_max, latency_us)

    def counts(self) -> tuple[TrafficCount, ...]:
        rows = self._rows.items()
        return tuple(TrafficCount(name, row.gets, row.puts, row.size_bytes, row.latency_us_max) for name, row in rows)

    def _evict(self) -> None:
        rows = self._rows
        leaders = nlargest(LEADERS, rows, key=lambda name: rows[name].requests_bound)
        leaders += nlargest(LEADERS, rows, key=lambda name: rows[name].bytes_bound)
        for name in rows.keys() - leaders:
            evicted = rows.pop(name)
            self._evicted_requests = max(self._evicted_requests, evicted.requests_bound)
            self._evicted_bytes = max(self._evicted_bytes, evicted.bytes_bound)


class Sample:
    """The tables of one `SampleTraffic` request."""

    def __init__(
        self, requester: bytes, request: SampleTraffic, began_ms: int, key_bytes_max: int, grouped: frozenset[bytes]
    ) -> None:
        self.ends_at_ms = began_ms + request.duration_ms
        self._requester = requester
        self._request = request.request
        self._only = None if request.only is None else frozenset(request.only)
        self._began_ms = began_ms
        self._key_bytes_max = key_bytes_max
        self._grouped = grouped
        self._buckets = HeavyHitters()
        self._keys = HeavyHitters()
        self._clients = HeavyHitters()
        self._waiting: dict[bytes, tuple[list[tuple[HeavyHitters, Name]], int]] = {}  # Rows and start, by request ID.

    def on_request(self, request: Counted, client: Name, began_us: int) -> None:
        """Count a request. It has not been validated, so its names are truncated."""
        if self._only is not None and request.bucket not in self._only:
            return
        bucket = request.bucket.encode()[:BUCKET_BYTES_MAX]
        rows = [(self._buckets, (bucket,)), (self._clients, client)]
        if isinstance(request, DataRequest):
            key = request.key[: self._key_bytes_max]
            rows.append((self._keys, (bucket, key)))
            if bucket in self._grouped and group_of(key) != key:  # A group can be busy although none of its keys is.
                rows.append((self._keys, (bucket, group_of(key))))
        elif bucket in self._grouped and GROUP_END in request.prefix:
            rows.append((self._keys, (bucket, group_of(request.prefix[: self._key_bytes_max]))))
        is_put = type(request) in WRITE_REQUESTS
        is_get = not is_put and not (type(request) is Get and request.follows_vote)  # A direct read counts once.
        for table, name in rows:
            table.add(name, size_bytes=len(getattr(request, "value", b"")), gets=is_get, puts=is_put)
        self._waiting[request.request] = rows, began_us
        if len(self._waiting) > WAITING_MAX:
            del self._waiting[next(iter(self._waiting))]

    def on_response(self, response: ClientAnswer, now_us: int) -> None:
        """Add the size and the latency of a response, if its request was counted."""
        if waiting := self._waiting.pop(response.request, None):
            rows, began_us = waiting
            size_bytes = _size_of(response)
            for table, name in rows:
                table.add(name, size_bytes=size_bytes, latency_us=now_us - began_us)

    def reply(self, now_ms: int) -> Reply:
        tables = self._buckets.counts(), self._keys.counts(), self._clients.counts()
        return Reply(self._requester, TrafficSampled(self._request, now_ms - self._began_ms, *tables))


class Traffic(Service):
    """Runs each requested sample for its duration, and then responds with its tables."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self.samples: list[Sample] = []
        self._timer = context.timers.add(self._on_timer)

    def handlers(self) -> Handlers:
        return {SampleTraffic: self._begin}

    def on_requests(
        self, requests: Iterable[ClientRequest], address: str, token_name: Callable[[bytes], str], began_us: int
    ) -> None:
        """Count the requests that arrived from an IP address at `began_us`."""
        for request in chain.from_iterable(map(_requests_in, requests)):
            if isinstance(request, Counted):
                client_id = request.request[:CLIENT_BYTES].hex()
                client = address.encode(), client_id.encode(), token_name(request.token).encode()
                for sample in self.samples:
                    sample.on_request(request, client, began_us)

    def on_responses(self, responses: Iterable[ClientAnswer], now_us: int) -> None:
        for response in chain.from_iterable(map(responses_in, responses)):
            for sample in self.samples:
                sample.on_response(response, now_us)

    def _begin(self, client: bytes, request: SampleTraffic) -> list[Effect]:
        if not 0 < request.duration_ms <= DURATION_MS_MAX:
            return [Reply(client, Refused.invalid(request.request, WRONG_DURATION))]
        if len(self.samples) >= SAMPLES_MAX:
            return [Reply(client, Refused(request.request, TOO_MANY_SAMPLES, retry=True))]
        sample = Sample(client, request, self._step.now_ms, self._limits.key_bytes_max, self._placement.grouped)
        self.samples.append(sample)
        self._timer.by(sample.ends_at_ms)
        return []

    def _on_timer(self) -> list[Effect]:
        ended = [sample for sample in self.samples if sample.ends_at_ms <= self._step.now_ms]
        self.samples = [sample for sample in self.samples if sample not in ended]
        self._timer.set(min((sample.ends_at_ms for sample in self.samples), default=NEVER))
        return [sample.reply(self._step.now_ms) for sample in ended]


def _requests_in(request: ClientRequest) -> Iterable[ClientRequest]:
    """Return a request of the same kind and size for each key."""
    if type(request) is not Transact:
        return requests_of(request) if isinstance(request, ChunkRequest) else [request]
    return (
        Get(request.request, "", 0, each.bucket, each.key, token=request.token)
        if each.operation in READS
        else Put(request.request, "", 0, each.bucket, each.key, each.value, "", token=request.token)
        for each in request.operations
    )


def _size_of(response: ClientAnswer) -> int:
    """Return the bytes of the values and listed keys in a response."""
    result = response.result if type(response) is Vote else response
    if type(result) is Found:
        return value_bytes_in([result])
    if type(result) is KeysSurveyed:
        size = sum([len(key) for _, keys in result.partitions for key in keys])
    elif type(result) is KeysListed:
        size = sum(map(len, result.keys)) + result.value_bytes
    else:
        return 0
    return size + value_bytes_in(dict(result.found).values())
