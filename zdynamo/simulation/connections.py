"""Connections that deliver their messages in order, like TCP, between nodes and also to and from clients.

Nothing is lost: messages wait while their connection is stalled or their receiver is paused. Different connections are
independent, so a node that resumes may read a recent message on one before an old message on another.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from random import Random

from zdynamo.simulation.event_queue import EventQueue

OneWayLink = tuple[str, str]  # Sender and target.
READ_WITHIN_MS = (2, 2, 10, 50)  # A resumed node has read all its connections within one of these times.


class OrderedConnections:
    """The messages in flight on each link. A client's end of a link is named by its `VirtualDriver.host`."""

    def __init__(self, events: EventQueue, random: Random, is_paused: Callable[[str], bool]) -> None:
        self._events = events
        self._random = random
        self._is_paused = is_paused
        self._in_flight: defaultdict[OneWayLink, deque[tuple[int, Callable[[], None]]]] = defaultdict(deque)
        self._stalls: Counter[OneWayLink] = Counter()  # The stalls of a link may overlap.

    def carry(self, link: OneWayLink, arrival_ms: int, deliver: Callable[[], None]) -> None:
        """Call `deliver` at `arrival_ms` or later, after all earlier messages of the link."""
        self._in_flight[link].append((arrival_ms, deliver))
        self._events.at(arrival_ms, self._deliver_arrived, link)

    def stall(self, link: OneWayLink, *, for_ms: int | None = None) -> None:
        """Deliver nothing on a link, not even messages in flight, for `for_ms` or by default until `resume`."""
        self._stalls[link] += 1
        if for_ms is not None:
            self._events.at(self._events.time_ms + for_ms, self.resume, link)

    def resume(self, link: OneWayLink) -> None:
        """End one stall of a link."""
        assert self._stalls[link], f"the link {link} is not stalled"
        self._stalls[link] -= 1
        self._deliver_arrived(link)

    def on_node_resumed(self, name: str) -> None:
        """Let a node read the backlogs of its connections in a random order."""
        within_ms = self._random.choice(READ_WITHIN_MS)
        links = [link for link in self._in_flight if link[1] == name]
        self._random.shuffle(links)
        for link in links:
            self.stall(link, for_ms=self._random.randint(0, within_ms))

    def _deliver_arrived(self, link: OneWayLink) -> None:
        if self._stalls.get(link) or self._is_paused(link[1]):
            return
        messages = self._in_flight[link]
        while messages and messages[0][0] <= self._events.time_ms:
            _, deliver = messages.popleft()
            deliver()
