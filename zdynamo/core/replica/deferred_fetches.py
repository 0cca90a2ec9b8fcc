"""Read requests from peers that wait until the connection to the peer has capacity for the record."""

from collections import deque
from collections.abc import Callable

from zdynamo.core.component import Component
from zdynamo.core.congestion import ResponseBudget
from zdynamo.core.events import Effect
from zdynamo.core.step import Step
from zdynamo.core.timers import Timer
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import FetchReplica

DEFERRED_MAX = 4_096  # Requests per peer. Beyond that, the oldest is dropped and times out at its coordinator.
RESUME_MS = 5  # Interval between checks for capacity.

Dispatch = Callable[[NodeId, FetchReplica], list[Effect]]


class DeferredFetches(Component):
    """Queues each peer's read requests while the connection to that peer is congested.

    A deferred request is dispatched as if it had just arrived, so deferring is equivalent to network delay.
    """

    def __init__(self, step: Step, budget: ResponseBudget, timer: Timer, dispatch: Dispatch) -> None:
        super().__init__(step)
        self.budget = budget
        self._timer = timer
        timer.callback = self._resume
        self._dispatch = dispatch
        self._waiting: dict[NodeId, deque[tuple[FetchReplica, int]]] = {}  # Each request with its deadline.

    def add(self, peer: NodeId, request: FetchReplica) -> None:
        waiting = self._waiting.setdefault(peer, deque(maxlen=DEFERRED_MAX))
        waiting.append((request, self._step.now_ms + request.deadline_ms))
        self._timer.by(self._step.now_ms + RESUME_MS)

    def _resume(self) -> list[Effect]:
        effects: list[Effect] = []
        for peer, waiting in list(self._waiting.items()):
            while waiting and self.budget.has_capacity(peer):
                request, deadline_at_ms = waiting.popleft()
                if self._step.now_ms < deadline_at_ms:
                    effects += self._dispatch(peer, request)
            if not waiting:
                del self._waiting[peer]
        if self._waiting:
            self._timer.by(self._step.now_ms + RESUME_MS)
        return effects
