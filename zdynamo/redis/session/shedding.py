"""Load shedding for the one queue that the client's flow control cannot see: the gateway's own event loop.

Flow control refuses a command only after the gateway has done most of its work for it. Pipelining clients that retry
can therefore make each iteration of the loop, or *turn*, so long that even the admitted commands time out. After a
refusal, each turn starts commands only for a short time, and refuses the others as soon as they are parsed.
"""

import asyncio

TURNS_PER_TIMEOUT = 100  # Sets the time for which a turn may start commands just after a refusal.
DOUBLING_MS = 1_000  # That time doubles at this interval, so that the full load does not return at once.
SHEDDING_MS = 5_000  # Shedding ends this long after the last refusal.


class Shedder:
    """Limits the length of turns while the gateway is overloaded."""

    def __init__(self, timeout_ms: int) -> None:
        self.is_active = False  # If False, `should_shed` need not be called.
        self._turn_ms = timeout_ms / TURNS_PER_TIMEOUT
        self._refused_at_ms = 0
        self._shed_after_ms: float | None = None  # Set by the first command of a turn.

    def on_refusal(self, now_ms: int) -> None:
        """Record that flow control or a node has refused a command as overloaded."""
        self.is_active = True
        self._refused_at_ms = now_ms

    def should_shed(self, now_ms: int) -> bool:
        """Return True if the current turn has no time left for another command."""
        if self._shed_after_ms is not None:
            return now_ms > self._shed_after_ms
        calm_ms = now_ms - self._refused_at_ms
        self.is_active = calm_ms < SHEDDING_MS
        if self.is_active:
            self._shed_after_ms = now_ms + self._turn_ms * 2 ** (calm_ms / DOUBLING_MS)
            asyncio.get_running_loop().call_soon(self._end_turn)
        return False

    def _end_turn(self) -> None:
        self._shed_after_ms = None
