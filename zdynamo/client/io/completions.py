"""How outcomes come home: to a thread that waits, or into a future. What is made of them is made there."""

from _queue import Empty, SimpleQueue  # not from `queue`, where gevent puts its own
from collections.abc import Callable
from typing import Any

from zdynamo.errors import DeadlineExceeded

GRACE_MS = 1_000  # after its deadline a call ends whatever has become of the I/O thread


def complete(future: Any, read: Callable[[Any], Any], outcome: Any) -> None:
    """Give a future, be it of threads or of an event loop, what is read of an outcome; unless it was cancelled."""
    if future.done():
        return
    try:
        value = read(outcome)
    except Exception as error:
        future.set_exception(error)
    else:
        future.set_result(value)


def wait_for_outcome(outcomes: "SimpleQueue[Any]", deadline_ms: int) -> Any:
    """The outcome that the I/O thread puts there. Raises: DeadlineExceeded.

    A signal handler may end the waiting anywhere, and Python's own conditions and futures then stay locked for ever.
    Such a queue does not: who puts something into it takes no lock.
    """
    try:
        return outcomes.get(timeout=max(0, deadline_ms + GRACE_MS) / 1000)
    except Empty:
        raise overdue(deadline_ms) from None


def overdue(deadline_ms: int) -> DeadlineExceeded:
    return DeadlineExceeded(f"no answer within {deadline_ms} ms: the client's own thread did not get to run")
