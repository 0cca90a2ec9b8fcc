"""What drives a client core: a thread, an event loop, or virtual time. They differ in how they wait, not in a turn."""

from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any, Protocol

from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import Cancelled, Complete, Connect, Disconnect, Event, Send, Tick
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.protocol.client import ClientRequest, Topology


class Connections(Protocol):
    """Carries out what the core wants of the network."""

    may_send_pieces: bool

    def connect(self, address: str) -> None: ...

    def disconnect(self, address: str) -> None: ...

    def send(self, address: str, messages: list[ClientRequest]) -> None: ...


class Driver(ABC):
    """Owns a core. Whatever is submitted ends: with an outcome, or with the driver."""

    def __init__(self, core: ClientCore) -> None:
        self._core = core
        self._inbox: deque[Submission[Any] | Cancelled] = deque()  # from callers, for the next turn
        self._pending: dict[Submission[Any], None] = {}  # in order, as no set is
        self._due_ms: int | None = None  # when the next turn is due even if nothing happens

    @property
    def topology(self) -> Topology | None:
        """The cluster as last told by a node; from any thread: it is never changed, only replaced."""
        return self._core.topology

    @property
    def pending(self) -> int:
        """So many calls and batches have not ended."""
        return len(self._pending)

    @abstractmethod
    def tell(self, event: Submission[Any] | Cancelled) -> None:
        """Serve what a caller has submitted, or forget it. For any thread that the client may be used on."""

    @abstractmethod
    def close(self, *, waits: bool = True) -> None:
        """What is pending ends with `DriverEnded`. `waits`: until that is done, two seconds or so at most."""

    def _turn(self, events: list[Event], now_ms: int, connections: Connections) -> None:
        """Step all that has happened and send what follows, one frame a node. Then tell who waits."""
        if self._due_ms is not None and self._due_ms <= now_ms:
            events.append(Tick())
        while self._inbox:
            wanted = self._inbox.popleft()
            events.append(wanted)
            if isinstance(wanted, Cancelled):
                self._pending.pop(wanted.submission, None)
            else:
                self._pending[wanted] = None
        messages: defaultdict[str, list[ClientRequest]] = defaultdict(list)
        completed: list[Complete] = []
        try:
            for event in events:
                for effect in self._core.step(event, now_ms):
                    if type(effect) is Send:
                        messages[effect.address].append(effect.message)
                    elif type(effect) is Complete:
                        completed.append(effect)
                    elif type(effect) is Connect:
                        connections.connect(effect.address)
                    elif type(effect) is Disconnect:
                        connections.disconnect(effect.address)
            connections.may_send_pieces = self._core.may_send_pieces
            for address, frame in messages.items():
                connections.send(address, frame)
            self._due_ms = self._core.timers.next_due_ms
        finally:
            if completed:
                self._complete(completed)

    def _complete(self, completed: list[Complete]) -> None:
        """Tell who waits, and wake each event loop once."""
        wakes: set[Callable[[], None]] = set()
        for complete in completed:
            submission = complete.submission
            self._pending.pop(submission, None)
            wake = submission.completion(complete.outcome)
            if wake is not None:
                wakes.add(wake)
        for wake in wakes:
            wake()

    def _end(self, end: Outcome) -> None:
        """That is what becomes of all that is pending."""
        self._complete([Complete(submission, submission.outcome_at_end(end)) for submission in self._pending])
        self._end_inbox(end)

    def _end_inbox(self, end: Outcome) -> None:
        """The same, for what no turn will take in any more. For any thread."""
        while self._inbox:
            try:
                event = self._inbox.popleft()
            except IndexError:  # another thread does the same
                return
            if isinstance(event, Submission):
                self._complete([Complete(event, event.outcome_at_end(end))])
