"""Multi-key calls, with one request and one result per key."""

from collections.abc import Callable, Iterable
from typing import TypeVar

from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.errors import BatchFailed, Refused, RequestError, ZdynamoError
from zdynamo.protocol.client import ClientRequest, Done

K = TypeVar("K", bound=str | bytes)
T = TypeVar("T")


def batch_of(
    keys: Iterable[K],
    make: Callable[[K], ClientRequest],
    read: Callable[..., T],
    deadline_ms: int,
    *,
    follows_progress: bool,
    return_exceptions: bool,
    passes_key: bool = False,
) -> Batch[dict[K, T | ZdynamoError]]:
    """Build a batch whose result maps each key to `read(outcome)`, or to the error for that key.

    Unless `return_exceptions` is true, reading a result that has an error raises `BatchFailed`. If `passes_key`, the
    call is `read(key, outcome)`. The errors have no tracebacks, which would form reference cycles with the caller's
    frame.

    Raises: TypeError if a key or value has the wrong type. Nothing is sent in that case.
    """
    if isinstance(keys, str | bytes):
        raise TypeError(f"keys must be a list, not a single {type(keys).__name__}")
    requests: dict[K, ClientRequest | ZdynamoError] = {}
    for key in keys:
        if key not in requests:
            try:
                requests[key] = make(key)
            except Refused as refused:  # An invalid request is not sent.
                requests[key] = refused.with_traceback(None)
    sent = [request for request in requests.values() if not isinstance(request, ZdynamoError)]

    def answer(key: K, outcome: Outcome) -> T | ZdynamoError:
        try:
            return read(key, outcome) if passes_key else read(outcome)
        except ZdynamoError as error:
            return error.with_traceback(None)

    def answers(outcomes: list[Outcome]) -> dict[K, T | ZdynamoError]:
        following = iter(outcomes)
        results = {
            key: request if isinstance(request, ZdynamoError) else answer(key, next(following))
            for key, request in requests.items()
        }
        errors = {key: result for key, result in results.items() if isinstance(result, ZdynamoError)}
        if errors and not return_exceptions:
            is_unknown = any(isinstance(error, RequestError) and error.may_be_applied for error in errors.values())
            raise BatchFailed(results, errors, may_be_applied=is_unknown or Done in map(type, outcomes))
        return results

    return Batch(sent, read=answers, deadline_ms=deadline_ms, follows_progress=follows_progress)
