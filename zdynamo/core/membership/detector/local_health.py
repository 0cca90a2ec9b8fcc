"""How well does this node itself run? It measures how late it is woken (local health, Lifeguard 2018).

A node that stood still has not heard what was said meanwhile. It blames nobody for that time, gives everybody more time
for a while, and says so in its heartbeats and to those who ask it about others.
"""

from collections import deque

STALL_MS = 100  # that this node may be woken late; if it is later, it stood still for that time
RECENT_MS = 1_000  # for which a stall counts as recent
SCORE_MAX = 4  # further stalls only keep it there
CALM_MS = 2_000  # without a stall, after which the score falls by one
STALLS_MAX = 32  # remembered as recent; the oldest is forgotten


class LocalHealth:
    """This node's health score: 0 is well, and each stall raises it."""

    def __init__(self) -> None:
        self._score = 0
        self._score_at_ms = 0  # when it was last raised, or fell
        self._stalls: deque[tuple[int, int]] = deque(maxlen=STALLS_MAX)  # when it ended, how long it was

    def woken(self, late_ms: int, now_ms: int) -> int:
        """For how long this node stood still before it was woken so late; 0 if that is nothing unusual."""
        if late_ms <= STALL_MS:
            return 0
        self._recover(now_ms)
        self._score = min(SCORE_MAX, self._score + 1)
        self._score_at_ms = now_ms
        self._stalls.append((now_ms, late_ms))
        return late_ms

    def multiplier(self, now_ms: int) -> float:
        """By how much the timeouts for others are longer than usual: 1 to 3."""
        self._recover(now_ms)
        return 1.0 + self._score / 2

    def stalled_ms(self, now_ms: int) -> int:
        """For how long this node has recently stood still, all together."""
        while self._stalls and now_ms - self._stalls[0][0] > RECENT_MS:
            self._stalls.popleft()
        return sum(stall_ms for _, stall_ms in self._stalls)

    def _recover(self, now_ms: int) -> None:
        steps = min(self._score, (now_ms - self._score_at_ms) // CALM_MS)
        if steps > 0:
            self._score -= steps
            self._score_at_ms += steps * CALM_MS
