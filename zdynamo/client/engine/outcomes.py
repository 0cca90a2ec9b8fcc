"""How a call can end: with the answer of a node, or for a reason of the client's own; and which error says so."""

from typing import Any, NoReturn, TypeVar

from msgspec import Struct

from zdynamo import errors
from zdynamo.protocol import client as messages

RETRY_AFTER_MS = 50  # when the client itself has too much to do
CLOSED = "the client is closed; a write in flight may or may not have been kept"

T = TypeVar("T")


class DeadlinePassed(Struct, frozen=True):
    """Nobody gave a final answer in time; a write may or may not have been kept, unless there were no attempts."""

    deadline_ms: int
    attempts: int
    last: str  # what the last answer said, "" if there was none


class NoNodeReached(Struct, frozen=True):
    """The request was never sent: every node turned the connection down."""

    addresses: tuple[str, ...]
    problem: str = ""  # if it is not simply that nobody is there


class NothingSent(Struct, frozen=True):
    """The client itself has as much to do as it may; the reason says what to do."""

    reason: str


FULL = NothingSent(
    "this client has as many calls, or bytes of values, in flight as it may: wait for some of them, or use put_many "
    "and get_many, which do"
)
NO_TURN = NothingSent("its turn among many keys had not come when the deadline passed: give the call more time")


class DriverEnded(Struct, frozen=True):
    """Whoever drives the core has ended before the call did; a write may or may not have been kept."""

    error: BaseException


Outcome = messages.ClientAnswer | DeadlinePassed | NoNodeReached | NothingSent | DriverEnded


def context_of(outcome: Outcome) -> bytes:
    """The context that a write ended with. Raises: RequestError, Malformed."""
    if isinstance(outcome, messages.Done):
        return outcome.context
    fail(outcome)


def changed_by(outcome: Outcome) -> bool:
    """Whether a write changed anything. Raises: RequestError, Malformed."""
    return answer_of(outcome, messages.Done).changed


def answer_of(outcome: Outcome, wanted: type[T]) -> T:
    """The outcome, if it is the answer that was asked for. Raises: RequestError, Malformed."""
    if isinstance(outcome, wanted):
        return outcome
    fail(outcome)


def raw_outcome(outcome: Any) -> Any:
    """The outcome itself, for a caller that reads it by itself. Raises: what has ended the driver."""
    if type(outcome) is DriverEnded:
        raise outcome.error
    return outcome


def fail(outcome: Outcome) -> NoReturn:
    """Raise the error that stands for an outcome."""
    match outcome:
        case messages.QuorumNotMet(needed=needed, got=got, reason=reason):
            raise errors.QuorumNotMet(needed, got, reason)
        case messages.ConditionFailed(context=context):
            raise errors.ConditionFailed(context)
        case messages.OutcomeUnknown(needed=needed, got=got):
            raise errors.OutcomeUnknown(needed, got)
        case messages.Overloaded(retry_after_ms=retry_after_ms):
            raise errors.Overloaded(retry_after_ms)
        case NothingSent(reason=reason):
            raise errors.Overloaded(RETRY_AFTER_MS, reason)
        case messages.Refused(reason=reason, denied=("token" | "rights") as denied):
            raise errors.NotAllowed(reason, unknown=denied == "token")
        case messages.Refused(reason=reason, retry=retry):
            raise errors.Refused(reason, retry=retry)
        case DeadlinePassed(deadline_ms=deadline_ms, attempts=0):
            raise errors.DeadlineExceeded(
                f"nothing was sent within {deadline_ms} ms: the client was still connecting, or looking up a host, "
                "give it more time"
            )
        case DeadlinePassed(deadline_ms=deadline_ms, attempts=attempts, last=last):
            said = f"; the last answer was: {last}" if last else ""
            tries = f"{attempts} attempt{'s' * (attempts != 1)}"
            raise errors.DeadlineExceeded(f"no final answer within {deadline_ms} ms in {tries}{said}")
        case NoNodeReached(addresses=addresses, problem=problem):
            places = ", ".join(address.removeprefix("tcp://") for address in addresses)
            raise errors.Unreachable(f"no node could be reached at {places}: {problem or 'is one running there?'}")
        case DriverEnded(error=error):
            raise error
        case other:
            raise errors.Malformed(f"a node answered with {type(other).__name__}, which was not asked for")
