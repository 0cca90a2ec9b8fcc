"""Multi-key calls, with one request and one result per key.

A request and its outcome take several times the memory of a result. A long call is therefore sent in *parts*, one batch
after another, and keeps only the results of the finished parts.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import compress, islice
from typing import Any, Generic, TypeVar

from zdynamo.client.api.steps import BatchOrSteps, StepsTo
from zdynamo.client.api.validation import Duration
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.flow.control import margin_ms
from zdynamo.client.engine.flow.window import SERVED
from zdynamo.client.engine.outcomes import NO_PROGRESS, NOT_STARTED, DriverEnded, NoNodeReached, NothingSent, Outcome
from zdynamo.errors import BatchFailed, Refused, RequestError, ZdynamoError
from zdynamo.protocol.client import ClientRequest, Done

PART_KEYS = 2**15  # Many windows, because the window empties at the end of each part.
FINAL = frozenset({NothingSent, NoNodeReached, DriverEnded})  # Such an outcome also applies to all later parts.

K = TypeVar("K", bound=str | bytes)
T = TypeVar("T")


@dataclass
class ManyKeys(Generic[K, T]):
    """One call, whose result maps each key to `read(outcome)`, or to the error for that key.

    The errors have no tracebacks, which would form reference cycles with the caller's frame.
    """

    results: dict[K, Any]  # Has every key from the start. `make` may use a key's entry, which its result replaces.
    make: Callable[[K], ClientRequest]
    read: Callable[..., T]
    return_exceptions: bool  # If false, a result that has an error is raised as `BatchFailed`.
    passes_key: bool = False  # If true, the call is `read(key, outcome)`.
    has_failed: bool = False
    may_be_applied: bool = False

    def send(self, client: BaseClient, deadline_ms: Duration | None) -> BatchOrSteps[dict[K, T | ZdynamoError]]:
        """Return the call's batch or steps. If `make` raises TypeError for any key, nothing is sent."""
        within_ms, follows_progress = client._within_ms(deadline_ms), deadline_ms is None
        if len(self.results) > PART_KEYS:
            return self._send_parts(client._now_ms, within_ms, follows_progress=follows_progress)
        keys, requests = self._prepare(list(self.results))
        read = partial(self._finish, keys)
        return Batch(requests, read=read, deadline_ms=within_ms, follows_progress=follows_progress)

    def _send_parts(
        self, now_ms: Callable[[], int], deadline_ms: int, *, follows_progress: bool
    ) -> StepsTo[dict[K, T | ZdynamoError]]:
        """Send the parts under one deadline. If it follows progress, it restarts after each part with a success."""
        for part in self._parts():
            _results_of(map(self.make, part), Refused)
        due_ms: int | None = None
        end: Outcome | None = None
        for keys, requests in map(self._prepare, self._parts()):
            due_ms = due_ms or now_ms() + deadline_ms
            left_ms = due_ms - now_ms()
            if not end and left_ms <= margin_ms(deadline_ms):
                end = NO_PROGRESS if follows_progress else NOT_STARTED
            if end:
                self._record(keys, [end] * len(keys))
                continue
            outcomes = yield Batch(
                requests, read=list, deadline_ms=deadline_ms if follows_progress else left_ms,
                follows_progress=follows_progress, follows_write=self.may_be_applied,
            )  # fmt: skip
            self._record(keys, outcomes)
            kinds = set(map(type, outcomes))
            if kinds & FINAL:
                end = next(outcome for outcome in outcomes if type(outcome) in FINAL)
            if follows_progress and kinds & SERVED:
                due_ms = None
        return self._finish([], [])

    def _parts(self) -> Iterator[list[K]]:
        keys = iter(self.results)
        return iter(lambda: list(islice(keys, PART_KEYS)), [])

    def _prepare(self, keys: list[K]) -> tuple[list[K], list[ClientRequest]]:
        """Return the valid keys and their requests, and record the errors of the others."""
        requests, is_valid = _results_of(map(self.make, keys), Refused)
        if is_valid:
            return keys, requests
        self.has_failed = True
        self.results.update(pair for pair in zip(keys, requests, strict=True) if isinstance(pair[1], Refused))
        is_sent = [not isinstance(request, Refused) for request in requests]
        return list(compress(keys, is_sent)), list(compress(requests, is_sent))

    def _record(self, keys: list[K], outcomes: list[Outcome]) -> None:
        read_all = map(self.read, keys, outcomes) if self.passes_key else map(self.read, outcomes)
        values, has_succeeded = _results_of(read_all, ZdynamoError)
        self.results.update(zip(keys, values, strict=True))
        self.may_be_applied |= Done in map(type, outcomes)
        if not has_succeeded:
            self.has_failed = True
            self.may_be_applied |= any(isinstance(each, RequestError) and each.may_be_applied for each in values)

    def _finish(self, keys: list[K], outcomes: list[Outcome]) -> dict[K, T | ZdynamoError]:
        """Record the last outcomes, and return all results. Raises: BatchFailed."""
        self._record(keys, outcomes)
        if self.return_exceptions or not self.has_failed:
            return self.results
        errors = {key: result for key, result in self.results.items() if isinstance(result, ZdynamoError)}
        raise BatchFailed(self.results, errors, may_be_applied=self.may_be_applied)


def distinct(keys: Iterable[K]) -> dict[K, None]:
    """Return the keys of a call, each once. Raises: TypeError for a single key."""
    if isinstance(keys, str | bytes):
        raise TypeError(f"keys must be a list, not a single {type(keys).__name__}")
    return dict.fromkeys(keys)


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
