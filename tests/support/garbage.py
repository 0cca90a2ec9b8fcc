"""Control of the cyclic garbage collector."""

import gc
from contextlib import contextmanager


@contextmanager
def without_cycle_collection():
    """Free objects only by reference counting. A collection can run the finalizers of earlier tests at any line."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
