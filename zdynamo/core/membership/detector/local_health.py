"""Measures this node's own health from the lateness of its wakeups (local health, Lifeguard 2018).

A paused node cannot process heartbeats. It therefore excludes the pause from its timeouts, lengthens them for a while,
and reports the pause in its heartbeats and in its responses to indirect pings.
"""

from collections import deque

STALL_MS = 100  # A wakeup that is later than this counts as a stall.
RECENT_MS = 1_000  # How long a stall counts as recent.
SCORE_MAX = 4
RECOVERY_MS = 2_000  # The score falls by one after each such period without a stall.
STALLS_MAX = 32  # Number of recent stalls to keep.


class LocalHealth:
    """This node's health score. Zero is healthy, and each stall raises the score."""

    def __init__(self) -> None:
        self._score = 0
        self._score_at_ms = 0  # When the score last changed.
        self._stalls: deque[tuple[int, int]] = deque(maxlen=STALLS_MAX)  # (end time, duration)

    def on_wakeup(self, late_ms: int, now_ms: int) -> int:
        """Record a wakeup that was `late_ms` late. Return the stall's duration, or zero if the delay is normal."""
        if late_ms <= STALL_MS:
            return 0
        self._recover(now_ms)
        self._score = min(SCORE_MAX, self._score + 1)
        self._score_at_ms = now_ms
        self._stalls.append((now_ms, late_ms))
        return late_ms

    def multiplier(self, now_ms: int) -> float:
        """Return the factor, from 1 to 3, by which to lengthen the timeouts for other members."""
        self._recover(now_ms)
        return 1.0 + self._score / 2

    def stalled_ms(self, now_ms: int) -> int:
        """Return the total duration of this node's recent stalls."""
        while self._stalls and now_ms - self._stalls[0][0] > RECENT_MS:
            self._stalls.popleft()
        return sum(stall_ms for _, stall_ms in self._stalls)

    def _recover(self, now_ms: int) -> None:
        steps = min(self._score, (now_ms - self._score_at_ms) // RECOVERY_MS)
        if steps > 0:
            self._score -= steps
            self._score_at_ms += steps * RECOVERY_MS
