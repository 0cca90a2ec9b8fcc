"""A pipe that wakes a polling thread. Unlike a ZeroMQ socket, it can be shared between threads."""

import os
from collections.abc import Callable

DRAIN_BYTES = 4096


class Waker:
    """A pipe that any thread may write to, and that one thread polls and drains.

    It closes only when it is garbage-collected, so no caller can write to a descriptor that has been reused.
    """

    _pid = 0  # The process that opened the pipe.

    def __init__(self) -> None:
        self.fd, self._far_end = os.pipe()
        os.set_blocking(self.fd, False)
        os.set_blocking(self._far_end, False)
        self._pid = os.getpid()

    def wake(self) -> None:
        try:  # noqa: SIM105 - `suppress` would double the cost.
            os.write(self._far_end, b"!")
        except OSError:  # The pipe is full, so the reader wakes anyway. Or it is closed, so there is no reader.
            pass

    def drain(self) -> None:
        """Drain the pipe. Call this before checking for work, so that no wake-up is lost."""
        os.read(self.fd, DRAIN_BYTES)

    def __del__(self, getpid: Callable[[], int] = os.getpid, close: Callable[[int], None] = os.close) -> None:
        """Close the pipe. The functions are bound early, because interpreter shutdown clears module globals."""
        if self._pid == getpid():  # A forked child may have closed and reused the descriptors.
            far_end, self._far_end = self._far_end, -1  # Another finalizer of the same cycle may still call `wake`.
            close(self.fd)
            close(far_end)
