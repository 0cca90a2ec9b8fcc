"""Spans for client calls, which are the parents of the nodes' spans. Imported only if tracing is enabled."""

from typing import Any

from msgspec.structs import replace
from opentelemetry import trace
from opentelemetry.trace import Span, SpanKind, TracerProvider

from zdynamo.client.engine.calls import Batch, Call, Submission
from zdynamo.client.engine.outcomes import CLIENT_OUTCOME_NAMES
from zdynamo.common.spans import BUCKET, FAILED, REQUESTS, end, of_key, trace_of
from zdynamo.protocol.client import DataRequest, Transact
from zdynamo.protocol.request_types import REQUEST_TYPES
from zdynamo.protocol.traces import NOT_SAMPLED

MANY = "zdynamo.client.many"
TRANSACT = "zdynamo.client.transact"


class CallSpans:
    """Opens a span for each data request or batch, as a child of the caller's current span."""

    def __init__(self, provider: TracerProvider | None, *, requires_parent_span: bool = False) -> None:
        """Use the global provider if `provider` is None. Optionally trace only under a recording span."""
        self._requires_parent_span = requires_parent_span
        self._tracer = trace.get_tracer("zdynamo", tracer_provider=provider)

    def begin(self, submission: Submission[Any]) -> None:
        """Start a span and add its trace context to the requests. The span ends when the outcome is read."""
        if isinstance(submission, Batch):
            context = self._begin(submission, MANY, {REQUESTS: len(submission.requests)})
            submission.requests = [
                replace(request, trace=context) if isinstance(request, DataRequest) else request
                for request in submission.requests
            ]
        elif isinstance(submission, Call) and isinstance(submission.request, DataRequest):
            request = submission.request
            name = f"zdynamo.client.{REQUEST_TYPES[type(request)].name}"
            context = self._begin(submission, name, of_key(request.bucket, request.key))
            submission.request = replace(request, trace=context)
        elif isinstance(submission, Call) and isinstance(submission.request, Transact):
            attributes = {BUCKET: submission.request.bucket, REQUESTS: len(submission.request.operations)}
            submission.request = replace(submission.request, trace=self._begin(submission, TRANSACT, attributes))

    def cancel(self, submission: Submission[Any]) -> None:
        if isinstance(submission.read, SpanEnd):
            submission.read.cancel()

    def _begin(self, submission: Submission[Any], name: str, attributes: dict[str, Any]) -> bytes:
        if self._requires_parent_span and not trace.get_current_span().is_recording():
            return NOT_SAMPLED
        span = self._tracer.start_span(name, kind=SpanKind.CLIENT, attributes=attributes)
        submission.read = SpanEnd(span, submission.read)
        return trace_of(span)


class SpanEnd:
    """Ends a span on the thread that reads the outcome, so that exporters cannot block the I/O thread."""

    __slots__ = ("_read", "_span")

    def __init__(self, span: Span, read: Any) -> None:
        self._span = span
        self._read = read

    def __call__(self, outcome: Any) -> Any:
        end(self._span, _batch_outcome(outcome) if isinstance(outcome, list) else _outcome(outcome))
        return self._read(outcome)

    def cancel(self) -> None:
        end(self._span, "withdrawn")


def _outcome(outcome: Any) -> str:
    return CLIENT_OUTCOME_NAMES.get(type(outcome), "unexpected")


def _batch_outcome(outcomes: list[Any]) -> str:
    """Return the name of the first failed outcome, or "answered" if none failed."""
    return next((name for name in map(_outcome, outcomes) if name in FAILED), "answered")
