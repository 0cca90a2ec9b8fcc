"""Real deadlines that hold on a busy machine."""

import functools
import inspect
from contextlib import suppress

import pytest

SETUP_MS = 60_000  # For a request that must succeed and is slow, such as creating a bucket.


def growing_deadline(test):
    """Decorate a test in which a deadline must expire, but only after something else has happened.

    The test declares `deadline_ms` with a short default. If it fails, it runs again with 5 and then 25 times that
    deadline, so an idle machine does not wait long and a busy one does not fail.
    """
    shortest_ms = inspect.signature(test).parameters["deadline_ms"].default

    @functools.wraps(test)
    def run(**fixtures):
        for factor in (1, 5):
            with suppress(Exception, pytest.fail.Exception):
                return test(**fixtures, deadline_ms=factor * shortest_ms)
        return test(**fixtures, deadline_ms=25 * shortest_ms)

    return run
