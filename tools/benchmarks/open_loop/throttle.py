"""Limits processes to a share of one core, as a container's CPU quota does, but without root."""

import os
import signal
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from subprocess import Popen

import psutil

PERIOD_SECONDS = 0.025


class Throttle:
    """Lets processes run for `share` of each period, unless they are paused."""

    def __init__(self, processes: Sequence[Popen[bytes]], share: float) -> None:
        self.is_paused = False
        self.has_ended = False
        self._processes = deque(processes)
        self._share = share

    def run(self) -> None:
        """Stop and continue the processes until `has_ended` is set. They are left running."""
        earned_s = 0.0  # A late wake-up lets them run for too long, which the next periods make up for.
        while not self.has_ended:
            began_s = time.monotonic()
            if not self.is_paused:
                earned_s += self._share * PERIOD_SECONDS
            if earned_s > 0:
                self._signal(signal.SIGCONT)
                time.sleep(earned_s)
                self._signal(signal.SIGSTOP)
                earned_s -= time.monotonic() - began_s
                self._processes.rotate()  # The process that is signalled first gets the least CPU time.
            time.sleep(max(0.0, began_s + PERIOD_SECONDS - time.monotonic()))
        self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        for process in self._processes:
            process.send_signal(number)


@contextmanager
def throttled(processes: Sequence[Popen[bytes]], share: float) -> Iterator[Throttle]:
    """Move the processes to one core, and limit their total use of it to `share`."""
    core = min(os.sched_getaffinity(0))
    for process in processes:
        for each in psutil.Process(process.pid).threads():
            with suppress(ProcessLookupError):  # The thread has ended.
                os.sched_setaffinity(each.id, {core})
    throttle = Throttle(processes, share)
    thread = threading.Thread(target=throttle.run)
    thread.start()
    try:
        yield throttle
    finally:
        throttle.has_ended = True
        thread.join()
