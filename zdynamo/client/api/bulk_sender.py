"""Sends the requests of a bulk command, which continues for as long as it makes progress.

The requests of a batch share one deadline, which large values, a slow link or busy nodes can exceed. Requests that ran
out of time are therefore repeated. A write with an unknown outcome is not, because its first copy could still overwrite
a later write. Instead, writes are sent in batches that are small enough to finish in time.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from zdynamo.client.api.update import StepsTo
from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.flow.limits import value_bytes_of
from zdynamo.client.engine.outcomes import NOT_STARTED, DeadlinePassed, NoNodeReached, NothingSent, Outcome
from zdynamo.protocol.client import (
    ClientRequest,
    Delete,
    Done,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    WriteRequest,
)

WRITE_BYTES = 2**10  # A write counts as this many bytes in addition to its value.
BATCH_BYTES_MIN = 32 * WRITE_BYTES
REPEAT_DEADLINES = 4  # Repeated requests get more time, because they queue behind the responses to their first copies.

Unknown = DeadlinePassed | OutcomeUnknown


class BulkSender:
    """Sends the requests of one command, and learns how many bytes of writes fit in its deadline."""

    def __init__(self, now_ms: Callable[[], int], deadline_ms: int) -> None:
        self._now_ms = now_ms
        self._deadline_ms = deadline_ms
        self._batch_bytes = BATCH_BYTES_MIN
        self._has_progressed = False  # In the latest pass.

    def send(self, requests: Sequence[ClientRequest], *, age_ms: int = 0) -> StepsTo[list[Outcome]]:
        """Send requests in passes until one makes no progress, and return their outcomes in order.

        The TTLs of the requests were computed `age_ms` ago.
        """
        created_at_ms = self._now_ms() - age_ms
        outcomes: list[Outcome] = [NOT_STARTED] * len(requests)
        pending = dict(enumerate(requests))
        deadline_ms = self._deadline_ms
        while pending:
            latest = yield from self._send_once(deque(pending.values()), created_at_ms, deadline_ms)
            for index, outcome in zip(pending, latest, strict=True):
                # A repeated delete finds no value if its first copy was applied.
                was_applied = isinstance(outcomes[index], Unknown) and isinstance(outcome, Done)
                outcomes[index] = replace(outcome, changed=True) if was_applied else outcome
            # Reads are not limited by size, so all of them can time out where large values follow small ones.
            may_need_time = (
                self._has_progressed and deadline_ms == self._deadline_ms and any(map(_is_late_read, latest))
            )
            self._has_progressed = not all(map(_is_transient, latest))
            if not (self._has_progressed or may_need_time):
                break
            pending = {index: each for index, each in pending.items() if _should_repeat(each, outcomes[index])}
            deadline_ms = REPEAT_DEADLINES * self._deadline_ms
        return outcomes

    def _send_once(self, unsent: deque[ClientRequest], created_at_ms: int, deadline_ms: int) -> StepsTo[list[Outcome]]:
        """Send each request once. After a batch without progress, the rest share a deadline, so an outage ends soon."""
        outcomes: list[Outcome] = []
        bytes_max: float = self._batch_bytes
        while unsent:
            started_ms = self._now_ms()
            batch = [_shorten_ttl(each, started_ms - created_at_ms) for each in _take(unsent, bytes_max)]
            latest = yield Batch(batch, read=list, deadline_ms=deadline_ms)
            outcomes += latest
            self._resize(sum(map(_written_bytes, batch)), elapsed_ms=self._now_ms() - started_ms)
            bytes_max = math.inf if all(map(_is_transient, latest)) else self._batch_bytes
        return outcomes

    def _resize(self, sent_bytes: int, *, elapsed_ms: int) -> None:
        """Aim for batches that take between an eighth and a quarter of the deadline, which leaves time for a pause."""
        if elapsed_ms < self._deadline_ms / 8:
            self._batch_bytes = max(self._batch_bytes, 2 * sent_bytes)
        elif elapsed_ms > self._deadline_ms / 4:
            self._batch_bytes = max(BATCH_BYTES_MIN, min(self._batch_bytes, sent_bytes) // 2)


def _take(unsent: deque[ClientRequest], bytes_max: float) -> list[ClientRequest]:
    """Remove and return the first request, and as many of the following ones as fit."""
    batch = [unsent.popleft()]
    size = _written_bytes(batch[0])
    while unsent and (size := size + _written_bytes(unsent[0])) <= bytes_max:
        batch.append(unsent.popleft())
    return batch


def _written_bytes(request: ClientRequest) -> int:
    return WRITE_BYTES + value_bytes_of(request) if isinstance(request, WriteRequest) else 0


def _shorten_ttl(request: ClientRequest, elapsed_ms: int) -> ClientRequest:
    if not isinstance(request, WriteRequest) or isinstance(request, Delete) or request.ttl_ms <= 0:
        return request
    return replace(request, ttl_ms=max(1, request.ttl_ms - elapsed_ms))


def _is_transient(outcome: Outcome) -> bool:
    """Return True for a failure that may not recur if the request is repeated."""
    if isinstance(outcome, Refused):
        return outcome.retry
    return isinstance(outcome, (Unknown, NoNodeReached, NothingSent, Overloaded, QuorumNotMet))


def _is_late_read(outcome: Outcome) -> bool:
    return isinstance(outcome, DeadlinePassed) and outcome.is_read


def _should_repeat(request: ClientRequest, outcome: Outcome) -> bool:
    if isinstance(outcome, Unknown) and isinstance(request, WriteRequest):
        return isinstance(request, Delete) and request.cutoff_ms > 0  # The cutoff protects later writes.
    return _is_transient(outcome)
