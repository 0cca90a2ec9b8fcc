"""Sends the reads of a command with many keys as a batch, which costs much less than a request per key."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from zdynamo.client.engine.direct_reads import LINEARIZABLE_IN_FLIGHT_MAX
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.completions import complete
from zdynamo.gateways.redis.commands import Operation, apply
from zdynamo.gateways.redis.database.key_queue import Context, time_for
from zdynamo.gateways.redis.database.requests import Condition, Target
from zdynamo.gateways.redis.replies import Reply
from zdynamo.protocol.client import ClientRequest


class SharedReads:
    """Combines the reads of each iteration of the event loop. They do not wait for the queues of their keys.

    A batch ends with its slowest key, so an instance must serve only reads that fail together.
    """

    def __init__(self, context: Context, token: bytes, bucket: str) -> None:
        self._context = context
        self._target_of = partial(Target, token, bucket)
        self._loop = asyncio.get_running_loop()
        self._requests: list[ClientRequest] = []
        self._callbacks: list[Callable[[Outcome], None]] = []

    def probe(self, key: bytes) -> "asyncio.Future[Condition]":
        """Return the condition that a key is unchanged."""
        target = self._target_of(key)
        return self._read(target, target.condition_in)

    def execute(self, operation: Operation, condition: Condition) -> "asyncio.Future[list[Reply] | None]":
        """Do the same as `Database.execute`, for one operation that neither writes nor uses the clock."""
        target = self._target_of(operation.key)
        return self._read(target, partial(self._apply, target, operation, condition))

    def _apply(self, target: Target, operation: Operation, condition: Condition, read: Outcome) -> list[Reply] | None:
        if target.condition_in(read) != condition:
            return None
        state = self._context.cache.state_in(target, read)
        return [apply(operation, state, time_for(read, self._context.clock))[1]]

    def _read(self, target: Target, convert: Callable[[Outcome], Any]) -> "asyncio.Future[Any]":
        if not self._requests:
            self._loop.call_soon(self._send)
        future = self._loop.create_future()
        self._requests.append(target.read())
        self._callbacks.append(partial(complete, future, convert))
        return future

    def _send(self) -> None:
        client, timeout_ms = self._context.client, self._context.timeout_ms
        if len(self._requests) > LINEARIZABLE_IN_FLIGHT_MAX:
            client.send_many(self._requests, timeout_ms, partial(_deliver, self._callbacks))
        else:  # These can be direct reads, which need no round between the nodes.
            for request, callback in zip(self._requests, self._callbacks, strict=True):
                client.send(request, timeout_ms, callback)
        self._requests = []
        self._callbacks = []


def _deliver(callbacks: list[Callable[[Outcome], None]], outcomes: list[Outcome]) -> None:
    for callback, outcome in zip(callbacks, outcomes, strict=True):
        callback(outcome)
