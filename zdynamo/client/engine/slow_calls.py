"""Decides which finished calls are reported: those that the cluster failed, and those that a node kept waiting.

A hedge usually completes a call long before its first node counts as slow. That node is still worth naming, so the
report then waits until the node has responded, which cancels it, or has been silent for too long.
"""

from typing import Any

from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.direct_reads import BATCH_MAX
from zdynamo.client.engine.events import Effect, Report
from zdynamo.client.engine.health import HealthMonitor
from zdynamo.client.engine.outcomes import CLIENT_OUTCOME_NAMES, Outcome, is_unavailable
from zdynamo.client.engine.routing import Link
from zdynamo.client.engine.timers import Timers
from zdynamo.protocol.client import ClientAnswer, Overloaded, Refused, Stale

UNSENT_FACTOR = 4  # Multiplies the limit for a call's whole duration, because connecting takes several round trips.


class SlowCalls:
    """Reports calls that access keys. A call or an attempt is slow after `HealthMonitor.silence_ms`."""

    def __init__(self, health: HealthMonitor, timers: Timers, *, is_enabled: bool) -> None:
        self._health = health
        self._timers = timers
        self._is_enabled = is_enabled
        self._postponed: dict[bytes, Report] = {}  # By request ID, for at most `silence_ms`.

    def on_finished(self, call: Call[Any], outcome: Outcome, now_ms: int) -> list[Effect]:
        if not (self._is_enabled and call.weight) or call.is_replaced:
            return []
        duration_ms = now_ms - min(call.started_at_ms, call.due_ms - call.deadline_ms)  # Progress postpones `due_ms`.
        report = Report(call, CLIENT_OUTCOME_NAMES.get(type(outcome), "unexpected"), duration_ms, _is_failure(outcome))
        # Flow control lets bulk work queue at the nodes, so its duration shows no fault.
        is_bulk = call.is_tracked or (call.batch and len(call.batch.requests) > BATCH_MAX)
        if report.has_failed or (not is_bulk and self._is_slow(call, duration_ms, now_ms)):
            return [report]
        if unanswered := [attempt for attempt in call.attempts if attempt.is_pending]:
            self._postponed[call.id] = report
            self._timers.wake(report, unanswered[-1].sent_at_ms + self._health.silence_ms)
        return []

    def on_late_response(self, link: Link, response: ClientAnswer, now_ms: int) -> None:
        if report := self._postponed.get(response.request):
            report.call.record_response(link, response, now_ms)

    def on_timer(self, report: Report) -> list[Effect]:
        self._postponed.pop(report.call.id, None)
        return [report] if any(attempt.is_pending for attempt in report.call.attempts) else []

    def _is_slow(self, call: Call[Any], duration_ms: int, now_ms: int) -> bool:
        since_sent_ms = now_ms - call.attempts[0].sent_at_ms if call.attempts else 0
        return since_sent_ms >= self._health.silence_ms or duration_ms >= UNSENT_FACTOR * self._health.silence_ms


def _is_failure(outcome: Outcome) -> bool:
    """Return False for a result of the request itself, such as a failed condition or an invalid argument."""
    is_temporary = isinstance(outcome, Overloaded | Stale) or (isinstance(outcome, Refused) and outcome.retry)
    return is_temporary or is_unavailable(outcome)
