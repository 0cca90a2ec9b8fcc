"""Runs anti-entropy exchanges, and tracks the differences that they find."""

from collections.abc import Iterator

from zdynamo.core.anti_entropy.exchange import Exchange
from zdynamo.core.anti_entropy.hashes import both_own
from zdynamo.core.anti_entropy.record_exchange import RecordExchange
from zdynamo.core.anti_entropy.repair_sessions import Place, RepairSessions
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.protocol.background import Hashes, LeafKeys, RecordsSwapped
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import PeerMessage

EXCHANGES_MAX = 8  # Maximum number of concurrent exchanges.
QUIET_MS = 10_000  # Backoff after an exchange that found differences but repaired none.


class Exchanges(Service):
    """The running exchanges, at most one per partition and peer."""

    def __init__(
        self, context: NodeContext, records: RecordExchange, sessions: RepairSessions, numbers: Iterator[int]
    ) -> None:
        super().__init__(context)
        self._records = records
        self._sessions = sessions
        self._numbers = numbers
        self._in_progress: dict[Place, Exchange] = {}  # An exchange moves to the end when it scans keys.
        self._known: dict[Place, int] = {}  # When each unresolved difference was found.
        self._quiet: dict[Place, int] = {}  # When each backoff ends.

    @property
    def has_room(self) -> bool:
        return len(self._in_progress) < EXCHANGES_MAX

    def includes(self, place: Place) -> bool:
        """Return True if an exchange for this peer and partition is running."""
        return place in self._in_progress

    def is_quiet(self, place: Place, now_ms: int) -> bool:
        """Return True if this peer and partition are still in backoff."""
        return now_ms < self._quiet.get(place, 0)

    @property
    def next_due_ms(self) -> int:
        return min((exchange.due_ms for exchange in self._in_progress.values()), default=NEVER)

    def begin(self, place: Place, placement: Placement, now: Now) -> list[Effect]:
        """Compare a partition with an owner."""
        peer, partition = place
        exchange = Exchange(self._records, peer, partition, numbers=self._numbers, now_ms=now.monotonic_ms)
        self._in_progress[place] = exchange
        if placement.is_down(peer) or not both_own(peer, partition, placement):
            exchange.give_up()
            self._ended(exchange, placement, now)
            return []
        return [Send(peer, exchange.ask_leaves(placement, now))]

    def act(self, placement: Placement, now: Now) -> list[Effect]:
        """Advance the exchanges that are due. Only one scans local keys, to keep the step short."""
        for exchange in self._in_progress.values():
            if exchange.due_ms <= now.monotonic_ms:
                exchange.extend(
                    self._congestion.delays.round_trip_ms(placement.writers[exchange.partition], now.monotonic_ms), now
                )
        due = [exchange for exchange in self._in_progress.values() if exchange.due_ms <= now.monotonic_ms]
        looking = [exchange for exchange in due if exchange.step == "look"][:1]
        for exchange in looking:
            place = exchange.peer, exchange.partition
            self._in_progress[place] = self._in_progress.pop(place)
        effects: list[Effect] = []
        for exchange in [exchange for exchange in due if exchange.step != "look"] + looking:
            effects += self._went_on(exchange, exchange.act(placement, now), placement, now)
        return effects

    def answered(
        self, sender: NodeId, message: Hashes | LeafKeys | RecordsSwapped, placement: Placement, now: Now
    ) -> list[Effect]:
        """Pass a response to its exchange. Ignore a response that matches no request in flight."""
        exchange = self._in_progress.get((sender, message.partition))
        if exchange is None or exchange.asked != message.request:
            return []
        if isinstance(message, Hashes):
            return self._went_on(exchange, exchange.hashes(message, now), placement, now)
        if isinstance(message, LeafKeys):
            return self._went_on(exchange, exchange.keys(message, now), placement, now)
        return self._went_on(exchange, exchange.swapped(message, placement, now), placement, now)

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        """Abort the exchanges with peers that are down or no longer share the partition."""
        for (peer, partition), exchange in self._in_progress.items():
            if placement.is_down(peer) or not both_own(peer, partition, placement):
                exchange.give_up()

    def owners_changed(self, placement: Placement) -> None:
        self._known = {place: since for place, since in self._known.items() if both_own(*place, placement)}
        self._quiet.clear()

    def alike(self, place: Place) -> None:
        """Clear the known difference and the backoff, because the roots match."""
        self._known.pop(place, None)
        self._quiet.pop(place, None)

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        """Return the gauges of unresolved differences, once at least one exchange has completed."""
        if not self._counters.get("compare.partitions"):
            return {}
        first_ms = min(self._known.values(), default=now.monotonic_ms)
        return {"compare.known": len(self._known), "compare.known_ms": now.monotonic_ms - first_ms}

    def notices(self, placement: Placement, now: Now) -> Iterator[str]:
        if self._known:
            partitions = len({partition for _, partition in self._known})
            differ = "1 partition differs" if partitions == 1 else f"{partitions} partitions differ"
            names = placement.names(sorted({peer for peer, _ in self._known}))
            seconds = (now.monotonic_ms - min(self._known.values())) // 1000
            yield f"{differ} from {names}, known for {seconds} s: what one of them lacks is being brought to it"

    def _went_on(self, exchange: Exchange, message: PeerMessage | None, placement: Placement, now: Now) -> list[Effect]:
        if exchange.differs:
            self._known.setdefault((exchange.peer, exchange.partition), now.monotonic_ms)
        if exchange.ended:
            self._ended(exchange, placement, now)
        return [] if message is None else [Send(exchange.peer, message)]

    def _ended(self, exchange: Exchange, placement: Placement, now: Now) -> None:
        place = exchange.peer, exchange.partition
        del self._in_progress[place]
        why = ""
        if exchange.failed:
            node = placement.me if exchange.failed_here else exchange.peer
            why = f"{placement.name_of(node)} {exchange.failed}"
        elif exchange.differs and not exchange.stored:
            self._quiet[place] = now.monotonic_ms + QUIET_MS
        if not (why or exchange.refused):
            self._known.pop(place, None)
        counters = self._counters
        counters["compare.failed" if why else "compare.partitions"] += 1
        counters["compare.differing"] += exchange.differs
        counters["compare.stored_here"] += exchange.stored_here
        counters["compare.stored_there"] += exchange.stored_there
        counters["compare.refused"] += exchange.refused
        self._sessions.ended(exchange, why)
