"""What went wrong, as an answer: one shape for all errors, and one table from errors to statuses.

A status says what is known of a write. 4xx and 503: nothing was written. 504: it may or may not be kept.
"""

import re
from collections.abc import Callable
from typing import Any

from starlette.responses import Response

from zdynamo import errors
from zdynamo.admin.json_values import encode_context
from zdynamo.http.framework.responses import JsonResponse

CONTEXT = "zdynamo-context"
EXPIRES = "zdynamo-expires-ms"  # milliseconds since 1970; without it never
BUSY_RETRY_MS = 1_000  # when this process has too much to do, or the cluster does not say how long it takes


class Problem(Exception):
    """An answer that is not what was asked for; the message is one line that says what to do."""

    def __init__(self, status: int, code: str, message: str, *, headers: dict[str, str] | None = None, **more: Any):
        super().__init__(message)
        self.status = status
        self.headers = headers or {}
        self.error = {"code": code, "message": " ".join(message.split()), **more}

    def response(self) -> Response:
        return JsonResponse({"error": self.error}, self.status, self.headers)


def malformed(message: str) -> Problem:
    return Problem(400, "malformed", message)


def at_place(error: Exception, body: bytes) -> str:
    """What a decoder says is wrong with JSON, with line and column in place of its byte."""

    def place(found: re.Match[str]) -> str:
        lines = body[: int(found[1])].split(b"\n")
        return f"(line {len(lines)}, column {len(lines[-1]) + 1})"

    return re.sub(r"\(byte (\d+)\)", place, str(error))


def absent(context: bytes) -> Problem:
    """No value under a key; the context covers a tombstone where there is one."""
    message, word = "there is no value under this key", encode_context(context)
    if not word:  # a delete that found nothing has none
        return Problem(404, "absent", message)
    return Problem(404, "absent", message, headers={CONTEXT: word}, context=word)


def busy(message: str, retry_after_ms: int = BUSY_RETRY_MS) -> Problem:
    return later("overloaded", message, retry_after_ms, status=429)


def denied(message: str) -> Problem:
    """Return a 401. The Basic challenge makes browsers prompt for the token as a password."""
    challenges = 'Basic realm="zdynamo", charset="UTF-8", Bearer realm="zdynamo"'
    return Problem(401, "token", message, headers={"www-authenticate": challenges})


def _not_allowed(error: errors.NotAllowed) -> Problem:
    return denied(str(error)) if error.unknown else Problem(403, "rights", str(error))


def cut_off(*, reading: bool) -> Problem:
    """A request that this process does not finish, since it is told to end."""
    if reading:
        return Problem(503, "stopping", "this process is ending: ask again, or another node")
    message = (
        "this process is ending before the outcome is known: the write may or may not be kept, read before you retry"
    )
    return Problem(504, "outcome_unknown", message)


def later(code: str, message: str, retry_after_ms: int = BUSY_RETRY_MS, *, status: int = 503) -> Problem:
    """A problem that passes by itself."""
    seconds = str(-(-retry_after_ms // 1000) or 1)
    return Problem(status, code, message, headers={"retry-after": seconds}, retry_after_ms=retry_after_ms)


def _refused(error: errors.Refused) -> Problem:
    """A refusal for good, or for now, such as by a cluster that is forming."""
    if error.retry:
        return later("refused_for_now", str(error))
    return Problem(400, "refused", str(error))


def condition_failed(context: bytes) -> Problem:
    """Return a 412 with the key's current context."""
    message, word = str(errors.ConditionFailed(context)), encode_context(context)
    return Problem(412, "condition_failed", message, headers={CONTEXT: word}, context=word)


TABLE: dict[type[Exception], Callable[[Any], Problem]] = {
    errors.QuorumNotMet: lambda error: Problem(
        503, "quorum_not_met", str(error), needed=error.needed, got=error.got, reason=error.reason
    ),
    errors.OutcomeUnknown: lambda error: Problem(
        504, "outcome_unknown", str(error), needed=error.needed, got=error.got
    ),
    errors.DeadlineExceeded: lambda error: Problem(504, "deadline_exceeded", str(error)),
    errors.ConditionFailed: lambda error: condition_failed(error.context),
    errors.Overloaded: lambda error: busy(str(error), error.retry_after_ms),
    errors.NotAllowed: _not_allowed,
    errors.Refused: _refused,
    errors.Unreachable: lambda error: Problem(503, "unreachable", str(error)),
    errors.MergeFunctionError: lambda error: Problem(500, "merge_function", str(error)),
    errors.Malformed: lambda error: Problem(500, "stored_malformed", str(error)),
    errors.RequestError: lambda error: Problem(503, "stopping", str(error)),
}


def problem_of(error: errors.ZdynamoError) -> Problem:
    """An error as an answer, by the most exact entry of the table."""
    return next(TABLE[kind](error) for kind in type(error).__mro__ if kind in TABLE)
