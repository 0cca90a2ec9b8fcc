"""A gate that keeps calls from overlapping the faults under which their guarantee does not hold."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import Condition


class CallGate:
    """Admits any number of concurrent calls while it is open. Thread-safe."""

    def __init__(self) -> None:
        self.is_open = True
        self._calls = 0
        self._changed = Condition()

    @contextmanager
    def admit(self) -> Iterator[bool]:
        """Yield True if the caller may make a call within the context."""
        with self._changed:
            is_admitted = self.is_open
            self._calls += is_admitted
        try:
            yield is_admitted
        finally:
            with self._changed:
                self._calls -= is_admitted
                self._changed.notify_all()

    def close(self) -> None:
        """Admit no further calls, and wait for the admitted ones to end."""
        with self._changed:
            self.is_open = False
            self._changed.wait_for(lambda: not self._calls)

    def open(self) -> None:
        with self._changed:
            self.is_open = True
