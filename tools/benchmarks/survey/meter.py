"""Measures rows in a worker process, which is the parent of one system's servers and runs its clients."""

import resource
import time
import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from multiprocessing.connection import Connection
from statistics import median

from harness.resources import descendant_clocks
from msgspec import Struct

from benchmarks.survey.rows import Row
from benchmarks.survey.store import Call

IDLE_SAMPLES = 5
QUIET_SAMPLES_MAX = 40  # If the servers remain busy, their work is a part of the row's cost.
QUIET_CORES = 0.05  # In addition to twice the idle use.


class Cost(Struct):
    """One round of a row on one system, in seconds."""

    cpu: float  # Per operation, of the servers, gateways and clients, less the servers' idle use.
    servers: float  # The part of the servers and gateways.
    wait: float  # The median of the calls.


class Meter:
    def __init__(self, seconds: float) -> None:
        """Measure the servers' idle use. `seconds` is the duration of a round, and scales every other sample too."""
        self._seconds = seconds
        self._idle_cores = median(_measure_cores(2 * seconds) for _ in range(IDLE_SAMPLES))

    def measure(self, system: object, row: Row) -> Cost:
        """Run one round. Neither the preparation nor the final check overlaps this or the next measurement."""
        with contextmanager(row.scenario)(system, row.size) as call:
            warm_up_calls = int(row.calls != 1)
            for index in range(warm_up_calls):
                call(index)
            self._wait_until_quiet()
            cost = self._time(call, row, first_index=warm_up_calls)
        self._wait_until_quiet()
        return cost

    def _time(self, call: Call, row: Row, first_index: int) -> Cost:
        clocks = descendant_clocks()
        waits = []
        servers_before = _read(clocks)
        clients_before = _read_clients()
        started = ended = time.perf_counter()
        for index in count(first_index):
            called = ended
            wait = call(index)
            ended = time.perf_counter()
            waits.append(ended - called if wait is None else wait)
            if len(waits) == row.calls or (not row.calls and ended - started >= self._seconds):
                break
        clients = _read_clients() - clients_before
        servers = max(0.0, _read(clocks) - servers_before - self._idle_cores * (ended - started))
        operations = len(waits) * (row.per_size * row.size or 1)
        return Cost((servers + clients) / operations, servers / operations, median(waits))

    def _wait_until_quiet(self) -> None:
        for _ in range(QUIET_SAMPLES_MAX):
            if _measure_cores(self._seconds / 4) < 2 * self._idle_cores + QUIET_CORES:
                return


def _measure_cores(seconds: float) -> float:
    clocks = descendant_clocks()
    before = _read(clocks)
    time.sleep(seconds)
    return (_read(clocks) - before) / seconds


def _read(clocks: list[int]) -> float:
    return sum(map(time.clock_gettime, clocks))


def _read_clients() -> float:
    """Return the CPU time of this process and the commands that it has run."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def serve(start: Callable[[], AbstractContextManager[object]], seconds: float, parent: Connection) -> None:
    """Start a system and send None. Then respond to each row with a `Cost`, or an error message."""
    with start() as system:
        meter = Meter(seconds)
        parent.send(None)
        while True:
            row = parent.recv()
            try:
                result: Cost | str = meter.measure(system, row)
            except Exception as error:  # Each client library has its own errors, and the other rows are still useful.
                result = traceback.format_exception_only(error)[-1].strip()
            parent.send(result)
