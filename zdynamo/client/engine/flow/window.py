"""The window: how many calls a client has in flight.

The window admits the calls that the cluster completes within an acceptable latency. A *round* lasts until as many calls
have finished as were in flight. Its throughput is that number divided by their latency (Little's law), and the next
size is the throughput times the acceptable latency. The rules are:

1. The *standard* window fits the round trip, which is the latency of the fastest round.
2. Only probes can show that the round trip has grown, because a slow call may have met a pause or an overload.
   An overload that also delays the probes is taken for distance, until rule 4 applies.
3. The window grows until its latency is twice that of a standard window, judged by the faster of two rounds.
4. It shrinks if calls queue for a quarter of their time to spare, so that many clients meet their deadlines.
5. A call that takes much longer than the others is waiting for a fault, and gives up its place.
6. Chunks cost the client so little that their whole window queues at the nodes, ahead of other clients' calls. For
   them, rule 3 starts only after two standard windows of such chunks, and allows no further queueing. These rounds
   distinguish busy nodes from a slow link or disk. A window that may grow is rounded up to `CHUNKS_WINDOW`.

Chunks, large values and ranges count as several calls. The size of a range is estimated from recent pages, so after
many small pages, one window of large pages can start together.
"""

from itertools import takewhile
from math import inf
from typing import Any

from msgspec import Struct

from zdynamo.client.engine.calls import Call, Chunk
from zdynamo.client.engine.health import HealthMonitor
from zdynamo.client.engine.outcomes import DeadlinePassed, Outcome
from zdynamo.protocol.client import ConditionFailed, OutcomeUnknown, Overloaded, QuorumNotMet
from zdynamo.protocol.request_types import SUCCESS_RESPONSES

WINDOW = 256  # The standard size for nearby nodes, which it keeps busy.
WINDOW_MIN = 16
CHUNKS_WINDOW = 768  # Three full chunks of writes. A smaller window divides them, and each part needs a commit.
PRESUMED_CALLS_PER_MS = 25  # The throughput that a lightly loaded client presumes, because it cannot measure any.
PRESUMED_WINDOW_MAX = 2_000  # The default of `limits.requests_max`.
QUEUEING_SHARE = 1 / 4  # The part of its deadline for which a call may queue at the nodes.
BATCHING_MS = 30  # Further acceptable queueing, because nodes serve a larger batch at a lower cost per call.
STALLED_MS = 100  # A call gives up its place after this time plus twice the latency of other calls.
UNMEASURED = (0.0, 0.0)

SERVED = SUCCESS_RESPONSES | {ConditionFailed}
UNSERVED = frozenset({DeadlinePassed, OutcomeUnknown, Overloaded, QuorumNotMet})


class Round(Struct):
    """Totals of the calls that have been served or have timed out since the last resize, each with its weight."""

    began_at_ms: int
    load: int = 0  # The calls in flight with the first of them.
    finished: int = 0
    unserved: int = 0
    latencies_ms: int = 0
    deadlines_ms: int = 0
    slowest_ms: int = 0

    def latency_ms(self, now_ms: int) -> float:
        """Return the time that `load` calls take. The mean alone would halve it for calls that start together."""
        return max(self.latencies_ms / self.finished, min(self.slowest_ms, now_ms - self.began_at_ms))


class Window:
    """The calls that have a place in the window. Invariant: `load` is the sum of their weights."""

    def __init__(self, health: HealthMonitor) -> None:
        self.size: float = WINDOW
        self.load = 0
        self.latency_ms = 0.0  # Of the last round.
        self.deadline_ms = 0.0  # The mean of the last round.
        self._health = health
        self._fastest_ms = inf  # The latency of the fastest round.
        self._standard_size: float = WINDOW  # Larger if even a light load has a long round trip.
        self._standard_ms = inf  # The latency with about a standard window or less.
        self._chunk_rounds_ms: dict[type, tuple[float, float]] = {}  # The last two standard windows, by request type.
        self._unloaded_ms = inf  # The latency with the smallest window.
        self._patience_ms = STALLED_MS  # The latency of the last call. It grows while no call is served.
        self._calls: dict[Call[Any], int] = {}  # The load when each call started, oldest first.
        self._round = Round(began_at_ms=0)

    def add(self, call: Call[Any], now_ms: int) -> None:
        call.started_at_ms = now_ms
        self.load += call.weight
        self._calls[call] = self.load

    def remove(self, call: Call[Any], outcome: Outcome | None, now_ms: int) -> None:
        """Free the place of a finished call, and resize the window if that ends the round.

        A call without an `outcome` does not count towards the round.
        """
        latency_ms = now_ms - call.started_at_ms + 1
        is_served = type(outcome) in SERVED
        if is_served:
            self._patience_ms = latency_ms
        load_at_start = self._calls.pop(call, None)
        if load_at_start is None:
            return
        totals = self._round
        weight = call.weight
        # A cancellation or an early failure says nothing about the load.
        if is_served or (type(outcome) in UNSERVED and call.due_ms - now_ms <= call.deadline_ms // 4):
            if not totals.load:
                totals.load = max(self.load, load_at_start)
            totals.finished += weight
            if not is_served:
                totals.unserved += weight
            totals.latencies_ms += weight * latency_ms
            totals.deadlines_ms += weight * call.deadline_ms
            if latency_ms > totals.slowest_ms:
                totals.slowest_ms = latency_ms
        self.load -= weight
        if totals.finished and (totals.finished >= totals.load or not self.load):
            self._round = Round(began_at_ms=now_ms)
            self._resize(totals, totals.latency_ms(now_ms), type(call.request) if type(call) is Chunk else None)

    def release_stalled(self, now_ms: int) -> None:
        """Free the places of stalled calls. While no call is served, each release takes twice as long as the last."""
        stalled_ms = STALLED_MS + 2 * max(self._patience_ms, int(self.latency_ms))
        for call in list(takewhile(lambda call: now_ms - call.started_at_ms >= stalled_ms, self._calls)):
            del self._calls[call]
            self.load -= call.weight
            self._patience_ms = stalled_ms

    def _resize(self, totals: Round, latency_ms: float, chunk_type: type | None) -> None:
        load = totals.load
        served = totals.finished - totals.unserved
        self.deadline_ms = totals.deadlines_ms / totals.finished
        if served > totals.finished / 2:
            self._update_baselines(load, latency_ms, chunk_type)
        self.latency_ms = latency_ms
        self._fastest_ms = min(self._fastest_ms, latency_ms)
        round_trip_ms = max(self._fastest_ms, min(latency_ms, self._health.distance_ms))
        presumed_size = max(WINDOW, min(PRESUMED_WINDOW_MAX, PRESUMED_CALLS_PER_MS * round_trip_ms))
        if load < WINDOW_MIN:
            if served and latency_ms < QUEUEING_SHARE * self.deadline_ms:
                self.size = self._standard_size = presumed_size
            return
        self._standard_size = min(self._standard_size, presumed_size)
        calls_per_ms = load / latency_ms * served / totals.finished
        if chunk_type:
            standard_ms = min(*self._chunk_rounds_ms.get(chunk_type, UNMEASURED), latency_ms)
            # Busy nodes spend the whole latency on the standard window itself, so that part is not doubled.
            size = calls_per_ms * 2 * standard_ms - WINDOW
            # If the latency is unmeasured or far too low, the standard window measures it.
            by_queueing = max(self._standard_size, max(CHUNKS_WINDOW, size) if size > 0 else 0)
        else:
            doubled_ms = 2 * min(self._standard_ms, latency_ms)
            by_queueing = max(self._standard_size, calls_per_ms * (doubled_ms + BATCHING_MS))
        if by_queueing > load:  # The round has not shown that a larger window would queue.
            by_queueing = max(by_queueing, self.size)
        unloaded_ms = min(self._unloaded_ms, latency_ms)
        by_deadline = calls_per_ms * (unloaded_ms + QUEUEING_SHARE * (self.deadline_ms - unloaded_ms))
        halved = min(load, self.size) / 2  # One bad round may be only a pause.
        self.size = max(WINDOW_MIN, halved, min(by_queueing, by_deadline))

    def _update_baselines(self, load: int, latency_ms: float, chunk_type: type | None) -> None:
        """Lower a baseline at any load, but raise it only at its own, to which the window shrinks if it is too low."""
        if load <= self._standard_size + WINDOW_MIN or latency_ms < self._standard_ms:
            self._standard_ms = min(latency_ms, self.latency_ms or inf)
        if chunk_type and load >= 3 / 4 * WINDOW:  # Chunks fill a window only approximately.
            rounds_ms = self._chunk_rounds_ms.get(chunk_type, UNMEASURED)
            if load <= 5 / 4 * self._standard_size or latency_ms < min(rounds_ms):
                self._chunk_rounds_ms[chunk_type] = rounds_ms[1], latency_ms
        if min(load, self.size) <= WINDOW_MIN or latency_ms < self._unloaded_ms:
            self._unloaded_ms = latency_ms
