"""Runs the *procedures* of transactions: coroutines that send steps to proposers, and wait for the responses.

As in a task (`tasks/task.py`), other events may run at every `await`. A procedure needs no timer, because every step
gets a response by its deadline.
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

Procedure = Coroutine["Round", None, None]
Accepts = Callable[[DataAnswer], bool]  # Returns False for a response that ends the wait.


class Round(Struct):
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

    def run(self, procedure: Procedure) -> list[Effect]:
        """Run a procedure until it waits or ends, and return its effects."""
        outer = self.effects  # The steps of one procedure can complete the round of another.
        effects = self.effects = []
        with suppress(StopIteration):
            procedure.send(None).procedure = procedure
        self.effects = outer
        return effects

    async def ask(self, steps: Sequence[KeyStep], accepts: Accepts = lambda _: True) -> list[Any]:
        """Send steps once, and return their responses. After one that is not accepted, the missing ones are None."""
        round = Round([None] * len(steps), len(steps), accepts)
        self.send(steps, partial(self._on_response, round))
        if round.missing:
            await _suspend(round)
        return round.responses

    def send(self, steps: Sequence[KeyStep], receive: Receive = lambda *_: []) -> None:
        """Send steps to their proposers. `receive` gets the index and the response of each."""
        self.effects += self._chunks.send(steps, receive)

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
