"""Recognizes a cluster in which most members have slow disks.

A member that waits for its disk sends heartbeats but answers no pings, and is marked down so that others do its work.
If most members are that slow, none can: each fsync would mark a member down, and so cancel the request that caused
it. Suspects that send heartbeats then get the time that their pongs have recently needed.
"""

from collections.abc import Iterable

SLOW_MS = 1_000  # A pong that takes this long is slow, and a longer gap between heartbeats is an interruption.
KEPT_MS = 60_000  # How long a slow pong is remembered.
TOLERATED_MAX_MS = 20_000  # A member that answers no ping for this long is marked down even in a slow cluster.


class SlowPongs:
    """The peak delay of one member's recent pongs, excluding delays that also interrupted its heartbeats."""

    def __init__(self) -> None:
        self._heartbeat_at_ms: int | None = None
        self._regular_since_ms = 0  # The first heartbeat after the last interruption.
        self._peak_ms = self._expires_at_ms = 0

    def on_heartbeat(self, now_ms: int) -> None:
        if not self.has_heartbeats(now_ms):
            self._regular_since_ms = now_ms
        self._heartbeat_at_ms = now_ms

    def has_heartbeats(self, now_ms: int) -> bool:
        return self._heartbeat_at_ms is not None and now_ms - self._heartbeat_at_ms < SLOW_MS

    def on_pong(self, sent_at_ms: int, now_ms: int) -> None:
        """Record a pong, unless a pause of either node or a stalled network explains its delay."""
        delay_ms = now_ms - sent_at_ms
        if delay_ms >= SLOW_MS and self.has_heartbeats(now_ms) and sent_at_ms >= self._regular_since_ms:
            self._peak_ms, self._expires_at_ms = max(delay_ms, self.peak_ms(now_ms)), now_ms + KEPT_MS

    def peak_ms(self, now_ms: int) -> int:
        return self._peak_ms if now_ms < self._expires_at_ms else 0


def tolerated_ms(members: Iterable[SlowPongs], now_ms: int) -> int:
    """Return how long pongs may be missing, or 0 unless most of the members that send heartbeats are slow.

    The peak is tripled, because a measured delay may cover only a part of one member's fsync, and not this node's own.
    """
    peaks = sorted(each.peak_ms(now_ms) for each in members if each.has_heartbeats(now_ms))
    return min(3 * peaks[(len(peaks) - 1) // 2], TOLERATED_MAX_MS) if peaks else 0
