"""Lost responses to writes, for both test clusters.

A client retries a write until its deadline, so a response that a node drops is either replaced or takes seconds to be
missed. The fault is therefore injected in the client, after the call has succeeded and before its caller learns that.
"""

import threading
from dataclasses import dataclass, field
from typing import Any

from zdynamo.client.api.validation import check_bucket
from zdynamo.client.engine.calls import Batch, Call
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Complete
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.protocol.client import (
    ClientRequest,
    Done,
    Modified,
    Mutate,
    Mutated,
    OutcomeUnknown,
    Transact,
    Transacted,
    WriteRequest,
)

REASON = "the test cluster lost the response"


@dataclass
class Loss:
    """A planned loss of one response."""

    writes_left: int
    bucket: str | None
    has_happened: threading.Event = field(default_factory=threading.Event)


class LostResponses:
    """Counts the successful writes of a cluster's clients, and replaces the chosen outcomes. Safe on any thread."""

    def __init__(self) -> None:
        self._losses: list[Loss] = []
        self._lock = threading.Lock()

    def plan(self, nth: int, bucket: str | None) -> threading.Event:
        if type(nth) is not int or nth < 1:
            raise ValueError(f"nth is {nth!r}: pass 1 for the next write, 2 for the one after it, and so on")
        loss = Loss(nth, bucket if bucket is None else check_bucket(bucket))
        self._losses.append(loss)
        return loss.has_happened

    def cancel(self) -> None:
        self._losses = []

    def intercept(self, driver: Driver) -> None:
        """Pass the outcomes of one client through this object. Other clients pay nothing for it."""
        complete = driver._complete
        driver._complete = lambda completed: complete([*map(self._filter, completed)])  # type: ignore[method-assign]

    def _filter(self, complete: Complete) -> Complete:
        submission: Any = complete.submission
        if isinstance(submission, Batch):
            return Complete(submission, [*map(self._outcome, submission.requests, complete.outcome)])
        if isinstance(submission, Call):
            return Complete(submission, self._outcome(submission.request, complete.outcome))
        return complete

    def _outcome(self, request: ClientRequest, outcome: Outcome) -> Outcome:
        if isinstance(request, Transact) and isinstance(outcome, Transacted) and not request.is_locked_read:
            buckets = {each.bucket for each in request.operations}
        elif isinstance(request, WriteRequest) and isinstance(outcome, Done | Mutated | Modified):
            buckets = {request.bucket}
        else:
            return outcome
        if isinstance(request, Mutate) and request.is_lease and request.operation == "touch":
            return outcome  # Renewals run on a timer, so they would make the count unpredictable.
        with self._lock:
            for loss in self._losses:
                if loss.writes_left and buckets and loss.bucket in (None, *buckets):
                    loss.writes_left -= 1
                    if not loss.writes_left:
                        loss.has_happened.set()
                        outcome = OutcomeUnknown(outcome.request, needed=1, got=0, reason=REASON)
        return outcome
