"""Resource usage of node processes: memory, CPU time per thread and log lines."""

import time
from pathlib import Path

import psutil
from msgspec import Struct

from harness.cluster import KillableCluster

MIB = 2**20


class Sample(Struct):
    """A snapshot of one node's resource usage."""

    at_s: float
    rss_bytes: int
    cpu_s: float  # Cumulative, over all threads.
    threads_cpu_s: dict[str, float]


class NodeProcess:
    """A node's process and its resource samples."""

    def __init__(self, name: str, pid: int, log: Path | None = None) -> None:
        self.name = name
        self.log = log
        self.samples: list[Sample] = []
        self._process = psutil.Process(pid)

    @property
    def alive(self) -> bool:
        return bool(self._process.is_running() and self._process.status() != psutil.STATUS_ZOMBIE)

    def sample(self) -> Sample:
        cpu = self._process.cpu_times()
        sample = Sample(time.monotonic(), self._process.memory_info().rss, cpu.user + cpu.system, self._threads())
        self.samples.append(sample)
        return sample

    def reset_peak(self) -> int:
        """Reset the peak RSS and return the current RSS in bytes."""
        Path(f"/proc/{self._process.pid}/clear_refs").write_text("5")
        return self.peak_bytes

    @property
    def peak_bytes(self) -> int:
        """The peak RSS since the last `reset_peak`."""
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024

    @property
    def descriptors(self) -> int:
        """The number of open file descriptors."""
        return int(self._process.num_fds())

    @property
    def log_lines(self) -> int:
        return self.log.read_bytes().count(b"\n") if self.log else 0

    def _threads(self) -> dict[str, float]:
        """Return CPU seconds by thread name. An unnamed thread counts toward the thread that started it."""
        seconds: dict[str, float] = {}
        for thread in self._process.threads():
            try:
                name = Path(f"/proc/{self._process.pid}/task/{thread.id}/comm").read_text().strip()
            except OSError:
                continue
            seconds[name] = seconds.get(name, 0.0) + thread.user_time + thread.system_time
        return seconds


def processes_of(cluster: KillableCluster) -> list[NodeProcess]:
    return [NodeProcess(child.name, child.process.pid, child.log) for child in cluster.children if child.process]


def cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def descendant_clocks() -> list[int]:
    """Return the CPU clocks of this process's descendants, for `time.clock_gettime`.

    These are the IDs of Linux's clock_getcpuclockid(3). The times in /proc have a resolution of only 10 ms.
    """
    return [~each.pid << 3 | 2 for each in psutil.Process().children(recursive=True)]


def cores_used(before: Sample, after: Sample) -> float:
    """Return the average number of cores used between two samples."""
    return (after.cpu_s - before.cpu_s) / max(0.001, after.at_s - before.at_s)


def thread_cores(before: Sample, after: Sample, thread: str) -> float:
    spent = after.threads_cpu_s.get(thread, 0.0) - before.threads_cpu_s.get(thread, 0.0)
    return spent / max(0.001, after.at_s - before.at_s)
