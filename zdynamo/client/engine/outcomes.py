"""Call outcomes, from a node or from the client itself, and their conversion to exceptions."""

from typing import Any, NoReturn, TypeGuard, TypeVar

from msgspec import Struct

from zdynamo import errors
from zdynamo.common.plurals import counted
from zdynamo.protocol import client as messages
from zdynamo.protocol.linearizable import version_in
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.request_types import OUTCOME_NAMES

RETRY_AFTER_MS = 50  # The suggested delay when the client itself is overloaded.
CLOSED = "the client is closed; a write in flight may or may not have been stored"
IO_ERROR = "an unexpected {} interrupted the client's I/O (see its log)"
NO_TTL_TO_KEEP = "the key has no value whose TTL could be kept, so nothing was written: to create it, specify a TTL"
STALE = "the write was not applied because newer writes of the key kept overtaking it: retry with a longer deadline"

T = TypeVar("T")


class DeadlinePassed(Struct, frozen=True):
    """No final response arrived in time. Unless `attempts` is zero, a write may have been stored."""

    deadline_ms: int
    attempts: int
    last: str  # A summary of the last response, if any.
    is_read: bool = False
    started_late: bool = False  # The deadline had passed when the core received the call.


class NoNodeReached(Struct, frozen=True):
    """The request was never sent, because connecting to every node failed."""

    addresses: tuple[str, ...]
    problem: str = ""  # The cause, if more specific than an unreachable address.


class NothingSent(Struct, frozen=True):
    """Flow control refused the request. `reason` includes the remedy."""

    reason: str


FULL = NothingSent(
    "this client is at its limit of unfinished calls or bytes; wait for some to complete, or use put_many "
    "and get_many, which have no such limit"
)
NOT_STARTED = NothingSent(
    "the request was not sent because this client has more work than the cluster can finish within the deadline; "
    "send fewer requests at a time, or increase the deadline"
)
NO_PROGRESS = NothingSent(
    "the request was not sent because the requests before it made no progress within the deadline; "
    "check the cluster's status, or increase the client's deadline"
)
BLOCKED = NothingSent(
    "the request was not sent because this thread's earlier submitted writes of the key did not finish within the "
    "deadline; wait for their futures, check the cluster's status, or increase the deadline"
)


class Undecided(Struct, frozen=True):
    """A chunk has decided none of its keys, which continue in other calls. No caller receives this."""


UNDECIDED = Undecided()


class IoFailed(Struct, frozen=True):
    """An unexpected error in the client's I/O interrupted the request. The client remains usable."""

    cause: str
    may_be_applied: bool


class DriverEnded(Struct, frozen=True):
    """The client was closed, or its I/O thread cannot run. A write may or may not have been stored."""

    error: BaseException


Outcome = messages.ClientAnswer | DeadlinePassed | NoNodeReached | NothingSent | Undecided | IoFailed | DriverEnded
CLIENT_OUTCOME_NAMES: dict[type, str] = {
    **OUTCOME_NAMES,
    DeadlinePassed: "deadline_exceeded",
    NoNodeReached: "unreachable",
    NothingSent: "overloaded",
    Undecided: "undecided",
    IoFailed: "failed",
    DriverEnded: "failed",
}


def is_unavailable(outcome: Outcome | None) -> bool:
    """Return True if the cluster could not serve a valid request, for another reason than load shedding."""
    if isinstance(outcome, messages.Refused):
        return outcome.retry and outcome.cause is not RefusalCause.LATE
    return isinstance(outcome, DeadlinePassed | NoNodeReached | messages.QuorumNotMet | messages.OutcomeUnknown)


def context_of(outcome: Outcome) -> bytes:
    """Return the context of a successful write. Raises: RequestError, Malformed."""
    if isinstance(outcome, messages.Done):
        return outcome.context
    fail(outcome)


def lacks_ttl_to_keep(outcome: object, put: messages.Put) -> TypeGuard[messages.ConditionFailed]:
    """Return True if a put has failed the only condition that it can have without naming one."""
    return type(outcome) is messages.ConditionFailed and not (put.context or put.condition)


def context_of_put(put: messages.Put, outcome: Outcome) -> bytes:
    """Like `context_of`, but explain why a put that keeps the TTL has failed."""
    if lacks_ttl_to_keep(outcome, put):
        raise errors.ConditionFailed(outcome.context, version=version_in(outcome.context), reason=NO_TTL_TO_KEEP)
    return context_of(outcome)


def changed_by(outcome: Outcome) -> bool:
    """Return True if the write changed anything. Raises: RequestError, Malformed."""
    return answer_of(outcome, messages.Done).changed


def answer_of(outcome: Outcome, expected: type[T]) -> T:
    """Return the outcome if it has the type `expected`. Raises: RequestError, Malformed."""
    if isinstance(outcome, expected):
        return outcome
    fail(outcome)


def raw_outcome(outcome: Any) -> Any:
    """Return the outcome unchanged, even a failure. Raise only the error of `DriverEnded`."""
    if type(outcome) is DriverEnded:
        raise outcome.error
    return outcome


def fail(outcome: Outcome) -> NoReturn:
    """Raise the exception that corresponds to an outcome."""
    match outcome:
        case messages.QuorumNotMet(needed=needed, got=got, reason=reason):
            raise errors.QuorumNotMet(needed, got, reason)
        case messages.ConditionFailed(context=context):
            raise errors.ConditionFailed(context, version=version_in(context))
        case messages.WrongType(reason=reason):
            raise errors.WrongType(reason)
        case messages.IdempotencyKeyReused(reason=reason):
            raise errors.IdempotencyKeyReused(reason)
        case messages.Stale():
            raise errors.Refused(STALE, retry=True)
        case messages.OutcomeUnknown(needed=needed, got=got, reason=reason):
            raise errors.OutcomeUnknown(needed, got, detail=reason)
        case messages.Overloaded(retry_after_ms=retry_after_ms):
            raise errors.Overloaded(retry_after_ms)
        case NothingSent(reason=reason):
            raise errors.Overloaded(RETRY_AFTER_MS, reason)
        case messages.Refused() as refusal:
            raise _refusal_error(refusal)
        case DeadlinePassed():
            raise _deadline_error(outcome)
        case NoNodeReached(addresses=addresses, problem=problem):
            places = ", ".join(address.removeprefix("tcp://") for address in addresses)
            advice = problem or "check that a node is running"
            unreachable = errors.Unreachable(f"no node could be reached at {places}: {advice}")
            unreachable._is_unexplained = not problem
            raise unreachable
        case IoFailed(cause=cause, may_be_applied=True):
            raise errors.OutcomeUnknown(needed=1, got=0, reason=f"{IO_ERROR.format(cause)}: read before retrying")
        case IoFailed(cause=cause):
            raise errors.Refused(f"{IO_ERROR.format(cause)}: try again", retry=True)
        case DriverEnded(error=error):
            raise error
        case other:
            raise errors.Malformed(f"a node sent an unexpected {type(other).__name__} response")


def _refusal_error(refusal: messages.Refused) -> errors.Refused:
    if refusal.denied:
        return errors.NotAllowed(refusal.reason, unknown=refusal.denied == "token")
    if refusal.cause in (RefusalCause.INVALID_ARGUMENT, RefusalCause.INVALID_DEADLINE) and not refusal.retry:
        return errors.InvalidArgument(refusal.reason)
    error = errors.Refused(refusal.reason, retry=refusal.retry)
    error._cause = refusal.cause
    return error


def _deadline_error(passed: DeadlinePassed) -> errors.DeadlineExceeded:
    if passed.started_late:
        return errors.DeadlineExceeded(
            f"nothing was sent within {passed.deadline_ms} ms because this process was busy: avoid blocking its event "
            "loop, start fewer calls at a time, or increase the deadline",
            may_be_applied=False,
        )
    if not passed.attempts:
        return errors.DeadlineExceeded(
            f"nothing was sent within {passed.deadline_ms} ms because the client was still connecting or resolving "
            "a host: check that the address is a node's client port, or increase the deadline",
            may_be_applied=False,
        )
    detail = f"; the last response was: {passed.last}" if passed.last else ""
    tries = counted(passed.attempts, "attempt")
    return errors.DeadlineExceeded(
        f"the request timed out after {passed.deadline_ms} ms and {tries}{detail}", may_be_applied=not passed.is_read
    )
