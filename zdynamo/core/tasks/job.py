"""Jobs: tasks that need no scheduler, because they have a timer and `Pending` tracks their requests."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from zdynamo.core.background.throttle import Account
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect
from zdynamo.core.peers.response_times import Numbered
from zdynamo.core.pending import Operation, Pending
from zdynamo.core.tasks.task import NoResponse, Response, Task, WakeUp
from zdynamo.core.timers import NEVER
from zdynamo.protocol.cluster import NodeId

UNNUMBERED = 0  # The number of a request until `Job.send` assigns one.


class Job(Service, Task):
    """A component whose work is the procedure `run`. The handler of its responses is `Pending.on_response`."""

    def __init__(self, context: NodeContext) -> None:
        Service.__init__(self, context)
        Task.__init__(self, context.step, Account(context.throttle), context.response_times)
        self._timer = context.timers.add(self._continue)

    def wake(self) -> None:
        """Start `run` at the next tick. If it is already running, only end its current sleep."""
        self.has_ended = False
        if not self._awaited:
            self._timer.by(self._step.now_ms)

    def start(self) -> list[Effect]:
        """Start `run` in this step, unless it is already running."""
        self.has_ended = False
        return [] if self._procedure else self._continue()

    def send(
        self, peers: Sequence[NodeId], request: Any, expected: type[Response], *, key: bytes = b"", size: int = 0
    ) -> dict[NodeId, Response]:
        """Assign the request's number, and send it. `key` and `size` describe the record that it carries, if any."""
        operation = Operation(peers)
        operation.answer_type = expected
        operation.key = key
        operation.size = size
        operation.due_ms = NEVER
        self._pending.add(operation, self)
        self._pending.mark_answered(operation)  # No client waits for it.
        responses = super().send(peers, replace(request, request=operation.number), expected)
        delay_ms = self._congestion.delays.round_trip_ms(peers, self._step.now_ms)
        self._pending.reschedule(operation, self.due_ms + delay_ms)
        return responses

    def on_response(self, peer: NodeId, response: Numbered, operation: Operation) -> list[Effect]:
        self._pending.stop_waiting(operation, peer)
        if (peer, operation.number) not in self._awaited:  # It is a duplicate, or belongs to a cancelled run.
            return []
        return self._continue((peer, response))

    def on_failure(self, peer: NodeId, operation: Operation, *, unavailable: bool = False) -> list[Effect]:
        return self.on_response(peer, NoResponse(operation.number), operation)

    def on_timeout(self, operation: Operation) -> list[Effect]:
        peers = sorted(operation.waiting)
        return [effect for peer in peers for effect in self.on_failure(peer, operation)]

    def _continue(self, wake_up: WakeUp = None) -> list[Effect]:
        effects = self.resume(wake_up)
        if not self.has_ended:
            self._timer.set(NEVER if self._awaited else self.due_ms)
        return effects


def fail_job_requests(pending: Pending, restarted: NodeId) -> list[Effect]:
    """Fail the jobs' requests to a peer that has restarted, because it may have lost them. The jobs retry."""
    operations = [each for each in pending.waiting_for(restarted) if isinstance(each.handler, Job)]
    return [effect for each in operations for effect in each.handler.on_failure(restarted, each)]
