"""Real deadlines that hold on a busy machine."""

import functools
import inspect
import re
import time
from collections.abc import Callable
from contextlib import suppress

SETUP_MS = 60_000  # For a request that must succeed and is slow, such as creating a bucket.
REAPED_SECONDS = 150.0  # Any write may be hedged, and its receipt then keeps a tombstone for a minute.
REMOVE_TIMEOUT = "--timeout-ms=2000"  # `zdynamo remove` waits this long for a dead member to respond.


class MachineTooSlow(Exception):
    """Time ran out before a test reached the situation that it checks, so the test has no result."""


def require_in_time(has_happened: object, event: str) -> None:
    """Raise MachineTooSlow unless a precondition holds. Never pass the result that the test checks."""
    if not has_happened:
        raise MachineTooSlow(f"time ran out before {event}")


def start_timer(duration_ms: int) -> Callable[[], bool]:
    """Return a function that returns True until the duration has passed."""
    end_s = time.monotonic() + (duration_ms - 1) / 1000  # A client rounds its start time down to a millisecond.
    return lambda: time.monotonic() < end_s


def growing_deadline(test):
    """Decorate a test in which something must happen before a real deadline.

    The test declares `deadline_ms` with a short default, and calls `require_in_time` before it checks its result. Only
    MachineTooSlow repeats it, with up to 27 times that deadline. Any other exception fails it immediately.
    """
    shortest_ms = inspect.signature(test).parameters["deadline_ms"].default

    @functools.wraps(test)
    def run(**fixtures):
        for factor in (1, 3, 9):
            with suppress(MachineTooSlow):
                return test(**fixtures, deadline_ms=factor * shortest_ms)
        return test(**fixtures, deadline_ms=27 * shortest_ms)

    return run


def without_slow_calls(stderr: str) -> str:
    """Remove the client's warnings about slow calls, which a busy machine can cause in any program."""
    return re.sub(r"(?m)^slow \w+ in bucket .*\n", "", stderr)
