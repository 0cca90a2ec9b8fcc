"""The log of slow and failed calls. It names outcomes, but never quotes a message, which could contain a key."""

import logging
from collections.abc import Callable
from typing import Any

from zdynamo.client.engine.calls import Attempt
from zdynamo.client.engine.events import Report
from zdynamo.common.system.addresses import endpoint
from zdynamo.protocol.client import Topology
from zdynamo.protocol.request_types import OUTCOME_NAMES, method_of

LOGGER = logging.getLogger("zdynamo.calls")
INTERVAL_MS = 10_000  # In each, a process logs one slow and one failed call for each node, and counts the others.
LINE = (
    "%(problem)s %(operation)s in bucket %(bucket)r: %(outcome)s after %(duration_ms)d ms; attempts: %(attempts)s; "
    "suppressed since the previous line: %(suppressed)d"
)

CallLogger = Callable[[dict[str, Any]], None]


def log_call(fields: dict[str, Any]) -> None:
    LOGGER.warning(LINE, fields)


class CallLog:
    """Describes reports, within a rate limit. It has no lock, so a race between clients can only miscount them."""

    def __init__(self) -> None:
        self._logged: set[tuple[str, bool]] = set()
        self._interval_ends_at_ms = 0
        self._suppressed = 0

    def fields_of(self, report: Report, topology: Topology | None, now_ms: int) -> dict[str, Any] | None:
        """Return the fields of a report's line, or None if it is suppressed."""
        if now_ms >= self._interval_ends_at_ms:
            self._interval_ends_at_ms = now_ms + INTERVAL_MS
            self._logged = set()
        call = report.call
        slowest = max(call.attempts, key=lambda attempt: _duration_ms(attempt, now_ms), default=None)
        subject = (slowest.link.address if slowest else "", report.has_failed)
        if subject in self._logged:
            self._suppressed += 1
            return None
        self._logged.add(subject)
        suppressed, self._suppressed = self._suppressed, 0
        members = topology.members if topology else ()
        names = {endpoint(member.record.addresses.client): member.record.name for member in members}
        return {
            "problem": "failed" if report.has_failed else "slow",
            "operation": method_of(call.request),
            "bucket": call.request.bucket,  # type: ignore[union-attr]
            "outcome": report.outcome,
            "duration_ms": report.duration_ms,
            "attempts": ", ".join(_describe(attempt, names, now_ms) for attempt in call.attempts) or "none",
            "suppressed": suppressed,
        }


PROCESS_LOG = CallLog()  # A limit for each client would not restrain a program that creates one for each request.


def _describe(attempt: Attempt, names: dict[str, str], now_ms: int) -> str:
    node = names.get(attempt.link.address, attempt.link.address)
    if attempt.response is None:
        outcome = "unanswered" if attempt.is_pending else "disconnected"
    else:
        outcome = OUTCOME_NAMES.get(type(attempt.response), "answered")
    kind = "" if attempt.kind == "first" else f" ({attempt.kind})"
    return f"node {node} {outcome} after {_duration_ms(attempt, now_ms)} ms{kind}"


def _duration_ms(attempt: Attempt, now_ms: int) -> int:
    return (now_ms if attempt.is_pending else attempt.ended_at_ms) - attempt.sent_at_ms
