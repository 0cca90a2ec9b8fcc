"""Converts failed requests to Redis errors. Every code except UNKNOWN guarantees that nothing was written."""

import asyncio
from functools import lru_cache

from zdynamo.client.engine.outcomes import Outcome, fail
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.security.tokens import claimed_grant
from zdynamo.errors import InvalidArgument, NotAllowed, Overloaded, Refused, RequestError
from zdynamo.gateways.redis.replies import CommandError, Denial, Refusal, Unavailable
from zdynamo.protocol.refusals import RefusalCause

OVERLOADED = b"TRYAGAIN the cluster or this gateway is overloaded: send fewer concurrent commands"
CLAIMS_MAX = 1_024  # Cached pairs of a token and a bucket. Beyond that, tokens are decoded again.


def failure_of(error: RequestError, bucket: str = "") -> CommandError:
    """Return the Redis error for a failed request. Pass the bucket of a `Mutate`, which needs a linearizable one."""
    if error.may_be_applied:
        return unknown(str(error).removeprefix("outcome unknown: "))
    return read_failure_of(error, bucket)


def read_failure_of(error: RequestError, bucket: str = "") -> CommandError:
    """Like `failure_of`, for a request that cannot have written anything."""
    reason = str(error)
    if isinstance(error, NotAllowed):
        return CommandError(f"{'WRONGPASS' if error.unknown else 'NOPERM'} {reason}", counted_as="denied")
    if isinstance(error, Overloaded):  # Its own remedy is for Python programs.
        return CommandError(OVERLOADED, failure="overloaded")
    if isinstance(error, Refused) and error._cause == RefusalCause.DISK_FULL:
        return CommandError(f"OOM {reason}", counted_as="unavailable")
    if isinstance(error, Refused) and error._cause == RefusalCause.NOT_LINEARIZABLE:
        return unusable_bucket(bucket)
    return Refusal(f"ERR {reason}") if is_invalid(error) else Unavailable(f"TRYAGAIN {reason}")


def is_invalid(error: RequestError) -> bool:
    """Return True if the cluster refused the request itself, for example because of the size of its value."""
    return isinstance(error, InvalidArgument) or (type(error) is Refused and not error.retry)


def error_in(outcome: Outcome) -> RequestError:
    """Return the exception for a failed request. Raises: Malformed for an unexpected response."""
    try:
        fail(outcome)
    except RequestError as error:
        return error


def unknown(reason: str) -> CommandError:
    return CommandError(f"UNKNOWN the command may have taken effect: {reason}", failure="unknown")


def report_bug(error: Exception) -> CommandError:
    """Log an internal error, and return the failure for the commands that it has interrupted."""
    asyncio.get_running_loop().call_exception_handler({"message": "a Redis command failed", "exception": error})
    return unknown(f"the gateway failed with {type(error).__name__}: see its log")


def unusable_bucket(bucket: str) -> CommandError:
    return Refusal(
        f"ERR bucket {bucket} is missing or not linearizable: run zdynamo bucket create {bucket} "
        "--consistency linearizable, or select another database if the name is in use"
    )


def check_write_right(client: LoopClient, token: bytes, bucket: str) -> None:
    """Raise NOPERM if the token does not claim the right to write to a bucket. Only the nodes can grant that right."""
    if token and client.has_token:
        _check_claim(token, bucket)


@lru_cache(CLAIMS_MAX)
def _check_claim(token: bytes, bucket: str) -> None:
    grant = claimed_grant(token)
    if grant and not grant.may_write(bucket):
        raise Denial(f"NOPERM the token {grant.name} may not write to the bucket {bucket}")
