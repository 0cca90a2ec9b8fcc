"""Runs the *procedures* of transactions: coroutines that send steps to proposers, and wait for the responses.

As in a task (`tasks/task.py`), other events may run at every `await`. Every step gets a response by its deadline.
"""

from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import suppress
from functools import partial
from types import coroutine
from typing import Any

from msgspec import Struct

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect
from zdynamo.core.linearizable.step_chunks import Receive, StepChunks
from zdynamo.protocol.peer import DataAnswer
from zdynamo.protocol.steps import STEP_RESPONSES, KeyStep

PROBE_DELAY_MS = 250  # Few steps take this long, so few rounds send their probes.

Procedure = Coroutine["Round", None, None]
Accepts = Callable[[DataAnswer], bool]  # Returns False for a response that ends the wait.


class Probe(Struct):
    """A step that is sent only if another is late. Its failure counts as the response to that one."""

    index: int  # Of the other step.
    step: KeyStep


class Round(Struct, eq=False):
    """The steps that a procedure waits for."""

    responses: list[Any]
    missing: int
    accepts: Accepts
    procedure: Procedure | None = None  # Set once it is suspended.


class Procedures(Service):
    """Resumes procedures, and collects their effects."""

    def __init__(self, context: NodeContext, chunks: StepChunks) -> None:
        super().__init__(context)
        self._chunks = chunks
        self._continuations = context.continuations
        self.effects: list[Effect] = []  # Of the running procedure.
        self._probes: dict[Round, tuple[int, Probe]] = {}  # With their due times, earliest first.
        self._timer = context.timers.add(self._send_probes)

    def run(self, procedure: Procedure) -> list[Effect]:
        """Run a procedure until it waits or ends, and return its effects."""
        outer = self.effects  # The steps of one procedure can complete the round of another.
        effects = self.effects = []
        with suppress(StopIteration):
            procedure.send(None).procedure = procedure
        self.effects = outer
        return effects

    async def ask(
        self, steps: Sequence[KeyStep], accepts: Accepts = lambda _: True, probe: Probe | None = None
    ) -> list[Any]:
        """Send steps once, and return their responses. After one that is not accepted, the missing ones are None."""
        round = Round([None] * len(steps), len(steps), accepts)
        self.send(steps, partial(self._on_response, round))
        if round.missing:
            if probe:
                self._probes[round] = self._step.now_ms + PROBE_DELAY_MS, probe
                self._timer.by(self._step.now_ms + PROBE_DELAY_MS)
            await _suspend(round)
            self._probes.pop(round, None)
        return round.responses

    def send(self, steps: Sequence[KeyStep], receive: Receive = lambda *_: []) -> None:
        """Send steps to their proposers. `receive` gets the index and the response of each."""
        self.effects += self._chunks.send(steps, receive)

    def _send_probes(self) -> list[Effect]:
        effects: list[Effect] = []
        for round, (due_ms, probe) in list(self._probes.items()):
            if due_ms > self._step.now_ms:
                self._timer.by(due_ms)
                break
            if self._probes.pop(round, None) and round.responses[probe.index] is None:
                effects += self._chunks.send([probe.step], partial(self._on_probe_response, round, probe))
        return effects

    def _on_probe_response(self, round: Round, probe: Probe, _: int, response: DataAnswer) -> list[Effect]:
        is_needed = type(response) not in STEP_RESPONSES and round.responses[probe.index] is None
        return self._on_response(round, probe.index, response) if is_needed else []

    def _on_response(self, round: Round, index: int, response: DataAnswer) -> list[Effect]:
        if not round.missing:
            return []
        round.responses[index] = response
        round.missing = round.missing - 1 if round.accepts(response) else 0
        if round.missing or round.procedure is None:
            return []
        if type(response) in STEP_RESPONSES:
            return self.run(round.procedure)
        self._continuations.add(partial(self.run, round.procedure))  # A proposer may be amid failing its commands.
        return []


@coroutine
def _suspend(round: Round) -> Generator[Round, None, None]:
    yield round
