"""The round-trip time to each peer, measured by pings. Timeouts and the choice among replicas follow it.

The round trip is the minimum of the last three pings, which filters out queueing. A ping that takes much longer is
repeated immediately, so a peer that has become slow is recognized within three round trips.

A peer's *delay* is the part of a ping above the lowest round trip to its zone. A peer *lags* if its delay is far above
that of other peers, so a delay that all peers share, as under overload, makes none lag. Nor does *jitter*:
where delays vary, one fast ping of another peer proves little, so its recent slow ones count too.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from zdynamo.core.component import Component
from zdynamo.core.events import Effect, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.hedging import NEAR_MS, near_limit_ms
from zdynamo.protocol.peer import Ping
from zdynamo.protocol.statistics import RoundTrip

SAMPLES = 3
JITTER_SAMPLES = 32  # The jitter of a peer is measured by at most this many pings,
JITTER_KEPT_MS = 2_000  # which are at most this old.
PROBE_MS = 10  # A peer is probed no sooner than this after its last pong.
WINDOW_STEP_MS = 5  # Background copying keeps one more page in flight for each this much round trip.
WINDOW_MAX = 16
BUSY_WINDOW = 3  # For a near peer that responds late because of load. More pages would arrive in bursts.


class PingTime(NamedTuple):
    """How long a ping has taken, and when it was sent."""

    duration_ms: int
    sent_at_ms: int


NO_PING = PingTime(duration_ms=0, sent_at_ms=-(2**62))  # Older than any ping.


class RoundTrips(Component):
    """The latest pings of each peer."""

    def __init__(self, step: Step, slow_ms: int) -> None:
        """Create an empty table. A peer is *slow* if its round trip is `slow_ms` above the usual one for its zone."""
        super().__init__(step)
        self.far_ms: dict[NodeId, int] = {}  # The round trips above `NEAR_MS`, of peers that are not down.
        self._slow_ms = slow_ms
        self._samples_ms: dict[NodeId, tuple[int, ...]] = {}
        self._recent_pings: dict[NodeId, deque[PingTime]] = {}
        self._measured_at_ms: dict[NodeId, int] = {}
        self._probed_at_ms: dict[NodeId, tuple[int, int]] = {}  # The first and the last of the unanswered probes.
        self._distance_ms: dict[NodeId, int] = {}  # The lowest round trip since a peer was down. Load has no effect.
        self._zones: dict[NodeId, str] = {}  # Of the members.
        self._lowest_ms: dict[str, int] = {}  # The lowest round trip to each zone since the node started.

    def measure(self, peer: NodeId, sent_at_ms: int) -> list[Effect]:
        """Record the response to a ping. Return another ping if the result needs confirmation."""
        now_ms = self._step.now_ms
        if sent_at_ms < self._measured_at_ms.get(peer, sent_at_ms):  # Pings that waited through one pause count once.
            return []
        self._probed_at_ms.pop(peer, None)
        self._measured_at_ms[peer], sample_ms = now_ms, now_ms - sent_at_ms
        samples_ms = self._samples_ms[peer] = (*self._samples_ms.get(peer, ()), sample_ms)[-SAMPLES:]
        self._recent_pings.setdefault(peer, deque(maxlen=JITTER_SAMPLES)).append(PingTime(sample_ms, sent_at_ms))
        self._distance_ms[peer] = min(sample_ms, self._distance_ms.get(peer, sample_ms))
        zone = self._placement.members[peer].record.zone
        self._lowest_ms[zone] = min(sample_ms, self._lowest_ms.get(zone, sample_ms))
        self._update(peer)
        confirmed_ms = min(samples_ms) if len(samples_ms) == SAMPLES else 0
        return [Send(peer, Ping(0, now_ms))] if sample_ms > near_limit_ms(confirmed_ms) else []

    def probe(self, peers: Iterable[NodeId]) -> list[Effect]:
        """Ping the peers without a fresh measurement. An unanswered probe is repeated, because it may be lost."""
        now_ms = self._step.now_ms
        pings: list[Effect] = []
        for peer in peers:
            first_ms, last_ms = self._probed_at_ms.get(peer, (now_ms, now_ms - self._slow_ms))
            is_fresh = peer in self._measured_at_ms and now_ms - self._measured_at_ms[peer] < PROBE_MS
            if not is_fresh and now_ms - last_ms >= self._slow_ms:
                self._probed_at_ms[peer] = first_ms, now_ms
                pings.append(Send(peer, Ping(0, now_ms)))
        return pings

    def is_outlier(self, peer: NodeId) -> bool:
        """Return True if a peer is slow while at least half of the others are not, and it lags behind one of those."""
        if peer not in self.far_ms or not self._is_slow(peer):
            return False
        others = [other for other in self._samples_ms if other != peer and not self._placement.is_down(other)]
        healthy = [other for other in others if not self._is_slow(other)]
        # A large cluster pings few peers at a time, so one recent ping must suffice to show that not all have slowed.
        return 2 * len(healthy) >= len(others) and self.lag_ms(peer, healthy, needed=1) > self._slow_ms

    def lag_ms(self, peer: NodeId, others: Iterable[NodeId], needed: int) -> int:
        """Return how far a peer lags behind `needed` of the others, or 0. `probe` keeps this current.

        Their pings must be as recent as the peer's, because all may have slowed.
        """
        ping = self._slowest_ping(peer)
        excess_ms = ping.duration_ms - near_limit_ms(self.usual_ms(peer))
        if excess_ms <= 0:
            return 0
        recent = [other for other in others if other != peer and self._last_ping(other).sent_at_ms >= ping.sent_at_ms]
        delays_ms = sorted(max(self.delay_ms(other), self._jitter_ms(other)) for other in recent)
        return max(0, excess_ms - 2 * delays_ms[needed - 1]) if 0 < needed <= len(delays_ms) else 0

    def is_delayed(self, peer: NodeId) -> bool:
        """Return True if a peer's latest ping was slow, or all recent ones took longer than its distance explains.

        One slow ping suffices, because confirming it takes two more slow round trips.
        """
        return self.delay_ms(peer) > self._slow_ms or self.far_ms.get(peer, 0) > near_limit_ms(self.usual_ms(peer))

    def delay_ms(self, peer: NodeId) -> int:
        """Return the part of a peer's latest ping that its distance does not explain."""
        return self._slowest_ping(peer).duration_ms - self.usual_ms(peer)

    def usual_ms(self, peer: NodeId) -> int:
        """Return the lowest round trip to any node of the peer's zone."""
        return self._lowest_ms.get(self._zones.get(peer, ""), 0)

    def _jitter_ms(self, peer: NodeId) -> int:
        """Return the second longest of a peer's recent delays, because the longest may be a single pause."""
        since_ms = self._step.now_ms - JITTER_KEPT_MS
        durations_ms = sorted(
            ping.duration_ms for ping in self._recent_pings.get(peer, ()) if ping.sent_at_ms >= since_ms
        )
        return min(self._slow_ms, durations_ms[-2] - self.usual_ms(peer)) if len(durations_ms) > 1 else 0

    def _last_ping(self, peer: NodeId) -> PingTime:
        """Return the last ping that the peer has answered."""
        if peer not in self._samples_ms:
            return NO_PING
        duration_ms = self._samples_ms[peer][-1]
        return PingTime(duration_ms, self._measured_at_ms[peer] - duration_ms)

    def _slowest_ping(self, peer: NodeId) -> PingTime:
        """Return the last ping, or an unanswered probe that has already taken longer."""
        probed_at_ms, _ = self._probed_at_ms.get(peer, (self._step.now_ms, self._step.now_ms))
        return max(self._last_ping(peer), PingTime(self._step.now_ms - probed_at_ms, probed_at_ms))

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        placement.drop_former_members(self._probed_at_ms)
        self._zones = {peer: member.record.zone for peer, member in placement.members.items()}
        for peer in list(self._samples_ms):
            self._update(peer)
            if peer not in placement.members or placement.is_down(peer):
                self._distance_ms.pop(peer, None)
            if peer not in placement.members:
                del self._samples_ms[peer], self._measured_at_ms[peer], self._recent_pings[peer]
        for zone in self._lowest_ms.keys() - placement.zones.values():
            del self._lowest_ms[zone]

    def _update(self, peer: NodeId) -> None:
        self.far_ms.pop(peer, None)
        if (round_trip_ms := min(self._samples_ms[peer])) > NEAR_MS and not self._placement.is_down(peer):
            self.far_ms[peer] = round_trip_ms

    def longest_ms(self, peers: Iterable[NodeId]) -> int:
        """Return the longest round trip to any of these peers."""
        return max([self.far_ms.get(peer, 0) for peer in peers], default=0)

    def distance_ms(self, peers: Iterable[NodeId]) -> int:
        """Return the round trip to the farthest of these peers, without the delays that load or a slow disk adds."""
        distance_ms = max([self._distance_ms.get(peer, 0) for peer in peers], default=0)
        return distance_ms if distance_ms > NEAR_MS else 0

    def window(self, peers: Iterable[NodeId]) -> int:
        """Return how many pages of background copying must be in flight to keep the links to these peers busy."""
        peers = [peer for peer in peers if peer in self.far_ms]
        return min(WINDOW_MAX, max(BUSY_WINDOW, 1 + self.distance_ms(peers) // WINDOW_STEP_MS)) if peers else 1

    def nearest_first(self, peers: Iterable[NodeId]) -> tuple[NodeId, ...]:
        """Sort peers by round trip. Those about as near as the nearest keep their order, which spreads the load."""
        round_trips_ms = {peer: self.far_ms.get(peer, 0) for peer in peers}
        limit_ms = near_limit_ms(min(round_trips_ms.values(), default=0))
        return tuple(sorted(round_trips_ms, key=lambda peer: max(limit_ms, round_trips_ms[peer])))

    def describe(self) -> tuple[RoundTrip, ...]:
        """Return the round trip of each measured peer that is not down."""
        return tuple(
            RoundTrip(peer, min(samples_ms), len(samples_ms) == SAMPLES and self._is_slow(peer))
            for peer, samples_ms in sorted(self._samples_ms.items())
            if not self._placement.is_down(peer)
        )

    def _is_slow(self, peer: NodeId) -> bool:
        zone = self._placement.members[peer].record.zone
        usual_ms = 0 if zone == self._placement.view.me.zone else self._lowest_ms.get(zone, 0)
        return self.far_ms.get(peer, 0) >= near_limit_ms(usual_ms) + self._slow_ms

    def notices(self) -> Iterator[str]:
        """Name the slow peers. If all of several peers are slow, the cause is probably this node."""
        measured = self.describe()
        slow = sorted(f"{self._placement.name_of(each.peer)} ({each.ms} ms)" for each in measured if each.is_slow)
        if len(slow) == len(measured) > 1:
            yield f"all peers respond slowly: {', '.join(slow)} (check this node's network, disk and load)"
        elif slow:
            yield f"slow: {', '.join(slow)} (check the network, disk and load, or set node.zone for a distant node)"
