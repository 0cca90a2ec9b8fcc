"""A client of a simulated cluster in virtual time: the same `ClientCore` as in production, on simulated connections.

It stands beside a node, and reaches what that node reaches: who is cut off together with a node sees what a program
sees that runs on its side. A connection breaks when the process at its other end does. A cut only makes it silent, and
so does a power cut, until heartbeats have been missed.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Any

from zdynamo.client.engine.calls import Call, Submission
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Answered, Cancelled, Connected, Disconnected, Event
from zdynamo.client.engine.outcomes import CLOSED, DriverEnded, Outcome, raw_outcome
from zdynamo.client.engine.routing import Routes
from zdynamo.errors import RequestError
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import START_WALL_MS, Simulation
from zdynamo.system.addresses import endpoint

LOOK_MS = 10  # between looks at the connections, while there are calls in flight
HEDGE_AFTER_MS = 50  # more than a simulated get takes, unless something is in its way
CONNECTING_MS = 1_000  # that an attempt to connect waits for who does not answer
VANISHED_MS = 4_000  # that a connection to a machine that has vanished seems to stand


class VirtualDriver(Driver):
    """Drives a core in virtual time: every call ends there, and its completion is called then."""

    def __init__(
        self,
        simulation: Simulation,
        names: tuple[str, ...],
        *,
        random: Random,
        beside: str = "",
        routes: Callable[[Iterable[str]], Routes] = Routes,
    ) -> None:
        """`names`: of the nodes known at first; `beside`: the node that it stands beside, "" to reach everybody."""
        id = random.getrandbits(64).to_bytes(8, "big")
        super().__init__(
            ClientCore(
                (address_of(name) for name in names),
                client=id,
                wall_ms=lambda: START_WALL_MS + simulation.time_ms,
                routes=routes,
                hedge_after_ms=random.choice((0, HEDGE_AFTER_MS)),
            )
        )
        self.simulation = simulation
        self.may_send_pieces = False  # Ignored: simulated client connections have unlimited bandwidth.
        self._beside = beside
        self._up: dict[str, SimulatedNode | None] = {}  # by name: the process connected to, None: not connected
        self._nobody_since_ms: dict[str, int] = {}  # at the other end of connections, and of attempts to connect
        self._broken: Counter[str] = Counter()  # connections to processes that live on
        self._closed = False
        self._wakes_at_ms = -1

    def ask(self, request: ClientRequest, deadline_ms: int, then: Callable[[Outcome], None], only_at: str = "") -> None:
        """Calls `then` with the outcome, in virtual time."""
        self.tell(Call(request, only_at=only_at, read=raw_outcome, deadline_ms=deadline_ms, completion=then))

    def tell(self, *events: Submission[Any] | Cancelled) -> None:
        for event in events:
            if isinstance(event, Submission):
                event.due_ms = self.simulation.time_ms + event.deadline_ms
        self._look()
        self._inbox.extend(events)
        self._step()

    def close(self, *, waits: bool = True) -> None:
        self._closed = True
        self._end(DriverEnded(RequestError(CLOSED)))

    def connect(self, address: str) -> None:
        self._up[name_of(address)] = None
        self.simulation.at(self.simulation.time_ms, self._look)

    def disconnect(self, address: str) -> None:
        self._up.pop(name_of(address), None)
        self._nobody_since_ms.pop(name_of(address), None)

    def send(self, address: str, messages: list[ClientRequest]) -> None:
        name = name_of(address)
        if (self._beside, name) not in self.simulation.network.cut:
            self.simulation.request_all(name, messages, partial(self._answered, name, self._broken[name]))

    def _step(self, *events: Event) -> None:
        if self._closed:
            return
        self._turn(list(events), self.simulation.time_ms, self)
        self._plan()

    def _plan(self) -> None:
        """Wake up when the core has something to do, and now and then as long as there are calls."""
        now_ms = self.simulation.time_ms
        dues_ms = [self._due_ms] if self._due_ms is not None else []
        dues_ms += [now_ms + LOOK_MS] if self.pending else []
        if dues_ms and not now_ms <= self._wakes_at_ms <= min(dues_ms):
            self._wakes_at_ms = max(now_ms, min(dues_ms))
            self.simulation.at(self._wakes_at_ms, self._wake, self._wakes_at_ms)

    def _wake(self, at_ms: int) -> None:
        if at_ms == self._wakes_at_ms:  # else it was planned anew, for earlier
            self._wakes_at_ms = -1
            self._look()
            self._step()

    def _look(self) -> None:
        """See whose process has ended, who can be connected to, and who cannot."""
        for name in list(self._up):
            connected, process = self._up[name], self.simulation.nodes.get(name)
            if process is None:
                vanished_ms = CONNECTING_MS if connected is None else VANISHED_MS
                self._lose(name, vanished_ms if name in self.simulation.without_power else 0)
            elif connected is None and self._reaches(name):
                self._up[name] = process
                self._nobody_since_ms.pop(name, None)
                self._step(Connected(address_of(name)))
            elif connected is not process:
                self._lose(name, CONNECTING_MS if connected is None else 0)

    def _lose(self, name: str, after_ms: int) -> None:
        """Nobody is at the other end; tell when it has been so for so long."""
        now_ms = self.simulation.time_ms
        if now_ms - self._nobody_since_ms.setdefault(name, now_ms) >= after_ms:
            self._up[name], self._nobody_since_ms[name] = None, now_ms
            self._step(Disconnected(address_of(name)))

    def _answered(self, name: str, broken: int, answer: ClientAnswer) -> None:
        if broken == self._broken[name] and (name, self._beside) not in self.simulation.network.cut:
            self._step(Answered(address_of(name), answer))

    def _break(self, name: str) -> None:
        """A connection breaks while both ends live: what is under way to here is lost."""
        if self._up.get(name) is not None:
            self._broken[name] += 1
            self._lose(name, 0)

    def _reaches(self, name: str) -> bool:
        cut = self.simulation.network.cut
        return (self._beside, name) not in cut and (name, self._beside) not in cut


def address_of(name: str) -> str:
    return endpoint(f"{name}:client")


def name_of(address: str) -> str:
    return address.removeprefix(endpoint("")).removesuffix(":client")
