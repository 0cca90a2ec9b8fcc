"""Runs client scripts: generators that yield calls and pauses, like the client's own multi-step operations."""

from collections.abc import Callable, Iterator
from typing import Any, Protocol

from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.engine.calls import Batch, Call, Submission
from zdynamo.client.engine.outcomes import Outcome, raw_outcome
from zdynamo.protocol.client import Absent, ClientRequest, DataRequest, Done, Found
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.simulator import Simulation

RETRY_MS = 100
DEFAULT_DEADLINE_MS = 5_000  # The default of a client.

Observer = Callable[[ClientRequest], Callable[[Outcome], None]]  # Receives a request, and then its outcome.


class Submitter(Protocol):
    """A client, or an object that chooses a client for each call."""

    def submit(self, *calls: Submission[Any]) -> None: ...


class Scripts:
    """The scripts that are running. Each receives the raw outcomes of its calls."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._running: list[Steps] = []
        self.beat_ms = 0  # If set, calls wait for a multiple of this time, so that clients send them together.
        self._held: dict[Submitter, list[Submission[Any]]] = {}

    def start(self, steps: Steps, driver: Submitter, observer: Observer | None = None) -> None:
        self._running.append(steps)
        self._resume(steps, driver, observer, None)

    def abandon(self) -> None:
        """End all scripts after their current step."""
        for steps in self._running:
            steps.close()
        self._running.clear()

    def finished(self, simulation: Simulation) -> Iterator[Violation]:
        """Check that no script is running."""
        if self._running:
            yield Violation("progress", f"{len(self._running)} clients are still waiting for a successful response")

    def _resume(self, steps: Steps, driver: Submitter, observer: Observer | None, outcome: Outcome | None) -> None:
        simulation = self._simulation
        try:
            step = steps.send(outcome)
        except StopIteration:
            self._running = [other for other in self._running if other is not steps]
            return
        if isinstance(step, Pause):
            simulation.at(simulation.time_ms + int(step.ms), self._resume, steps, driver, observer, None)
            return
        assert isinstance(step, Call | Batch)
        record = observer(step.request) if observer and isinstance(step, Call) else None

        def complete(outcome: Outcome) -> None:
            if record:
                record(outcome)
            simulation.at(simulation.time_ms, self._resume, steps, driver, observer, outcome)

        step.completion = complete
        if not self.beat_ms:
            driver.submit(step)
        elif driver in self._held:
            self._held[driver].append(step)
        else:
            self._held[driver] = [step]
            beat_at_ms = (simulation.time_ms // self.beat_ms + 1) * self.beat_ms
            simulation.at(beat_at_ms, lambda: driver.submit(*self._held.pop(driver)))


def call(request: ClientRequest, deadline_ms: int) -> Call[Any]:
    return Call(request, read=raw_outcome, deadline_ms=deadline_ms)


def ask(request: ClientRequest, read: Callable[[Outcome], Any]) -> Steps:
    """Make one call with the default deadline, and return the result of `read` for its outcome."""
    return read((yield call(request, DEFAULT_DEADLINE_MS)))


def with_results(steps: Steps) -> Steps:
    """Adapt an operation of the client, which expects the result of each step instead of its raw outcome."""
    result = None
    while True:
        try:
            step = steps.send(result)
        except StopIteration as stop:
            return stop.value
        assert isinstance(step, Submission)
        result = step.read((yield step))


def until_answered(*requests: DataRequest) -> Steps:
    """Repeat each request until it succeeds, and return the last response."""
    for request in requests:
        while not isinstance(outcome := (yield call(request, 1_000)), Found | Absent | Done):
            yield Pause(RETRY_MS)
    return outcome
