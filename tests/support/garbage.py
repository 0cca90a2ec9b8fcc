"""Control of the cyclic garbage collector."""

import gc
from contextlib import contextmanager


@contextmanager
def without_cycle_collection():
    """Free objects only by reference counting. A collection can run the finalizers of earlier tests at any line.

    A test that reaches the recursion limit needs this, because a finalizer would have no stack left.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
