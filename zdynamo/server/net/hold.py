"""Decides when a busy node leaves its clients' frames unread, so that they form one batch.

Independent clients send one request per frame. A node that reads each at once spends most of its time on small
batches, each with its own peer frames and fsyncs. A *hold* lasts until the requests in progress are answered. To the
protocol, it is network delay.

A hold helps only if peers respond quickly. One that reaches its limit therefore suspends holding, for twice as long
each time.
"""

from collections.abc import Sequence, Sized

HOLD_MS_MAX = 20
REQUESTS_MIN = 9  # With fewer requests in progress, a larger batch saves less than the wait costs.
FRAME_REQUESTS_MAX = 8  # Clients that send more in an average frame batch their own requests.
SUSPENSION_MS_MAX = 10_000


class Hold:
    """The state of holding. All times are monotonic."""

    def __init__(self) -> None:
        self.since_ms: int | None = None  # The start of the current hold.
        self._suspension_ms = 0
        self._suspended_until_ms = 0

    def on_read(self, frames: Sequence[tuple[bytes, Sized]], unanswered: int, now_ms: int) -> None:
        """Start a hold, if it is worthwhile, after a turn that has read client frames."""
        is_busy = unanswered >= REQUESTS_MIN
        is_busy = is_busy and sum([len(requests) for _, requests in frames]) <= FRAME_REQUESTS_MAX * len(frames)
        self.since_ms = now_ms if is_busy and now_ms >= self._suspended_until_ms else None

    def remaining_ms(self, unanswered: int, now_ms: int) -> int:
        """Return how much longer the node may hold its input, or end the hold and return 0."""
        if self.since_ms is None:
            return 0
        remaining_ms = self.since_ms + HOLD_MS_MAX - now_ms
        if not unanswered:
            self._suspension_ms = 0
        elif remaining_ms > 0:
            return remaining_ms
        else:
            self._suspension_ms = min(SUSPENSION_MS_MAX, 2 * self._suspension_ms or HOLD_MS_MAX)
            self._suspended_until_ms = now_ms + self._suspension_ms
        self.since_ms = None
        return 0
