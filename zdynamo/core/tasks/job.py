"""The scheduling that the local scans share: index migration, reindexing, purging and relocation."""

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tasks.task import Task

PAUSE_MS = 2  # The minimum interval between slices.


class Job(Service, Task):
    """A component whose `run` loops over slices of the local store, on a dedicated timer."""

    def __init__(self, context: NodeContext) -> None:
        Service.__init__(self, context)
        Task.__init__(self, context.throttle, context.response_times)
        self._timer = context.timers.add(self._on_timer)

    def wake(self, now: Now) -> None:
        """Start `run` at the next tick. If it is already running, end its current sleep instead."""
        self.has_ended = False
        self._timer.by(now.monotonic_ms)

    def _on_timer(self, placement: Placement, now: Now) -> list[Effect]:
        effects = self.resume(placement, now)
        if not self.has_ended:
            self._timer.set(self.due_ms)
        return effects
