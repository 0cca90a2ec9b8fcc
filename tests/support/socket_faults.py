"""Makes the ZeroMQ operations of one thread fail."""

import itertools
import math
import threading
from collections.abc import Iterator

import pytest
import zmq

OPERATIONS = {
    zmq: ["zmq_poll"],
    zmq.Context: ["socket"],
    zmq.Socket: ["connect", "send", "recv", "getsockopt", "get_monitor_socket"],
}


class Injected(Exception):
    """An error that the client does not expect."""


class SocketFaults:
    """Raises `Injected` at chosen points. Each operation has two: one before it takes effect, and one after."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, thread_name: str) -> None:
        self.raised: list[str] = []
        self._thread_name = thread_name
        self.stop()
        for owner, names in OPERATIONS.items():
            for name in names:
                monkeypatch.setattr(owner, name, self._wrap(name, getattr(owner, name)))

    def start(self, point: str = "", *, skip: int = 0, times: float = math.inf) -> None:
        """Fail at a point such as "after send", or else at any, once it has been passed `skip` times."""
        self._point = point
        self._skip = skip
        self._times = times

    def stop(self) -> None:
        self._times = 0

    def sweep(self) -> Iterator[tuple[str, int]]:
        """Yield each point with a rising `skip`, until the caller's attempt no longer reaches it.

        Points are counted separately, because the number of reads and polls before a send varies between attempts.
        """
        for name, side in itertools.product(itertools.chain(*OPERATIONS.values()), ("before", "after")):
            for skip in itertools.count():
                earlier = len(self.raised)
                yield f"{side} {name}", skip
                if len(self.raised) == earlier:
                    break

    def _wrap(self, name, operation):
        def run(*arguments, **options):
            self._pass(f"before {name}")
            result = operation(*arguments, **options)
            if not isinstance(result, zmq.Socket):  # Otherwise the caller could not close the new socket.
                self._pass(f"after {name}")
            return result

        return run

    def _pass(self, point: str) -> None:
        if self._times > 0 and self._point in ("", point) and threading.current_thread().name == self._thread_name:
            self._skip -= 1
            if self._skip < 0:
                self._times -= 1
                self.raised.append(point)
                raise Injected("with a secret")
