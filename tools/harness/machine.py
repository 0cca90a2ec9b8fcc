"""Describes and measures the machine that runs a benchmark."""

import os
import platform
import re
import tempfile
import time
from pathlib import Path
from statistics import median

import psutil

FSYNC_SAMPLES = 200
FSYNC_BYTES = 4096


def read_cpu_model() -> str:
    """Return the CPU's model, or its architecture if Linux reports no model, as on ARM."""
    model = re.search(r"(?m)^model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    return model[1] if model else platform.machine()


def read_busy_seconds() -> float:
    """Return the CPU time of the whole machine since its boot, including that of processes that have exited."""
    times = psutil.cpu_times()
    return float(times.user + times.nice + times.system + times.irq + times.softirq)


def measure_fsync_ms() -> float:
    """Return the median time of an fsync after an append under TMPDIR, where the benchmarks store their data."""
    times_ms = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(FSYNC_SAMPLES):
            file.write(os.urandom(FSYNC_BYTES))
            started_at_s = time.perf_counter()
            os.fsync(file)
            times_ms.append(1000 * (time.perf_counter() - started_at_s))
    return median(times_ms)
