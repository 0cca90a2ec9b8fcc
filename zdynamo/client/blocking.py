"""The client for programs with threads: every method blocks until the answer is there or the deadline has passed."""

import time
from _queue import SimpleQueue  # not from `queue`, where gevent puts its own
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any, Concatenate

from msgspec import UNSET, UnsetType

from zdynamo.client.api import operations
from zdynamo.client.api.listing import Listing
from zdynamo.client.api.operations import Operation, P, documented
from zdynamo.client.api.update import Pause, Steps
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Submission, T
from zdynamo.client.io.completions import wait_for_outcome
from zdynamo.client.io.futures import CallFuture
from zdynamo.client.io.thread import IoThread
from zdynamo.compat import keys_argument


def blocking(operation: Operation[P, T]) -> Callable[Concatenate["Client", P], T]:
    """The operation as a method that waits for its outcome."""

    @documented(operation)
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._wait(operation(self, *args, **kwargs))

    return method


def submitting(operation: Operation[P, T]) -> Callable[Concatenate["Client", P], Future[T]]:
    """The operation as a method that gives a future at once, whose callbacks run on a thread of the client."""

    @documented(operation, Future)
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return self._submit(operation(self, *args, **kwargs))

    return method


def stepping(operation: Callable[Concatenate[BaseClient, P], Steps]) -> Callable[Concatenate["Client", P], Any]:
    """The operation as a method that goes through its steps, and blocks likewise."""

    @documented(operation)
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Any:
        steps, outcome = operation(self, *args, **kwargs), None
        try:
            while True:
                step = steps.send(outcome)
                if isinstance(step, Pause):
                    self._sleep(step.ms)
                else:
                    outcome = self._wait(step)
        except StopIteration as ended:
            return ended.value

    return method


class Client(BaseClient):
    """A connection to a cluster, safe to share between threads and to use on in a fork.

    Knows which nodes own a key and asks one of them; tries others when it fails, within the deadline. Nothing is
    connected before the first call.

    A call that does not end well raises a `RequestError` that says what became of it: `QuorumNotMet` (too few replicas;
    nothing was written), `ConditionFailed` (nothing was written), `OutcomeUnknown` and `DeadlineExceeded` (a write may
    or may not have been kept), `Overloaded` and `Refused` (nothing was done), `Unreachable` (never sent).

    What is found can be no use either: `Malformed` (bytes that cannot be read), `SiblingsFound` (several values, and
    nobody to merge them) and `MergeFunctionError`; these are no RequestErrors, all are `ZdynamoError`s. A wrong type is
    a TypeError. Keys are str or bytes: "a" and b"a" are the same key.
    """

    get = blocking(operations.get)
    put = blocking(operations.put)
    delete = blocking(operations.delete)
    touch = blocking(operations.touch)
    get_many = blocking(operations.get_many)
    put_many = blocking(operations.put_many)
    delete_many = blocking(operations.delete_many)
    submit_get = submitting(operations.get)
    submit_put = submitting(operations.put)
    submit_delete = submitting(operations.delete)
    explain = blocking(operations.explain)
    topology = blocking(operations.topology)
    members = blocking(operations.members)
    node_status = blocking(operations.node_status)

    update = stepping(operations.update)
    delete_prefix = stepping(operations.delete_prefix)
    clear = stepping(operations.clear)

    def keys(
        self,
        first: str | bytes | UnsetType = UNSET,
        /,
        *,
        prefix: str | bytes | UnsetType = UNSET,
        bucket: str | UnsetType = UNSET,
        after: str | None = None,
        r: int | None = None,
        deadline_ms: int | None = None,
    ) -> "Keys":
        """Iterate over the keys that have a value, as bytes, partition by partition and in order within each.

        Args:
            first: The prefix. It is the bucket if `prefix` is given, or if `ZDYNAMO_COMPAT=0.1` is set and `bucket` is
                not given. Prefer the keywords.
            prefix: List only keys that start with this prefix.
            bucket: The bucket to list. If omitted, the default bucket.
            after: The `.cursor` of an earlier iterator over the same bucket and prefix, to resume from.
            r: The number of replicas that must respond.
            deadline_ms: The time limit for fetching each page.

        Raises:
            Refused: `after` is not a cursor. `next` raises the same errors as `get`, and can be retried.
        """
        listing = keys_argument.open_listing(self, first, prefix, bucket, after, r, self._within_ms(deadline_ms))
        return Keys(self, listing)

    def close(self) -> None:
        """Calls in flight in other threads fail; later ones raise. Safe to repeat."""
        self._shut()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait(self, submission: Submission[T]) -> T:
        driver = self._begin(submission)
        outcomes: SimpleQueue[Any] = SimpleQueue()
        submission.completion = outcomes.put
        driver.tell(submission)
        try:
            outcome = wait_for_outcome(outcomes, submission.deadline_ms)
        except BaseException:
            self._withdraw(submission, driver)
            raise
        return submission.read(outcome)

    def _submit(self, submission: Submission[T]) -> Future[T]:
        driver, future = self._begin(submission), CallFuture(submission.deadline_ms)
        assert isinstance(driver, IoThread), "a blocking client has no other"
        submission.completion = partial(driver.futures.put, future, submission.read)
        driver.tell(submission)
        return future

    def _sleep(self, for_ms: float) -> None:
        time.sleep(for_ms / 1000)


class Keys(Iterator[bytes]):
    """The keys of a listing. For one thread at a time."""

    def __init__(self, client: Client, listing: Listing) -> None:
        self._client = client
        self._listing = listing

    def __next__(self) -> bytes:
        """Raises: RequestError; then the iterator can be asked again."""
        while (fetch := self._listing.fetch()) is not None:
            self._client._wait(fetch)
        key = self._listing.next_key()
        if key is None:
            raise StopIteration
        return key

    @property
    def cursor(self) -> str:
        """Text that goes on behind the last key, as `keys(after=...)`, in any process."""
        return self._listing.cursor
