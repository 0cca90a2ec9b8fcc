"""Controls a system through a worker process, and measures the CPU time of its nodes and gateways."""

import os
import subprocess
from multiprocessing import Pipe
from pathlib import Path
from typing import Any

import psutil
from harness.resources import cpu_seconds
from msgspec.structs import replace

from benchmarks.systems.system import Sample, SystemFailed, Workload
from benchmarks.systems.worker import Start

TOOLS = Path(__file__).resolve().parents[2]


class RemoteSystem:
    """A system that runs until `close` is called or this process exits."""

    def __init__(self, python: str, start: Start) -> None:
        """Begin to start the system in a new process of the interpreter `python`."""
        self._pipe, theirs = Pipe()
        with theirs:
            self._worker = subprocess.Popen(
                [python, "-P", "-m", "benchmarks.systems.worker", str(theirs.fileno())],
                env=os.environ | {"PYTHONPATH": str(TOOLS)},
                pass_fds=[theirs.fileno()],
                process_group=0,  # Only the parent receives Ctrl-C.
            )
        self._pipe.send(start)
        self._nodes: list[psutil.Process] = []

    def wait_ready(self) -> None:
        """Wait until the system stores all keys. Raises: SystemFailed."""
        self._nodes = list(map(psutil.Process, self._receive()))

    def measure(self, workload: Workload, seconds: float) -> Sample:
        """Open new connections and measure the workload. Raises: SystemFailed."""
        has_gateway = workload.driver in ("redis", "http")
        gateways = [child for node in self._nodes for child in node.children(recursive=True)] if has_gateway else []
        self._pipe.send((workload, seconds))
        self._receive()
        nodes_before, gateways_before = _cpu_us(self._nodes), _cpu_us(gateways)
        sample: Sample = self._receive()
        return replace(
            sample,
            nodes_us=(_cpu_us(self._nodes) - nodes_before) / sample.requests,
            gateway_us=(_cpu_us(gateways) - gateways_before) / sample.requests,
        )

    def close(self) -> None:
        self._pipe.close()
        self._worker.wait()

    def _receive(self) -> Any:
        try:
            message = self._pipe.recv()
        except (EOFError, ConnectionError):
            raise SystemFailed(f"a load generator exited with code {self._worker.wait()}") from None
        if isinstance(message, SystemFailed):
            raise message
        return message


def _cpu_us(processes: list[psutil.Process]) -> float:
    return 1e6 * sum(map(cpu_seconds, processes))


def release_version(python: str) -> str:
    """Return the version of zdynamo that an interpreter imports. Raises: SystemFailed."""
    command = [python, "-P", "-c", "import zdynamo; print(zdynamo.__version__)"]
    if version := subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip():
        return version
    raise SystemFailed(f"{python} cannot import zdynamo: install the checkout into its .venv")
