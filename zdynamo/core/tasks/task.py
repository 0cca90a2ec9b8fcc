"""Tasks: background protocols that are written as one procedure, and resumed by `Node.step`.

A task is a coroutine without an event loop. It runs only inside a step, until it waits for peers or for a time, so it
is as deterministic as a handler.

Other events may run at every `await`. Afterwards, read the placement and the partition's state again. Never keep a scan
of the store open across an `await`. A task ends with its process, so progress that must survive belongs in the store.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator, Sequence
from types import coroutine
from typing import Any, NamedTuple, TypeVar

from zdynamo.core.background.throttle import Account
from zdynamo.core.background.timing import TIMEOUT_MS
from zdynamo.core.events import Effect
from zdynamo.core.peers.response_times import Numbered, ResponseTimes
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.cluster import NodeId

NO_RESPONSE = "did not respond"


class NoResponse(NamedTuple):
    """Takes the place of a response that is no longer expected, for example because the peer is down."""

    request: int


Response = TypeVar("Response", bound=Numbered)
WakeUp = tuple[NodeId, Numbered] | None  # A peer and its response, or None when the task is due.


class TaskFailed(Exception):
    """Ends a task. The message is the reason that operators see."""


class Task(ABC):
    """One run of a protocol. Its scheduler calls `resume` to start it, with each response, and at `due_ms`."""

    timeout_ms_min = TIMEOUT_MS
    effects: list[Effect]  # These two belong to the step that is running the task.
    _placement: Placement

    def __init__(self, step: Step, account: Account, response_times: ResponseTimes) -> None:
        self._step = step
        self.due_ms = 0
        self.has_ended = False
        self.failure = ""  # The reason, if the task failed or was cancelled.
        self.request_number = 0  # The number of the latest request.
        self._account = account
        self._response_times = response_times
        self._extended_ms = 0  # The network delay that `extend` has granted since that request.
        # By peer and request number: the type of each awaited response, and the dictionary that collects it.
        self._awaited: dict[tuple[NodeId, int], tuple[type, dict[NodeId, Any]]] = {}
        self._procedure: Coroutine[None, WakeUp, None] | None = None

    @abstractmethod
    async def run(self) -> None:
        """Carry out the protocol. Raises: TaskFailed."""

    def resume(self, wake_up: WakeUp = None) -> list[Effect]:
        """Run the task until it waits or ends, and return its effects, including those that precede a failure."""
        if self.has_ended:
            return []
        self._placement = self._step.placement  # A task may be short-lived, so it does not subscribe.
        self.effects = []
        if self._procedure is None:
            self._procedure = self.run()
        try:
            self._procedure.send(wake_up)
        except StopIteration:
            self._procedure = None
            self.has_ended = True
        except TaskFailed as failure:
            self.cancel(str(failure))
        return self.effects

    def cancel(self, reason: str) -> None:
        """Fail the task, unless it has ended. It becomes due, so that its scheduler notices."""
        if self.has_ended:
            return
        if self._procedure is not None:
            self._procedure.close()
        self._procedure = None
        self.has_ended = True
        self._awaited.clear()
        self.failure = reason
        self.due_ms = 0

    def extend(self, delay_ms: int) -> None:
        """Wait longer if the network delay has grown since the last request, because data may be in transit."""
        if not self.has_ended and delay_ms > self._extended_ms:
            self.due_ms = self._step.now_ms + delay_ms
            self._extended_ms = delay_ms

    async def sleep(self, for_ms: int) -> None:
        """Let other events run for this long. Responses that arrive meanwhile are late, and are ignored."""
        self.due_ms = self._step.now_ms + for_ms
        while await _suspend():
            pass

    async def wait_for_throttle(self, check: Callable[[], None] = lambda: None) -> None:
        """Return once the account's present debt is paid. Later charges, such as for peers' requests, do not delay it.

        `check` runs first and after each pause, and may fail the task.
        """
        check()
        account = self._account
        spent = account.spent
        while pause_ms := account.pause_ms(self._step.now_ms, ignored_bytes=account.spent - spent):
            await self.sleep(pause_ms)
            check()

    async def ask(self, peer: NodeId, request: Numbered, expected: type[Response]) -> Response:
        """Send a request to one peer, and return its response. Raises: TaskFailed after the timeout."""
        responses = await self.ask_all([peer], request, expected)
        return responses[peer]

    async def ask_all(
        self,
        peers: Sequence[NodeId],
        request: Numbered,
        expected: type[Response],
        accept: Callable[[NodeId, Response], bool] | None = None,
    ) -> dict[NodeId, Response]:
        """Send a request to the peers, and return the response of each. Raises: TaskFailed if one is missing."""
        responses = self.send(peers, request, expected)
        await self.wait_for_responses(accept)
        if missing := sorted(set(peers).difference(responses)):
            raise TaskFailed(f"{self._placement.names(missing)} {NO_RESPONSE}")
        return responses

    def send(self, peers: Sequence[NodeId], request: Numbered, expected: type[Response]) -> dict[NodeId, Response]:
        """Send a request to the peers. Return the dictionary that `wait_for_responses` fills with their responses."""
        self.effects += self._response_times.send(peers, request, expected)
        self.request_number = request.request
        self.due_ms = self._step.now_ms + self._response_times.timeout_ms(peers, expected, self.timeout_ms_min)
        self._extended_ms = 0
        responses: dict[NodeId, Response] = {}
        self._awaited |= {(peer, request.request): (expected, responses) for peer in peers}
        return responses

    async def wait_for_responses(self, accept: Callable[[NodeId, Any], bool] | None = None) -> None:
        """Wait until each peer of each request has responded, failed or timed out.

        Duplicates, the responses to earlier requests, and those for which `accept` returns False are ignored.
        """
        while self._awaited and (wake_up := await _suspend()):
            peer, response = wake_up
            if (peer, response.request) not in self._awaited:
                continue
            expected, responses = self._awaited[peer, response.request]
            if isinstance(response, expected) and (accept is None or accept(peer, response)):
                responses[peer] = response
            if peer in responses or isinstance(response, NoResponse):
                del self._awaited[peer, response.request]
        self._awaited.clear()

    def fault_of(self, node: NodeId, reason: str) -> TaskFailed:
        """Return the failure to raise. `reason` is phrased to follow the node's name."""
        return TaskFailed(f"{self._placement.name_of(node)} {reason}")


@coroutine
def _suspend() -> Generator[None, WakeUp, WakeUp]:
    return (yield)
