"""The simulated network, which delays, reorders, drops and duplicates messages.

Links model TCP connections. A stalled link buffers messages and delivers them late, or loses them if the stall outlasts
the heartbeat timeout. A cut link loses them immediately. Each message has its own delay, which causes reordering,
unless the simulation uses the ordered connections of `connections.py`.

On a link with limited bandwidth, each connection transmits its messages one after the other. The chunks of large
messages use a separate connection, which delivers in order unless the link is stalled.

Machines in different zones may be distant. Half of the zones' round trip is then added to every delay between them.
"""

from collections.abc import Callable, Collection, Iterable
from functools import partial
from random import Random
from typing import Any

from zdynamo.simulation.connections import OneWayLink as OneWayLink
from zdynamo.simulation.connections import OrderedConnections
from zdynamo.simulation.event_queue import EventQueue

QUEUE_MAX = 1_000  # Messages buffered on a stalled link. Beyond this, the sender sees a full queue.
STALL_TIMEOUT_MS = 4_000  # How long they stay buffered: the heartbeat interval of 1 s plus its timeout of 3 s.

Span = tuple[int, int]  # Minimum and maximum, in milliseconds.
DEFAULT_DELAY_MS: Span = (1, 5)  # The default message delay.


def between(some: Iterable[str], others: Iterable[str]) -> set[OneWayLink]:
    """Return the links between two groups of machines, in both directions."""
    return {link for one in some for other in others for link in ((one, other), (other, one))}


class Network:
    """All links between machines. `loss` and `duplication` are probabilities per message."""

    def __init__(self, events: EventQueue, random: Random, zone_of: Callable[[str], str]) -> None:
        self._events = events
        self._random = random
        self._zone_of = zone_of
        self.round_trips_ms: dict[tuple[str, str], int] = {}  # By pair of zones, in either order. Not a fault.
        self.delay_ms = DEFAULT_DELAY_MS
        self.ordered: OrderedConnections | None = None
        self.loss = 0.0
        self.duplication = 0.0
        self.cut: set[OneWayLink] = set()
        self.slow: dict[OneWayLink, Span] = {}  # Per-link overrides of `delay_ms`.
        self.bytes_per_ms: dict[OneWayLink, int] = {}  # Bandwidth of each connection on these links.
        self._late_until_ms: dict[OneWayLink, int] = {}  # Until when each link holds back a frame.
        self._busy_until_ms: dict[tuple[OneWayLink, bool], float] = {}  # By link, for the bulk and main connections.
        # The messages buffered on stalled links, with their send times.
        self._held: dict[OneWayLink, list[tuple[int, Callable[..., None], tuple[Any, ...]]]] = {}

    def carry(self, sender: str, target: str, deliver: Callable[..., None], *arguments: Any) -> bool:
        """Send a message, subject to the link's faults. Return False if the link's queue is full."""
        link = (sender, target)
        held = self._held.get(link)
        if held is not None:
            if len(held) >= QUEUE_MAX:
                return False
            held.append((self._events.time_ms, deliver, arguments))
            return True
        if link in self.cut or (self.loss and self._random.random() < self.loss):
            return True
        self._dispatch(link, deliver, arguments)
        if self.duplication and self._random.random() < self.duplication:
            self._dispatch(link, deliver, arguments)
        return True

    def _dispatch(self, link: OneWayLink, deliver: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if self.ordered:
            self.ordered.carry(link, self._arrival_ms(link), partial(deliver, *arguments))
        else:
            self._events.at(self._arrival_ms(link), deliver, *arguments)

    def transmit(self, link: OneWayLink, size: int, deliver: Callable[[], None], *, is_bulk: bool) -> None:
        """Deliver a message after its transmission time. It is lost if that alone exceeds the heartbeat timeout."""
        duration_ms = size / self.bytes_per_ms[link] if link in self.bytes_per_ms else 0
        start_ms = max(self._events.time_ms, self._busy_until_ms.get((link, is_bulk), 0))
        end_ms = self._busy_until_ms[link, is_bulk] = start_ms + min(duration_ms, STALL_TIMEOUT_MS)
        if duration_ms >= STALL_TIMEOUT_MS:
            return
        if is_bulk:
            self._events.at(
                int(end_ms) + DEFAULT_DELAY_MS[0] + self.distance_ms(*link), self._deliver_piece, link, deliver
            )
        else:
            self._events.at(int(end_ms), self.carry, *link, deliver)

    def _deliver_piece(self, link: OneWayLink, deliver: Callable[[], None]) -> None:
        if link in self._held:
            self.carry(*link, deliver)
        elif link not in self.cut and not (self.loss and self._random.random() < self.loss):
            deliver()

    def hold_back(self, link: OneWayLink, for_ms: int, send: Callable[[], None]) -> None:
        """Delay the sending of one frame, which later frames may overtake."""
        until_ms = self._events.time_ms + for_ms
        self._late_until_ms[link] = max(until_ms, self._late_until_ms.get(link, 0))
        self._events.at(until_ms, send)

    def connects(self, one: str, other: str) -> bool:
        """Return True if the links between two machines are neither cut nor stalled, in either direction."""
        return not any(link in self.cut or link in self._held for link in ((one, other), (other, one)))

    def impaired_links(self, names: Collection[str], *, since_ms: int) -> set[OneWayLink]:
        """Return the links among these machines that lose or delay messages, or held back a frame after `since_ms`."""
        if self.loss or self.delay_ms != DEFAULT_DELAY_MS:
            return between(names, names)
        late = (link for link, until_ms in self._late_until_ms.items() if until_ms > since_ms)
        return {*self.cut, *self._held, *self.slow, *self.bytes_per_ms, *late}

    def isolate(self, name: str, others: Iterable[str]) -> None:
        """Cut all links between one machine and others."""
        self.cut |= between([name], others)

    def stall(self, links: Iterable[OneWayLink]) -> None:
        """Buffer the messages on these links until `resume`."""
        for link in links:
            self._held.setdefault(link, [])

    def resume(self, links: Iterable[OneWayLink]) -> None:
        """End the stall of these links, and deliver the buffered messages that are at most `STALL_TIMEOUT_MS` old."""
        oldest_ms = self._events.time_ms - STALL_TIMEOUT_MS
        for link in sorted(links):  # Set order differs between processes.
            for sent_ms, deliver, arguments in self._held.pop(link, ()):
                if sent_ms >= oldest_ms:
                    self._dispatch(link, deliver, arguments)

    def heal(self) -> None:
        """Remove all network faults."""
        self.cut.clear()
        self.slow.clear()
        self.bytes_per_ms.clear()
        self.resume(list(self._held))
        self.loss = self.duplication = 0.0
        self.delay_ms = DEFAULT_DELAY_MS

    def delayed_ms(self) -> int:
        """Return a random arrival time for a message sent now to or from a client."""
        if self.ordered:  # The client's own connection adds the delay.
            return self._events.time_ms
        return self._events.time_ms + self._random_delay(self.delay_ms)

    def distance_ms(self, sender: str, target: str) -> int:
        """Return the delay between the zones of two machines. Both directions add up to the zones' round trip."""
        zones = self._zone_of(sender), self._zone_of(target)
        if zones in self.round_trips_ms:
            return (self.round_trips_ms[zones] + 1) // 2
        return self.round_trips_ms.get((zones[1], zones[0]), 0) // 2

    def _arrival_ms(self, link: OneWayLink) -> int:
        delay_ms = self._random_delay(self.slow.get(link, self.delay_ms) if self.slow else self.delay_ms)
        return self._events.time_ms + delay_ms + (self.distance_ms(*link) if self.round_trips_ms else 0)

    def _random_delay(self, span: Span) -> int:
        low, high = span
        return low + int(self._random.random() * (high - low + 1))
