"""The clock for timeouts. It never goes backwards, and it advances while the machine is suspended."""

import time

CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # CLOCK_MONOTONIC counts suspension on macOS only.


def now_ms() -> int:
    return time.clock_gettime_ns(CLOCK) // 1_000_000
