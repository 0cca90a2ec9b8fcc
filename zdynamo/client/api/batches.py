"""Multi-key calls, with one request and one result per key."""

from collections.abc import Callable, Iterable, Iterator
from itertools import compress
from typing import Any, TypeVar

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
    given = list(dict.fromkeys(keys))
    requests, is_valid = _results_of(map(make, given), Refused)
    sent_keys, sent = given, requests
    if not is_valid:  # An invalid request is not sent.
        is_sent = [not isinstance(request, Refused) for request in requests]
        sent_keys, sent = list(compress(given, is_sent)), list(compress(requests, is_sent))

    def answers(outcomes: list[Outcome]) -> dict[K, T | ZdynamoError]:
        read_all = map(read, sent_keys, outcomes) if passes_key else map(read, outcomes)
        values, has_succeeded = _results_of(read_all, ZdynamoError)
        results = dict(zip(sent_keys, values, strict=True))
        if is_valid and has_succeeded:
            return results
        results = dict(zip(given, requests, strict=True)) | results
        if return_exceptions:
            return results
        errors = {key: result for key, result in results.items() if isinstance(result, ZdynamoError)}
        is_unknown = any(isinstance(error, RequestError) and error.may_be_applied for error in errors.values())
        raise BatchFailed(results, errors, may_be_applied=is_unknown or Done in map(type, outcomes))

    return Batch(sent, read=answers, deadline_ms=deadline_ms, follows_progress=follows_progress)


def _results_of(calls: Iterator[Any], expected: type[ZdynamoError]) -> tuple[list[Any], bool]:
    """Return the result or the expected error of each call of a `map`, and whether none has raised an error."""
    results: list[Any] = []
    has_succeeded = True
    while True:
        try:
            for result in calls:  # A `map` continues with its next item after an error.
                results.append(result)
        except expected as error:
            results.append(error.with_traceback(None))
            has_succeeded = False
        else:
            return results, has_succeeded
