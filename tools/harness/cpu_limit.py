"""Limits the CPU time of child processes with SIGSTOP and SIGCONT, which unlike a cgroup needs no privileges."""

import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from subprocess import Popen
from threading import Event

from harness.background import background_thread

TICK_SECONDS = 0.005
PERIOD_SECONDS = 0.1  # An idle process saves at most the quota of this period, which is the default of a cgroup.


class Quota:
    """A token bucket of CPU time."""

    def __init__(self, cores: float, *, now_s: float, used_s: float) -> None:
        self._cores = cores
        self._at_s = now_s
        self._allowed_s = used_s

    def refill(self, *, now_s: float, used_s: float) -> float:
        """Return the CPU seconds that remain, given the total that the process has used."""
        earned_s = self._cores * (now_s - self._at_s)
        self._allowed_s = min(self._allowed_s + earned_s, used_s + self._cores * PERIOD_SECONDS)
        self._at_s = now_s
        return self._allowed_s - used_s


@contextmanager
def cpu_limit(processes: Sequence[Popen[bytes]], cores: float) -> Iterator[Event]:
    """Limit each process to `cores` during the block. While the yielded event is set, all processes are stopped."""
    stall = Event()
    with background_thread(_enforce, processes, cores, stall):
        yield stall


def _enforce(stop: Event, processes: Sequence[Popen[bytes]], cores: float, stall: Event) -> None:
    quotas = {each: Quota(cores, now_s=time.monotonic(), used_s=_used_s(each)) for each in processes}
    latest = dict.fromkeys(processes, signal.SIGCONT)
    try:
        while not stop.wait(TICK_SECONDS) and all(each.returncode is None for each in processes):
            for process, quota in quotas.items():
                left_s = quota.refill(now_s=time.monotonic(), used_s=_used_s(process))
                wanted = signal.SIGSTOP if left_s < 0 or stall.is_set() else signal.SIGCONT
                if wanted != latest[process]:
                    process.send_signal(wanted)
                    latest[process] = wanted
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)


def _used_s(process: Popen[bytes]) -> float:
    """Read the clock that clock_getcpuclockid(3) returns on Linux. The times in /proc advance in steps of 10 ms."""
    return time.clock_gettime(~process.pid << 3 | 2)
