"""The module names that pickles use for classes that have moved, so that earlier releases can load them."""

import sys


def alias_module(current: str, released: str) -> str:
    """Make the module `current` also importable as `released`, and return that name for a class's `__module__`.

    Both names refer to one module, so `inspect` still finds the source of the class. The package must import the module
    eagerly, because no file has the name `released`.
    """
    sys.modules[released] = sys.modules[current]
    return released
