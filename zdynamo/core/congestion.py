"""The state of a node's connections as the protocol needs it: transfer delays, and byte budgets for responses."""

from collections.abc import Container, Hashable, Iterable

from zdynamo.protocol.client import WRITE_WAIT_MS_MAX
from zdynamo.protocol.cluster import NodeId

SMALL_BYTES = 4 * 2**10  # Smaller records are not budgeted: the limit on requests per turn bounds them.
LARGE_BYTES = 64 * 2**10  # Only larger records are refused because of the responses queued for other connections.
CONNECTION_BYTES_MAX = 16 * 2**20  # Responses for one client or peer. The last admitted record may exceed it.
RETRY_READ_MS = 20  # Time after which a client retries a read that exceeded a budget.
DELAY_KEPT_MS = 5_000  # A transfer delay applies for this long plus twice its own length.
OVERLOADED_MS = 20  # A node is overloaded if its input waits this long for the next turn.
OVERLOAD_KEPT_MS = 500
PEAK_HALF_LIFE_MS = 1_000  # Of the longest wait. A peer may still have a backlog when this node has worked off its own.


class TransferDelays:
    """The recent transfer times of large, chunked frames to and from each peer.

    Timeouts are extended by this time, so a large record is not resent while it is still in transit. A delay grows only
    when a chunk or acknowledgement arrives, so an unresponsive peer still times out.
    """

    def __init__(self) -> None:
        self._peaks: dict[tuple[NodeId, bool], tuple[int, int]] = {}  # Delay and expiry, by peer and direction.

    def retain(self, members: Container[NodeId]) -> None:
        """Forget the delays of all other peers."""
        self._peaks = {key: peak for key, peak in self._peaks.items() if key[0] in members}

    def observe(self, peer: NodeId, age_ms: int, now_ms: int, *, inbound: bool) -> None:
        """Record that a chunk or acknowledgement has arrived for a frame that was queued `age_ms` ago."""
        peak_ms, expires_at_ms = self._peaks.get((peer, inbound), (0, 0))
        if age_ms >= peak_ms or now_ms >= expires_at_ms:
            self._peaks[peer, inbound] = age_ms, now_ms + DELAY_KEPT_MS + 2 * age_ms

    def round_trip_ms(self, peers: Iterable[NodeId], now_ms: int) -> int:
        """Return the longest combined delay of both directions among these peers."""
        longest_ms = 0
        for peer in peers if self._peaks else ():
            peaks = (self._peaks.get((peer, inbound), (0, 0)) for inbound in (False, True))
            longest_ms = max(longest_ms, sum(peak_ms for peak_ms, expires_at_ms in peaks if now_ms < expires_at_ms))
        return longest_ms


class ResponseBudget:
    """Limits the bytes of records that are read for each connection before earlier responses have left the node."""

    def __init__(self) -> None:
        self.queued: dict[Hashable, int] = {}  # Unsent bytes by connection, maintained by the transport.
        self.reserved: dict[Hashable, int] = {}  # Bytes read in this turn, by connection.
        self.exhausted: set[Hashable] = set()  # Connections for which a reservation has failed in this turn.

    def begin_turn(self) -> None:
        self.reserved.clear()
        self.exhausted.clear()

    def has_capacity(self, connection: Hashable) -> bool:
        return self.queued.get(connection, 0) + self.reserved.get(connection, 0) < CONNECTION_BYTES_MAX

    def reserve(self, connection: Hashable, size: int, total_max: int | None = None) -> bool:
        """Reserve bytes for a response, or return False. For a large one, `total_max` limits all connections."""
        reserved = self.reserved.setdefault(connection, 0)
        fits = self.has_capacity(connection)
        if fits and total_max is not None and size > LARGE_BYTES:
            fits = sum(self.queued.values()) + sum(self.reserved.values()) < total_max
        if fits:
            self.reserved[connection] = reserved + size
        else:
            self.exhausted.add(connection)
        return fits


class Congestion:
    """Transfer delays and response budgets, which the transport updates and the protocol consults."""

    def __init__(self) -> None:
        self.delays = TransferDelays()
        self.clients = ResponseBudget()
        self.peers = ResponseBudget()
        self.paused_at_ms = -1  # The last turn whose input may have waited through a pause of this node.
        self._overloaded_at_ms = 0
        self._waited_ms = 0  # The recent peak, because long and short turns alternate.

    def on_long_wait(self, waited_ms: int, now_ms: int) -> None:
        """Record a turn whose input has waited for at least `OVERLOADED_MS`."""
        half_lives = max(0, now_ms - self._overloaded_at_ms) / PEAK_HALF_LIFE_MS
        peak_ms = self.overload_ms(now_ms) / 2 * 0.5**half_lives
        self._waited_ms = max(int(peak_ms), min(waited_ms, OVERLOAD_KEPT_MS))
        self._overloaded_at_ms = now_ms
        if waited_ms >= WRITE_WAIT_MS_MAX:
            self.paused_at_ms = now_ms

    def overload_ms(self, now_ms: int) -> int:
        """Return how long a peer that is as overloaded as this node can take to respond: two turns, or else 0."""
        return 2 * self._waited_ms if now_ms - self._overloaded_at_ms < OVERLOAD_KEPT_MS else 0
