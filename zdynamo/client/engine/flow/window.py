"""Flow control that limits how many batched requests are in flight."""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from zdynamo.client.engine.calls import Batch, Call
from zdynamo.client.engine.events import Complete, Effect
from zdynamo.client.engine.limits import value_bytes_of
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.engine.timers import Timers

WINDOW = 256  # Batches pause at this many calls in flight, including single calls. More would only queue on nodes.


class Window:
    """The batches that have unstarted requests, oldest first."""

    def __init__(self, timers: Timers, in_flight_max: int) -> None:
        self.batches: deque[Batch[Any]] = deque()
        self._timers = timers
        self._size = min(WINDOW, in_flight_max)

    def add(self, batch: Batch[Any]) -> None:
        self.batches.append(batch)
        self._timers.wake(batch, batch.due_ms)

    def calls(self, has_capacity: Callable[[int, int], bool]) -> Iterator[Call[Any]]:
        """Yield calls while `has_capacity(value_bytes, window_size)` is True. Start each before taking the next."""
        while self.batches and has_capacity(value_bytes_of(self.batches[0].next_request), self._size):
            batch = self.batches[0]
            call = batch.next_call()
            if batch.is_fully_started:
                self.drop(batch)
            yield call

    def drop(self, batch: Batch[Any]) -> None:
        """Stop starting the batch's requests."""
        if batch in self.batches:
            self._timers.forget(batch)
            self.batches.remove(batch)

    def expired(self, batch: Batch[Any], outcome: Outcome) -> list[Effect]:
        """Complete the unstarted requests of an expired batch with `outcome`."""
        self.drop(batch)
        unstarted = range(batch.started, len(batch.requests))
        return [effect for position in unstarted for effect in collect(batch, position, outcome)]


def collect(batch: Batch[Any], position: int, outcome: Outcome) -> list[Effect]:
    """Record one request's outcome, and complete the batch if that was the last."""
    batch.outcomes[position] = outcome
    return [Complete(batch, batch.outcome_at_end(outcome))] if len(batch.outcomes) == len(batch.requests) else []
