"""Estimates when client requests arrived, for the statistics.

Deadlines use an upper bound (`common/system/backlog.py`), by which every request in the second after a pause has waited
through it. Statistics charge a stall only to a request that is read promptly after it, and before the node has
responded on that connection again. A later request may be the client's reaction to that response.
"""

from zdynamo.core.admin.request_metrics import SLOW_US

DELIVERY_US = 50_000  # After a pause, ZeroMQ's I/O thread has this long to deliver the requests that have waited.
KEPT_US = 2_000_000  # The time of a connection's latest response is forgotten after this long.


class Arrivals:
    """The node's latest stall, and its latest response on each connection. Times are monotonic."""

    def __init__(self) -> None:
        self.stalled_at_us = 0
        self.resumed_at_us = 0
        self.responded_at_us: dict[bytes, int] = {}

    def estimate_us(self, client: bytes, read_at_us: int) -> int:
        """Return the arrival time of a request whose upper bound includes the stall."""
        follows_response = self.stalled_at_us + SLOW_US <= self.responded_at_us.get(client, 0) <= read_at_us
        has_waited = read_at_us <= self.resumed_at_us + DELIVERY_US and not follows_response
        return min(read_at_us, self.stalled_at_us) if has_waited else read_at_us

    def expire(self, now_us: int) -> None:
        self.responded_at_us = {each: at_us for each, at_us in self.responded_at_us.items() if at_us > now_us - KEPT_US}
