"""What happens to messages between simulated machines: delayed, lost, doubled, held up, cut off.

A connection is TCP: one that stands still keeps what is sent, and delivers it late, or loses it if the silence was so
long that the other end has closed it; one that is cut loses it at once. Each message has a delay of its own, so that
messages overtake each other.

On a link with limited bandwidth, each connection transmits its messages one after the other. Pieces use a separate
connection, which delivers in order unless the link is stalled.
"""

from collections.abc import Callable, Iterable
from random import Random
from typing import Any

from zdynamo.simulation.event_queue import EventQueue

QUEUE_MAX = 1_000  # messages that a connection that stands still keeps; beyond, its sender is told that it is full
KEPT_MS = 4_000  # and for so long: nodes close a connection whose heartbeats (each second) are missing for three

OneWayLink = tuple[str, str]  # from, to: one way
Span = tuple[int, int]  # milliseconds, from and to
USUAL_MS: Span = (1, 5)  # that a message takes


def between(some: Iterable[str], others: Iterable[str]) -> set[OneWayLink]:
    """The links between two groups of machines, both ways."""
    return {link for one in some for other in others for link in ((one, other), (other, one))}


class Network:
    """All links between machines. Chances are of each message."""

    def __init__(self, events: EventQueue, random: Random) -> None:
        self._events = events
        self._random = random
        self.delay_ms = USUAL_MS
        self.loss = 0.0
        self.duplication = 0.0
        self.cut: set[OneWayLink] = set()
        self.slow: dict[OneWayLink, Span] = {}  # links with a delay of their own
        self.bytes_per_ms: dict[OneWayLink, int] = {}  # Bandwidth of each connection on these links.
        self._busy_until_ms: dict[tuple[OneWayLink, bool], float] = {}  # By link, for the bulk and main connections.
        self._held: dict[OneWayLink, list[tuple[int, Callable[..., None], tuple[Any, ...]]]] = {}  # when sent

    def carry(self, sender: str, target: str, deliver: Callable[..., None], *arguments: Any) -> bool:
        """Put a message on its way; false: the queue of the connection is full."""
        link = (sender, target)
        held = self._held.get(link)
        if held is not None:
            if len(held) >= QUEUE_MAX:
                return False
            held.append((self._events.time_ms, deliver, arguments))
            return True
        if link in self.cut or (self.loss and self._random.random() < self.loss):
            return True
        self._events.at(self._arrival_ms(link), deliver, *arguments)
        if self.duplication and self._random.random() < self.duplication:
            self._events.at(self._arrival_ms(link), deliver, *arguments)
        return True

    def transmit(self, link: OneWayLink, size: int, deliver: Callable[[], None], *, is_bulk: bool) -> None:
        """Deliver a message after its transmission time. It is lost if that alone exceeds the heartbeat timeout."""
        duration_ms = size / self.bytes_per_ms[link] if link in self.bytes_per_ms else 0
        start_ms = max(self._events.time_ms, self._busy_until_ms.get((link, is_bulk), 0))
        end_ms = self._busy_until_ms[link, is_bulk] = start_ms + min(duration_ms, KEPT_MS)
        if duration_ms >= KEPT_MS:
            return
        if is_bulk:
            self._events.at(int(end_ms) + USUAL_MS[0], self._deliver_piece, link, deliver)
        else:
            self._events.at(int(end_ms), self._carry_transmitted, link, deliver)

    def _carry_transmitted(self, link: OneWayLink, deliver: Callable[[], None]) -> None:
        self.carry(*link, deliver)

    def _deliver_piece(self, link: OneWayLink, deliver: Callable[[], None]) -> None:
        if link in self._held:
            self.carry(*link, deliver)
        elif link not in self.cut and not (self.loss and self._random.random() < self.loss):
            deliver()

    def isolate(self, name: str, others: Iterable[str]) -> None:
        """Cut all links between one machine and others."""
        self.cut |= between([name], others)

    def stall(self, links: Iterable[OneWayLink]) -> None:
        """Let messages wait on these links until `resume`."""
        for link in links:
            self._held.setdefault(link, [])

    def resume(self, links: Iterable[OneWayLink]) -> None:
        """Deliver what has waited on these links, unless it is too late for that."""
        oldest_ms = self._events.time_ms - KEPT_MS
        for link in sorted(links):  # a set has another order in every process
            for sent_ms, deliver, arguments in self._held.pop(link, ()):
                if sent_ms >= oldest_ms:
                    self._events.at(self._arrival_ms(link), deliver, *arguments)

    def heal(self) -> None:
        """Make all links as fast and as safe as by default."""
        self.cut.clear()
        self.slow.clear()
        self.bytes_per_ms.clear()
        self.resume(list(self._held))
        self.loss = self.duplication = 0.0
        self.delay_ms = USUAL_MS

    def delayed_ms(self) -> int:
        """When what is sent now to or by a client arrives."""
        return self._events.time_ms + self._drawn(self.delay_ms)

    def _arrival_ms(self, link: OneWayLink) -> int:
        return self._events.time_ms + self._drawn(self.slow.get(link, self.delay_ms) if self.slow else self.delay_ms)

    def _drawn(self, span: Span) -> int:
        low, high = span
        return low + int(self._random.random() * (high - low + 1))
