"""Computes how long a flapping member must answer pings before it counts as alive (compare route flap damping).

Every brief return is costly, because requests wait for the member and data is sent to it. One failure per minute and
three restarts within 20 seconds carry no penalty, since they indicate an ordinary outage or maintenance. The period
then doubles with each further event.
"""

from collections import deque

STEADY_FIRST_MS = 1_000
STEADY_MAX_MS = 8_000  # The maximum damping period.
FAILURES_ALLOWED = 1
FAILURE_WINDOW_MS = 60_000  # The window in which failures are counted.
RESTARTS_ALLOWED = 3
RESTART_WINDOW_MS = 20_000  # The window in which restarts are counted, to detect a crash loop.
HISTORY_MAX = 16  # The length of the failure history and of the restart history.


def steady_ms(excess: int) -> int:
    """Return the damping period for this many failures or restarts above the allowance."""
    if excess <= 0:
        return 0
    return min(STEADY_MAX_MS, STEADY_FIRST_MS << min(excess - 1, HISTORY_MAX))


class FlapDamping:
    """The recent failures and restarts of one member."""

    def __init__(self) -> None:
        self._failures: deque[int] = deque(maxlen=HISTORY_MAX)
        self._restarts: deque[int] = deque(maxlen=HISTORY_MAX)

    def on_failure(self, now_ms: int) -> None:
        self._failures.append(now_ms)

    def on_restart(self, now_ms: int) -> None:
        """Record a restart, and clear the failures of the previous process."""
        self._failures.clear()
        self._restarts.append(now_ms)

    def steady_ms(self, now_ms: int) -> int:
        """Return how long the member must answer pings before it counts as alive."""
        failures = sum(now_ms - at_ms < FAILURE_WINDOW_MS for at_ms in self._failures)
        restarts = sum(now_ms - at_ms < RESTART_WINDOW_MS for at_ms in self._restarts)
        return max(steady_ms(failures - FAILURES_ALLOWED), steady_ms(restarts - RESTARTS_ALLOWED))
