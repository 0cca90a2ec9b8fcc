"""The client for asyncio: the same calls as coroutines, over the same I/O thread and core as the blocking client."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from typing import Any, Concatenate, Self

from msgspec import UNSET, UnsetType

from zdynamo.client.api import operations
from zdynamo.client.api.listing import Listing
from zdynamo.client.api.operations import Operation, P, documented
from zdynamo.client.api.update import Pause, Steps
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Submission, T
from zdynamo.client.engine.driver import Driver
from zdynamo.client.io.loop_delivery import LoopDelivery
from zdynamo.compat import keys_argument

Awaited = Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]

_of_thread = threading.local()  # the delivery to its event loop


def awaited(operation: Operation[P, T]) -> Awaited[P, T]:
    """The operation as a coroutine method."""

    @documented(operation)
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._wait(operation(self, *args, **kwargs))

    return method


def submitting(operation: Operation[P, T]) -> Callable[Concatenate["AsyncClient", P], "asyncio.Future[T]"]:
    """The operation as a method that gives a future at once, which saves a task."""

    @documented(operation, asyncio.Future)
    def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> "asyncio.Future[T]":
        return self._submit(operation(self, *args, **kwargs))

    return method


def stepping(operation: Callable[Concatenate[BaseClient, P], Steps]) -> Awaited[P, Any]:
    """The operation as a coroutine method that goes through its steps."""

    @documented(operation)
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> Any:
        steps, outcome = operation(self, *args, **kwargs), None
        try:
            while True:
                step = steps.send(outcome)
                outcome = await (asyncio.sleep(step.ms / 1000) if isinstance(step, Pause) else self._wait(step))
        except StopIteration as ended:
            return ended.value

    return method


class AsyncClient(BaseClient):
    """A connection to a cluster for coroutines, of any number of event loops. Use it with `async with`.

    What calls raise is said at `zdynamo.Client`; a cancelled call is forgotten, and a write among them may or may not
    be kept.
    """

    get = awaited(operations.get)
    put = awaited(operations.put)
    delete = awaited(operations.delete)
    touch = awaited(operations.touch)
    update = stepping(operations.update)
    delete_prefix = stepping(operations.delete_prefix)
    clear = stepping(operations.clear)
    get_many = awaited(operations.get_many)
    put_many = awaited(operations.put_many)
    delete_many = awaited(operations.delete_many)
    submit_get = submitting(operations.get)
    submit_put = submitting(operations.put)
    submit_delete = submitting(operations.delete)
    explain = awaited(operations.explain)
    topology = awaited(operations.topology)
    members = awaited(operations.members)
    node_status = awaited(operations.node_status)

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
    ) -> "AsyncKeys":
        """As `Client.keys`."""
        listing = keys_argument.open_listing(self, first, prefix, bucket, after, r, self._within_ms(deadline_ms))
        return AsyncKeys(self, listing)

    async def close(self) -> None:
        """Calls in flight fail, in other loops too; later ones raise. Safe to repeat."""
        self._closed = True
        try:
            await asyncio.to_thread(self._shut)
        except RuntimeError:  # the interpreter is ending and starts no thread
            self._shut()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _wait(self, submission: Submission[T]) -> T:
        driver, future = self._put(submission)
        try:
            return await future
        except asyncio.CancelledError:
            self._withdraw(submission, driver)
            raise

    def _submit(self, submission: Submission[T]) -> "asyncio.Future[T]":
        driver, future = self._put(submission)
        future.add_done_callback(lambda future: self._withdraw(submission, driver) if future.cancelled() else None)
        return future

    def _put(self, submission: Submission[T]) -> "tuple[Driver, asyncio.Future[T]]":
        driver, delivery = self._begin(submission), self._delivery()
        future: asyncio.Future[T] = delivery.loop.create_future()
        submission.completion = partial(delivery.add, future, submission.read)
        driver.tell(submission)
        return driver, future

    def _delivery(self) -> LoopDelivery:
        """That of the running loop; each thread runs one at a time."""
        loop = asyncio.get_running_loop()
        delivery: LoopDelivery | None = getattr(_of_thread, "delivery", None)
        if delivery is None or delivery.loop is not loop:
            delivery = _of_thread.delivery = LoopDelivery(loop)
        return delivery


class AsyncKeys(AsyncIterator[bytes]):
    """The keys of a listing. For one task at a time."""

    def __init__(self, client: AsyncClient, listing: Listing) -> None:
        self._client = client
        self._listing = listing

    async def __anext__(self) -> bytes:
        """Raises: RequestError; then the iterator can be asked again."""
        while (fetch := self._listing.fetch()) is not None:
            await self._client._wait(fetch)
        key = self._listing.next_key()
        if key is None:
            raise StopAsyncIteration
        return key

    @property
    def cursor(self) -> str:
        """Text that goes on behind the last key, as `keys(after=...)`, in any process."""
        return self._listing.cursor
