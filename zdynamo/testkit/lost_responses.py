"""Writes with an unknown outcome, for both test clusters.

A client retries a write until its deadline, so a response that a node drops is either replaced or takes seconds to be
missed. The fault is therefore injected in the client. An `applied` write is chosen after it has succeeded and before
its caller learns that. A write with another fate is chosen before it is sent, and is withheld.
"""

import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Literal, get_args

from zdynamo.client.api.validation import check_bucket
from zdynamo.client.base import DEADLINE_MS
from zdynamo.client.engine.calls import Batch, Call, Submission
from zdynamo.client.engine.driver import Driver
from zdynamo.client.engine.events import Complete, Effect, Event
from zdynamo.client.engine.outcomes import Outcome, raw_outcome
from zdynamo.protocol.client import (
    Absent,
    ClientRequest,
    Done,
    Found,
    Get,
    Modified,
    Mutate,
    Mutated,
    OutcomeUnknown,
    Transact,
    Transacted,
    WriteRequest,
)
from zdynamo.protocol.transactions import READS

WITHHELD = b"a withheld write"  # The ID of the get that takes the place of such a write in a batch.
LOST = OutcomeUnknown(WITHHELD, needed=1, got=0, reason="the test cluster lost the response")

Fate = Literal["applied", "never", "late"]
Step = Callable[[Event, int], list[Effect]]


class Loss(threading.Event):
    """A planned loss of one response. It is set once the loss has happened."""

    def __init__(self, nth: int, bucket: str | None, fate: Fate) -> None:
        super().__init__()
        self.writes_left = nth
        self.bucket = bucket
        self.fate = fate
        self.is_checked = False  # The test has asked whether it has happened, so it may expect that it does not.

    def is_set(self) -> bool:
        self.is_checked = True
        return super().is_set()


class LostResponses:
    """Counts the writes of a cluster's clients, and replaces the chosen outcomes. Safe on any thread."""

    def __init__(self) -> None:
        self._losses: list[Loss] = []
        self._unverified: list[Loss] = []  # Including the cancelled ones.
        self._used_buckets: set[str | None] = {None}
        self._late: list[ClientRequest] = []  # Each waits for a read of one of its keys.
        self._delayed: dict[Submission[Any], Complete] = {}  # The result of that read, by the late write's call.
        self._lock = threading.RLock()

    def plan(self, nth: int, bucket: str | None, fate: Fate) -> threading.Event:
        if type(nth) is not int or nth < 1:
            raise ValueError(f"nth is {nth!r}: pass 1 for the next write, 2 for the one after it, and so on")
        if fate not in get_args(Fate):
            raise ValueError(f"fate is {fate!r}: pass 'applied', 'never' or 'late'")
        loss = Loss(nth, bucket if bucket is None else check_bucket(bucket), fate)
        self._losses.append(loss)
        self._unverified.append(loss)
        return loss

    def cancel(self) -> None:
        with self._lock:
            self._losses = []
            self._late = []

    def take_problems(self) -> list[str]:
        """Describe the losses since the previous call that the test has planned in vain."""
        missed = [loss for loss in self._unverified if loss.writes_left]
        self._unverified = []
        return [
            "lose_response never fired, because too few writes followed it: lower nth, or check the event's is_set()"
            if loss.bucket in self._used_buckets
            else f"lose_response names the bucket {loss.bucket!r}, which no client has used: correct the name"
            for loss in missed
            if not (loss.is_checked and loss.bucket in self._used_buckets)
        ]

    def intercept(self, driver: Driver) -> None:
        """Pass the calls and outcomes of one client through this object. Other clients pay nothing for it."""
        driver._core.step = partial(self._step, driver._core.step)  # type: ignore[method-assign]

    def _step(self, step: Step, event: Event, now_ms: int) -> list[Effect]:
        with self._lock:
            if isinstance(event, Batch):
                event.requests = [_stand_in(each) if self._withhold(each) else each for each in event.requests]
            elif isinstance(event, Call):
                if event.replaces:  # A key applies at most one of the two writes.
                    self._late = [each for each in self._late if each is not event.replaces.request]
                if self._withhold(event.request):
                    return [Complete(event, LOST)]
            return [*self._filter(step, step(event, now_ms), now_ms)]

    def _withhold(self, request: ClientRequest) -> bool:
        """Count a request that is about to be sent, and return True if it must not be."""
        self._used_buckets.update([getattr(request, "bucket", None)], (bucket for bucket, _ in _keys_of(request)))
        fates = self._count(request, ("never", "late"))
        if "late" in fates:
            self._late.append(request)
        return bool(fates)

    def _filter(self, step: Step, effects: list[Effect], now_ms: int) -> Iterator[Effect]:
        """Replace the chosen outcomes. Delay the result of a read until the late writes of its keys have ended."""
        for effect in effects:
            if not isinstance(effect, Complete):
                yield effect
                continue
            complete = self._delayed.pop(effect.submission, None) or self._with_losses(effect)
            read = {key for request, outcome in _results(complete) for key in _keys_read(request, outcome)}
            if write := next((each for each in self._late if read.intersection(_keys_of(each))), None):
                self._late.remove(write)
                call = Call(write, read=raw_outcome, deadline_ms=DEADLINE_MS, due_ms=now_ms + DEADLINE_MS)
                self._delayed[call] = complete
                yield from self._filter(step, step(call, now_ms), now_ms)
            else:
                yield complete

    def _with_losses(self, complete: Complete) -> Complete:
        outcomes = [LOST if self._loses(request, outcome) else outcome for request, outcome in _results(complete)]
        if LOST not in outcomes:
            return complete
        return Complete(complete.submission, outcomes if isinstance(complete.submission, Batch) else LOST)

    def _loses(self, request: ClientRequest, outcome: Outcome) -> bool:
        has_succeeded = isinstance(outcome, Done | Mutated | Modified | Transacted)
        return request.request == WITHHELD or bool(has_succeeded and self._count(request, ("applied",)))

    def _count(self, request: ClientRequest, fates: tuple[Fate, ...]) -> list[Fate]:
        """Count a write towards the losses with these fates, and return the fate of each that chooses it."""
        buckets = {bucket for bucket, _ in _keys_of(request)} if _is_counted(request) else set()
        chosen = []
        for loss in self._losses:
            if loss.writes_left and loss.fate in fates and buckets and loss.bucket in (None, *buckets):
                loss.writes_left -= 1
                if not loss.writes_left:
                    loss.set()
                    chosen.append(loss.fate)
        return chosen


def _is_counted(request: ClientRequest) -> bool:
    if isinstance(request, Mutate) and request.is_lease and request.operation == "touch":
        return False  # Renewals run on a timer, so they would make the count unpredictable.
    return isinstance(request, WriteRequest) or (isinstance(request, Transact) and not request.is_locked_read)


def _keys_of(request: Any) -> list[tuple[str, bytes]]:
    return [(each.bucket, each.key) for each in getattr(request, "operations", [request]) if hasattr(each, "key")]


def _keys_read(request: ClientRequest, outcome: Outcome) -> list[tuple[str, bytes]]:
    if isinstance(request, Transact) and isinstance(outcome, Transacted):
        return [(each.bucket, each.key) for each in request.operations if each.operation in READS]
    return _keys_of(request) if isinstance(request, Get) and isinstance(outcome, Found | Absent) else []


def _stand_in(write: ClientRequest) -> Get:
    return Get(WITHHELD, "", 0, *_keys_of(write)[0])


def _results(complete: Complete) -> list[tuple[ClientRequest, Outcome]]:
    submission: Any = complete.submission
    if isinstance(submission, Batch):
        return list(zip(submission.requests, complete.outcome, strict=True))
    return [(submission.request, complete.outcome)] if isinstance(submission, Call) else []
