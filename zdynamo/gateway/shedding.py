"""Load shedding for the queue that the client's flow control cannot see: the gateway's own event loop.

Flow control refuses a key only after the gateway has done most of its work for it. Retried Redis pipelines and HTTP
bulk requests can therefore make each iteration of the loop, or *turn*, so long that even the admitted calls time out.
After a refusal, each turn starts requests only for a short time, and refuses the others as soon as they are parsed.
"""

import asyncio

TURNS_PER_TIMEOUT = 100  # Sets the time for which a turn may start requests just after a refusal.
DOUBLING_MS = 1_000  # That time doubles at this interval, so that the full load does not return at once.
SHEDDING_MS = 5_000  # Shedding ends this long after the last refusal.


class Shedder:
    """Limits the length of turns while the gateway is overloaded."""

    def __init__(self) -> None:
        self.is_active = False  # If False, `should_shed` need not be called.
        self._refused_at_ms = 0
        self._turn_began_at_ms: int | None = None  # Set by the first request of a turn.
        self._timeout_share = 0.0  # A request may start for this part of its timeout after that time.

    def on_refusal(self, now_ms: int) -> None:
        """Record that flow control or a node has refused a call as overloaded."""
        self.is_active = True
        self._refused_at_ms = now_ms

    def should_shed(self, timeout_ms: int, now_ms: int) -> bool:
        """Return True if the current turn has lasted too long to start a request with this timeout."""
        if self._turn_began_at_ms is not None:
            return now_ms - self._turn_began_at_ms > self._timeout_share * timeout_ms
        calm_ms = now_ms - self._refused_at_ms
        self.is_active &= calm_ms < SHEDDING_MS
        if self.is_active:
            self._turn_began_at_ms = now_ms
            self._timeout_share = 2 ** (calm_ms / DOUBLING_MS) / TURNS_PER_TIMEOUT
            asyncio.get_running_loop().call_soon(self._end_turn)
        return False

    def _end_turn(self) -> None:
        self._turn_began_at_ms = None
