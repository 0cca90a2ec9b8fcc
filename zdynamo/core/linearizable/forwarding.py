"""Forwarding of a linearizable request to the owner that should propose it.

A late request is no reason to try the next owner: if all nodes are slow, a second proposer only outbids the first. The
forwarding node pings the owners instead, and moves on from one that *lags* behind a majority (`peers/round_trips.py`)
by more than its work explains (`takeover.py`). It also moves on after half of the remaining time, because an owner can
answer pings without reaching a majority. An overloaded node waits longer, and does not move on from an owner that has
failed a request near its deadline.

While a majority of the owners is down, no owner can lag behind one. The request will then most likely fail, and its
client needs time to try the other side of a network partition. The request therefore skips any owner whose round trips
would take more than `DEADLINE_SHARE` of its time. A faster owner still gets it, because that one may reach a majority.
So does one within `QUEUE_MS_MAX`, however short the deadline, because it may only be busy or distant.
"""

from zdynamo.core.context import NodeContext
from zdynamo.core.coordinator.forwarding import ROUND_TRIPS, Coordinate, Forwarding, Forwards
from zdynamo.core.events import Effect
from zdynamo.core.linearizable.takeover import DEADLINE_SHARE, QUEUE_MS_MAX, TakeoverRule
from zdynamo.core.ring.majorities import majority_of
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import Forwarded

PATIENCE_MS_MIN = 1_000  # Otherwise requests near their deadlines would keep taking the term from a working proposer.
RECHECK_MS_MIN = 5  # The pings are compared again after a quarter of the time waited, and at least this long.


class ProposerForwarding(Forwarding):
    """A request that another owner proposes."""

    is_linearizable = True
    owners: tuple[NodeId, ...] = ()
    value_bytes = 0  # The size of the key's stored or new value, whichever is larger.
    is_relayed = False  # The first candidate is only asked to find the proposer.


class ProposerForwards(Forwards):
    """The linearizable requests that this node has forwarded."""

    def __init__(self, context: NodeContext, coordinate: Coordinate, takeover: TakeoverRule) -> None:
        super().__init__(context, coordinate)
        self._takeover = takeover
        self._watched: list[ProposerForwarding] = []  # The requests that may have another candidate, oldest first.
        self._timer = context.timers.add(self._recheck)

    def begin(self, operation: Forwarding, candidates: list[NodeId]) -> list[Effect]:
        assert isinstance(operation, ProposerForwarding)
        self._counters["requests.forwarded"] += 1
        self._watched.append(operation)
        self._timer.by(self._step.now_ms + RECHECK_MS_MIN)
        return super().begin(operation, candidates) + self.ping(operation.owners)

    def on_response(self, node: NodeId, forwarded: Forwarded, operation: Forwarding) -> list[Effect]:
        """Relay a response. After a failure, try no further owner if this node is too overloaded to finish in time."""
        if operation.deadline_at_ms - self._step.now_ms <= self._congestion.overload_ms(self._step.now_ms):
            operation.candidates = []
        return super().on_response(node, forwarded, operation)

    def on_timeout(self, operation: Forwarding) -> list[Effect]:
        """Try the next owner, unless the awaited one is prompt and an overload explains the wait."""
        assert isinstance(operation, ProposerForwarding)
        now_ms = self._step.now_ms
        until_ms = min(operation.deadline_at_ms, now_ms + self._congestion.overload_ms(now_ms))
        if until_ms > now_ms and operation.waiting.intersection(self.prompt_peers(operation)):
            self._pending.reschedule(operation, until_ms)
            return []
        return super().on_timeout(operation)

    def available_peers(self, owners: tuple[NodeId, ...]) -> list[NodeId]:
        """Return the other owners that are connected and not suspected, in order."""
        excluded = self._peer_timeouts.lost | self._placement.suspects | {self._placement.me}
        return [owner for owner in owners if owner not in excluded and not self._placement.is_down(owner)]

    def prompt_peers(self, operation: ProposerForwarding) -> list[NodeId]:
        """Return the available owners that are fast enough to receive a request, in order."""
        prompt = self._select_prompt(operation, self._lags_ms(operation.owners))
        if not self._placement.is_majority_down(operation.owners):
            return prompt
        delay_ms_max = max(QUEUE_MS_MAX, DEADLINE_SHARE * operation.message.deadline_ms / ROUND_TRIPS)
        return [peer for peer in prompt if self._round_trips.delay_ms(peer) <= delay_ms_max]

    def _lags_ms(self, owners: tuple[NodeId, ...]) -> dict[NodeId, int]:
        """Return how far each available peer lags behind a majority of the owners."""
        peers = self.available_peers(owners)
        needed = majority_of(owners) - (self._placement.me in owners)
        return {peer: self._round_trips.lag_ms(peer, peers, needed) for peer in peers}

    def _select_prompt(self, operation: ProposerForwarding, lags_ms: dict[NodeId, int]) -> list[NodeId]:
        return [
            peer
            for peer, lag_ms in lags_ms.items()
            if self._takeover.excuse(peer, lag_ms, operation.message, operation.value_bytes)
        ]

    def ping(self, owners: tuple[NodeId, ...]) -> list[Effect]:
        """Refresh the measurements that `prompt_peers` compares."""
        return self._round_trips.probe(self.available_peers(owners))

    def _recheck(self) -> list[Effect]:
        """Move on the requests whose candidates all lag. This needs a timer, because a paused owner sends no pong."""
        watched = self._watched = [each for each in self._watched if each.candidates and not each.answered]
        if not watched:
            return []
        self._timer.by(self._step.now_ms + max(RECHECK_MS_MIN, (self._step.now_ms - watched[-1].arrived_at_ms) // 4))
        replica_sets = dict.fromkeys(each.owners for each in watched)
        lags_ms = {owners: self._lags_ms(owners) for owners in replica_sets}
        effects = [ping for owners in replica_sets for ping in self.ping(owners)]
        stalled = [each for each in watched if each.waiting.isdisjoint(self._select_prompt(each, lags_ms[each.owners]))]
        for operation in stalled:
            effects += self.on_timeout(operation)
        return effects

    def _patience_ms(self, operation: Forwarding, remaining_ms: int) -> int:
        round_trip_ms = self._round_trips.longest_ms(operation.waiting) + self._congestion.overload_ms(
            self._step.now_ms
        )
        return max(remaining_ms // 2, PATIENCE_MS_MIN + ROUND_TRIPS * round_trip_ms)
