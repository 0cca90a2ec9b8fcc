"""Computes how long a flapping member must answer pings before it counts as alive (compare route flap damping).

Every brief return is costly, because requests wait for the member and data is sent to it. One failure per minute and
three restarts within 20 seconds carry no penalty, since they indicate an ordinary outage or maintenance. The period
then doubles with each further event.
"""

from collections import deque

STEADY_FIRST_MS = 1_000
STEADY_MAX_MS = 8_000  # The maximum damping period.
FALLS_FREE = 1
FORGIVEN_MS = 60_000  # The window in which failures are counted.
RESTARTS_FREE = 3
CRASHES_MS = 20_000  # The window in which restarts are counted, to detect a crash loop.
REMEMBERED_MAX = 16  # The length of the failure history and of the restart history.


def steady_ms(beyond_free: int) -> int:
    """Return the damping period for this many failures or restarts above the allowance."""
    if beyond_free <= 0:
        return 0
    return min(STEADY_MAX_MS, STEADY_FIRST_MS << min(beyond_free - 1, REMEMBERED_MAX))


class FlapDamping:
    """The recent failures and restarts of one member."""

    def __init__(self) -> None:
        self._falls: deque[int] = deque(maxlen=REMEMBERED_MAX)
        self._restarts: deque[int] = deque(maxlen=REMEMBERED_MAX)

    def fell(self, now_ms: int) -> None:
        self._falls.append(now_ms)

    def restarted(self, now_ms: int) -> None:
        """Record a restart, and clear the failures of the previous process."""
        self._falls.clear()
        self._restarts.append(now_ms)

    def steady_ms(self, now_ms: int) -> int:
        """Return how long the member must answer pings before it counts as alive."""
        falls = sum(now_ms - at_ms < FORGIVEN_MS for at_ms in self._falls)
        restarts = sum(now_ms - at_ms < CRASHES_MS for at_ms in self._restarts)
        return max(steady_ms(falls - FALLS_FREE), steady_ms(restarts - RESTARTS_FREE))
