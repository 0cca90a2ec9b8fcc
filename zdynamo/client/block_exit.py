"""Detects the end of a `with` block whose `__exit__` has not run.

A signal handler can raise before the first statement of `__exit__`, where no `try` can catch its exception. That is
likely if the block ends with a long operation in C, such as a matrix product, which postpones the handler until then.

A `with` statement looks up `__exit__` before it calls `__enter__`, and keeps the result until the block has ended in
any way. If that result is a new object, a weak reference to it therefore lasts exactly as long as the block.
"""

import sys
import threading
from collections.abc import Callable
from functools import partial
from opcode import opname
from typing import Any, Generic, TypeVar
from weakref import ref

T = TypeVar("T")

WITH_INSTRUCTIONS = ("BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")  # Python 3.14 has only the last.


class BlockExit(Generic[T]):
    """Decorates `__exit__` or `__aexit__`. A `with` statement stores that weak reference in `_blocks`, by thread."""

    def __init__(self, method: Callable[..., T]) -> None:
        self._method = method

    def __get__(self, manager: Any, _: object = None) -> Callable[..., T]:
        if manager is None:  # `ExitStack` takes the method from the class.
            return self._method
        bound = partial(self._method, manager)  # Unlike a bound method, it also exists while it is being called.
        caller = sys._getframe(1)
        if opname[caller.f_code.co_code[caller.f_lasti]] in WITH_INSTRUCTIONS:  # Other code may drop it at any time.
            manager._blocks[threading.get_ident()] = ref(bound)
        return bound
