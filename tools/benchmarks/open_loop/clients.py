"""Controls a client process, and reduces its calls and the machine's CPU time to figures."""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from subprocess import PIPE, Popen

import msgspec
import psutil
from harness.machine import read_busy_seconds
from harness.measurement import percentile
from harness.resources import cpu_seconds
from msgspec import Struct

from benchmarks.open_loop.worker import Phase, Plan, Trace
from benchmarks.systems.remote import module_command
from benchmarks.systems.system import SystemFailed

IN_FLIGHT = 256  # While the capacity is measured.


class Usage(Struct):
    """Cumulative CPU seconds at one time."""

    at_s: float
    clients_s: float = 0.0
    nodes_s: dict[int, float] = {}  # By process ID.
    machine_s: float = 0.0
    stolen_s: float = 0.0


class Interval(Struct, kw_only=True):
    """The figures of the calls that were due in an interval, however late they ended."""

    seconds: float
    requests: int
    served_s: float  # The goodput: the successes per second within the interval.
    failed: int
    errors: dict[str, int]
    p50_ms: float
    p99_ms: float
    p999_ms: float
    attempts: float | None  # Per call that was first sent in the interval. None if there was none.
    client_cores: float
    node_cores: float  # Of all nodes together.
    other_cores: float  # Includes this tool.
    stolen_cores: float  # By the hypervisor.


class LoadClient:
    """A connected client process."""

    def __init__(self, process: Popen[bytes]) -> None:
        self._process = process
        self.pid = process.pid

    def offer(self, *, rate: float = 0.0, in_flight: int = 0) -> None:
        """Replace the load with a number of requests per second, or of calls in flight."""
        assert self._process.stdin
        self._process.stdin.write(msgspec.json.encode(Phase(time.monotonic(), rate, in_flight)) + b"\n")
        self._process.stdin.flush()

    def read_usage(self, nodes: Sequence[Popen[bytes]]) -> Usage:
        clients_s = sum(_cpu_s([self._process]).values())
        return Usage(time.monotonic(), clients_s, _cpu_s(nodes), read_busy_seconds(), psutil.cpu_times().steal)

    def finish(self) -> Trace:
        """End the load, and return all calls once they have ended. Raises: SystemFailed."""
        assert self._process.stdin
        self._process.stdin.close()
        return msgspec.json.decode(_read_line(self._process), type=Trace)

    def measure_capacity(self, seconds: float) -> float:
        """Return the goodput with `IN_FLIGHT` calls in flight, after a warm-up, and finish. Raises: SystemFailed."""
        self.offer(in_flight=IN_FLIGHT)
        time.sleep(seconds / 3)
        first = Usage(time.monotonic())
        time.sleep(seconds)
        last = Usage(time.monotonic())
        if capacity_s := summarize(self.finish(), first, last).served_s:
            return capacity_s
        raise SystemFailed("no request succeeded while the capacity was measured: raise --seconds")


@contextmanager
def running_client(python: str, plan: Plan) -> Iterator[LoadClient]:
    """Start a client process with the zdynamo of the interpreter `python`. Raises: SystemFailed."""
    command = [*module_command(python, "benchmarks.open_loop.worker"), msgspec.json.encode(plan).decode()]
    with Popen(command, stdin=PIPE, stdout=PIPE, process_group=0) as process:
        try:
            _read_line(process)
            yield LoadClient(process)
        finally:
            process.kill()


def summarize(trace: Trace, first: Usage, last: Usage) -> Interval:
    """Return the figures between two readings. The CPU time of a node that has exited counts as other work."""

    def is_inside(at_s: float) -> bool:
        return first.at_s <= at_s < last.at_s

    seconds = last.at_s - first.at_s
    calls = [call for call in trace.calls if is_inside(call.due_s)]
    latencies_ms = [1000 * call.latency_s for call in calls]
    errors = Counter(call.error for call in calls if call.error)
    attempts = [number for at_s, number in trace.attempts if is_inside(at_s)]
    clients_s = last.clients_s - first.clients_s
    nodes_s = sum(used_s - first.nodes_s.get(pid, 0.0) for pid, used_s in last.nodes_s.items())
    return Interval(
        seconds=seconds,
        requests=len(calls),
        served_s=sum(is_inside(call.ended_s) for call in trace.calls if not call.error) / seconds,
        failed=errors.total(),
        errors=dict(errors),
        p50_ms=percentile(latencies_ms, 0.5),
        p99_ms=percentile(latencies_ms, 0.99),
        p999_ms=percentile(latencies_ms, 0.999),
        attempts=sum(attempts) / len(attempts) if attempts else None,
        client_cores=clients_s / seconds,
        node_cores=nodes_s / seconds,
        other_cores=max(0.0, last.machine_s - first.machine_s - clients_s - nodes_s) / seconds,
        stolen_cores=(last.stolen_s - first.stolen_s) / seconds,
    )


def _cpu_s(processes: Sequence[Popen[bytes]]) -> dict[int, float]:
    return {each.pid: cpu_seconds(psutil.Process(each.pid)) for each in processes if each.returncode is None}


def _read_line(process: Popen[bytes]) -> bytes:
    assert process.stdout
    if line := process.stdout.readline():
        return line
    raise SystemFailed(f"a client process exited with status {process.wait()}")
