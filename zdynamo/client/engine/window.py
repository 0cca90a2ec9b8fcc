"""The window of a client: of the requests in batches as many are in flight as fit in it; the rest waits here."""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from zdynamo.client.engine.calls import Batch, Call
from zdynamo.client.engine.events import Complete, Effect
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.engine.timers import Timers
from zdynamo.protocol.client import ClientRequest

WINDOW = 256  # calls in flight, single ones too; beyond, requests of batches wait: more would only wait in the nodes


class Window:
    """The batches with requests that are no calls yet, the oldest first."""

    def __init__(self, timers: Timers, in_flight_max: int) -> None:
        self.batches: deque[Batch[Any]] = deque()
        self._timers = timers
        self._size = min(WINDOW, in_flight_max)

    def add(self, batch: Batch[Any]) -> None:
        self.batches.append(batch)
        self._timers.wake(batch, batch.due_ms)

    def calls(self, has_room: Callable[[ClientRequest, int], bool]) -> Iterator[Call[Any]]:
        """The next calls; each has to begin before another is asked for. `has_room`: among so many in flight."""
        while self.batches and has_room(self.batches[0].next_request, self._size):
            batch = self.batches[0]
            call = batch.next_call()
            if batch.is_begun:
                self.drop(batch)
            yield call

    def drop(self, batch: Batch[Any]) -> None:
        """No more of its requests become calls."""
        if batch in self.batches:
            self._timers.forget(batch)
            self.batches.remove(batch)

    def expired(self, batch: Batch[Any], outcome: Outcome) -> list[Effect]:
        """The time is over while some have not even begun: these end like this."""
        self.drop(batch)
        unbegun = range(batch.begun, len(batch.requests))
        return [effect for position in unbegun for effect in collect(batch, position, outcome)]


def collect(batch: Batch[Any], position: int, outcome: Outcome) -> list[Effect]:
    """A batch is complete with the last outcome of its requests."""
    batch.outcomes[position] = outcome
    return [Complete(batch, batch.outcome_at_end(outcome))] if len(batch.outcomes) == len(batch.requests) else []
