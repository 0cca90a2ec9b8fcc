"""Spans for traced requests, on coordinators and replicas.

Tracing runs in the process thread, outside the core. A request that carries a trace context or is sampled gets a span,
indexed by its origin. Messages sent for that request carry the span's context.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from msgspec.structs import replace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import Span, SpanKind

from zdynamo.common.spans import (
    ATTEMPT,
    BUCKET,
    FAILED,
    GOT,
    KEY_HASH,
    NEEDED,
    NODE,
    REASON,
    REQUESTS,
    SIBLINGS,
    Attributes,
    R,
    W,
    end,
    of_key,
    parent_of,
    trace_of,
)
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.pending import Origin
from zdynamo.protocol.client import (
    ChunkRequest,
    ClientAnswer,
    ClientRequest,
    DataRequest,
    Found,
    KeysServed,
    Modify,
    Mutate,
    OutcomeUnknown,
    Put,
    QuorumNotMet,
    Vote,
    WriteRequest,
)
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import hash_of_storage_key
from zdynamo.protocol.peer import (
    FetchReplica,
    Forward,
    Forwarded,
    Frame,
    ReplicaFetched,
    ReplicaRefused,
    ReplicaStored,
    StoreHint,
    StoreReplica,
)
from zdynamo.protocol.request_types import OUTCOME_NAMES, REQUEST_TYPES
from zdynamo.protocol.steps import KeyStep, StepResponse
from zdynamo.protocol.traces import is_context, is_sampled
from zdynamo.protocol.transactions import Transact

Traced = DataRequest | ChunkRequest | Transact
OPEN_MAX = 4_096  # Maximum number of open spans. Further requests are not traced.
EXPIRY_INTERVAL_MS = 1_000  # Interval between scans for expired spans.
DEADLINE_MS_MAX = 60_000  # Maximum lifetime of a span, regardless of the request's deadline.

REPLICA_SPAN_NAMES: dict[type, str] = {
    StoreReplica: "zdynamo.replica.store",
    FetchReplica: "zdynamo.replica.fetch",
    StoreHint: "zdynamo.replica.store_hint",
}
PEER_REQUESTS = (StoreReplica, FetchReplica, StoreHint, Forward)
REPLICA_OUTCOMES: dict[type, str] = {ReplicaStored: "stored", ReplicaFetched: "fetched", ReplicaRefused: "refused"}
UNANSWERED = "unanswered"

RequestKey = tuple[Origin, bytes]  # The request's origin and the ID that the client assigned.
ReplicaKey = tuple[NodeId, int]  # The requesting peer and its request number.
SpanKey = RequestKey | ReplicaKey
ReplicaResponse = ReplicaStored | ReplicaFetched | ReplicaRefused
Traces = dict[int, bytes]  # Trace contexts by outgoing request number.


class OpenSpan(NamedTuple):
    """A span that has not ended."""

    span: Span
    trace: bytes
    due_ms: int  # When the span expires.


class Tracer:
    """The open spans of one node."""

    def __init__(
        self,
        provider: TracerProvider,
        *,
        node: str,
        sample_ratio: float,
        random: Callable[[], float],
        request_of: Callable[[int], RequestKey | None],
    ) -> None:
        """Create a tracer for the named node.

        `random` returns a random number in [0, 1). `request_of` maps an operation number to the request that it serves.
        """
        self._tracer = provider.get_tracer("zdynamo")
        self._node = node
        self._sample_ratio = sample_ratio
        self._random = random
        self._request_of = request_of
        self._spans: dict[SpanKey, OpenSpan] = {}
        self._expire_at_ms = 0

    def on_requests(self, client: bytes, requests: list[ClientRequest], now_ms: int) -> None:
        """Open spans for a client's requests. Call this before stepping the node with them.

        Requests sampled here are replaced in the list by copies with a trace context, which marks them as traced.
        """
        for index, request in enumerate(requests):
            if not isinstance(request, Traced):
                continue
            trace = request.trace
            if is_sampled(trace) if is_context(trace) else self._random() < self._sample_ratio:
                context = self._open_request((client, request.request), request, trace, request.deadline_ms, now_ms)
                if not is_context(trace) and context:
                    requests[index] = replace(request, trace=context)

    def on_frame(self, frame: Frame, now_ms: int) -> None:
        """Open spans for a peer's requests. Call this before stepping the node with the frame."""
        traces = {number: trace for number, trace in frame.traces if is_context(trace) and is_sampled(trace)}
        for message in frame.messages if traces else ():
            if not isinstance(message, PEER_REQUESTS) or message.request not in traces:
                continue
            trace = traces[message.request]
            if isinstance(message, Forward):
                if type(message.message) is KeyStep:  # No node attaches a trace to a step.
                    continue
                key = ((frame.sender, message.request), message.message.request)
                self._open_request(key, message.message, trace, message.deadline_ms, now_ms)
                continue
            attributes: Attributes = {KEY_HASH: f"{hash_of_storage_key(message.key):016x}"}
            replica_key = (frame.sender, message.request)
            self._open(replica_key, REPLICA_SPAN_NAMES[type(message)], attributes, trace, message.deadline_ms, now_ms)

    def on_effects(self, effects: list[Effect]) -> Traces:
        """End the spans of completed requests, and return the trace contexts for outgoing requests.

        Call this immediately before executing the effects.
        """
        if not self._spans:
            return {}
        traces = self._outgoing_traces(effects)  # First, because a request may start and complete in one iteration.
        for effect in effects:
            if type(effect) is Reply:
                if response := effect.answer.result if type(effect.answer) is Vote else effect.answer:
                    self._end((effect.client, response.request), response)
            elif type(effect) is Send and type(effect.message) is Forwarded:
                if not isinstance(relayed := effect.message.answer, StepResponse):
                    self._end(((effect.to, effect.message.request), relayed.request), relayed)
            elif type(effect) is Send and isinstance(effect.message, ReplicaResponse):
                self._end((effect.to, effect.message.request), effect.message)
        return traces

    def attach(self, frame: Frame, traces: Traces) -> Frame:
        """Return the frame with the contexts of its traced messages attached."""
        contexts = tuple(
            (message.request, traces[message.request])
            for message in frame.messages
            if isinstance(message, PEER_REQUESTS) and message.request in traces
        )
        return replace(frame, traces=contexts) if contexts else frame

    def expire(self, now_ms: int) -> None:
        """End the spans of requests that reached their deadline without a response. Call this periodically."""
        if now_ms >= self._expire_at_ms:
            self._expire_at_ms = now_ms + EXPIRY_INTERVAL_MS
            self._end_unanswered(now_ms)

    def close(self) -> None:
        """End all spans."""
        self._end_unanswered(inf)

    def _open_request(self, key: RequestKey, request: Traced, trace: bytes, deadline_ms: int, now_ms: int) -> bytes:
        """Open a span for a client request. Return its context, or empty bytes if no span was opened."""
        name = f"zdynamo.{REQUEST_TYPES[type(request)].name}"
        if isinstance(request, ChunkRequest | Transact):
            count = len(request.operations if isinstance(request, Transact) else request.keys)
            return self._open(key, name, {BUCKET: request.bucket, REQUESTS: count}, trace, deadline_ms, now_ms)
        attributes = of_key(request.bucket, request.key)
        if isinstance(request, WriteRequest):
            attributes[ATTEMPT] = request.attempt
            if not isinstance(request, Mutate) and request.w:
                attributes[W] = request.w
        if not isinstance(request, Put | Mutate | Modify) and request.r:
            attributes[R] = request.r
        return self._open(key, name, attributes, trace, deadline_ms, now_ms)

    def _open(
        self, key: SpanKey, name: str, attributes: Attributes, trace: bytes, deadline_ms: int, now_ms: int
    ) -> bytes:
        if len(self._spans) >= OPEN_MAX:
            return b""
        span = self._tracer.start_span(name, parent_of(trace), SpanKind.SERVER, {NODE: self._node, **attributes})
        context = trace_of(span)
        if not span.is_recording() or not context:  # OpenTelemetry is disabled by its environment variable.
            return b""
        if key in self._spans:  # An earlier attempt, which gets no separate response.
            end(self._spans[key].span, UNANSWERED)
        self._spans[key] = OpenSpan(span, context, now_ms + min(max(deadline_ms, 0), DEADLINE_MS_MAX))
        return context

    def _outgoing_traces(self, effects: list[Effect]) -> Traces:
        traces: Traces = {}
        request_of, spans, last = self._request_of, self._spans, 0
        for effect in effects:
            if type(effect) is Send and isinstance(effect.message, PEER_REQUESTS):
                number = effect.message.request
                if number == last:  # The same request is sent to several peers consecutively.
                    continue
                last = number
                opened = spans.get(request_of(number))  # type: ignore[arg-type]
                if opened is not None:
                    traces[number] = opened.trace
        return traces

    def _end(self, key: SpanKey, response: ClientAnswer | ReplicaResponse) -> None:
        opened = self._spans.pop(key, None)
        if opened is not None:
            if type(response) is KeysServed:  # A chunk has the outcome of its first failed key.
                failures = (each for each in response.results if each and OUTCOME_NAMES[type(each)] in FAILED)
                response = next(failures, response)
            _record_response(opened.span, response)
            end(opened.span, OUTCOME_NAMES.get(type(response)) or REPLICA_OUTCOMES.get(type(response), UNANSWERED))

    def _end_unanswered(self, until_ms: float) -> None:
        """End the spans that expire at or before `until_ms`."""
        for key in [key for key, opened in self._spans.items() if opened.due_ms <= until_ms]:
            end(self._spans.pop(key).span, UNANSWERED)


def _record_response(span: Span, response: ClientAnswer | ReplicaResponse) -> None:
    if isinstance(response, QuorumNotMet | OutcomeUnknown):
        span.set_attributes({NEEDED: response.needed, GOT: response.got})
    elif isinstance(response, ReplicaRefused):
        span.set_attribute(REASON, response.reason)
    elif isinstance(response, Found) and len(response.siblings) > 1:
        span.set_attribute(SIBLINGS, len(response.siblings))
