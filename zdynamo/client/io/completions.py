"""Delivery of outcomes to a waiting thread or a future."""

from _queue import Empty, SimpleQueue  # not from `queue`, where gevent puts its own
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from zdynamo.errors import DeadlineExceeded, ZdynamoError
from zdynamo.system.greenlets import new_queue

GRACE_MS = 1_000  # A call fails this long after its deadline even if the I/O thread is stalled.


def complete(future: Any, read: Callable[[Any], Any], outcome: Any) -> None:
    """Resolve a concurrent or asyncio future with `read(outcome)`, unless it is already done or cancelled."""
    if future.done():
        return
    try:
        value = read(outcome)
    except ZdynamoError as error:
        future.set_exception(error.with_traceback(None))  # Its frames would form a reference cycle with the future.
    except Exception as error:
        future.set_exception(error)
    else:
        future.set_result(value)


def wait_for_outcome(outcomes: "SimpleQueue[Any]", deadline_ms: int) -> Any:
    """Wait for the I/O thread to queue the outcome. Raises: DeadlineExceeded.

    An exception from a signal handler can leave a Condition or Future permanently locked. A SimpleQueue is safe because
    its `put` never blocks.
    """
    try:
        return outcomes.get(timeout=max(0, deadline_ms + GRACE_MS) / 1000)
    except Empty:
        raise overdue(deadline_ms) from None


def pause(for_s: float) -> None:
    """Sleep on any thread or greenlet. Under gevent, `time.sleep` would leak an event loop in a native thread."""
    with suppress(Empty):
        new_queue().get(timeout=for_s)


def overdue(deadline_ms: int) -> DeadlineExceeded:
    return DeadlineExceeded(f"the request timed out after {deadline_ms} ms: the client's I/O thread was stalled")
