"""Sends the requests of a bulk command, which continues for as long as it makes progress.

The requests of a batch share one deadline, which large values, a slow link or busy nodes can exceed. A write with an
unknown outcome cannot be repeated, because its first copy could still overwrite a later write. The rules are:

1. A full batch of writes is sized to take the command's timeout. It shrinks if writes time out or take twice as long.
2. The deadline is one timeout for a few writes, and several for a full batch, which may prove too large. Reads have an
   unknown size, and count as a full batch while the command makes progress.
3. If a batch makes progress, its failed requests are repeated where that is safe.
4. Consecutive batches of a page wait for a missing quorum only once, for one timeout.
5. If an outage still uses most of a deadline, as frozen nodes do, the rest of the page shares one timeout.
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

WRITE_BYTES = 2**12  # A write counts as this many bytes in addition to its value.
FIRST_BATCH_BYTES = 2**21
EXTRA_TIMEOUTS = 3  # The further time for a full batch.

Unknown = DeadlinePassed | OutcomeUnknown


class BulkSender:
    """Sends the requests of one command, and learns how many bytes of writes fit in its timeout."""

    def __init__(self, now_ms: Callable[[], int], timeout_ms: int) -> None:
        self._now_ms = now_ms
        self._timeout_ms = timeout_ms
        self._extra_ms = EXTRA_TIMEOUTS * timeout_ms  # Zero once a node has refused such a deadline.
        self._batch_bytes: float = FIRST_BATCH_BYTES
        self._has_progressed = False  # In the latest batch.

    def send(self, requests: Sequence[ClientRequest], *, age_ms: int = 0) -> StepsTo[list[Outcome]]:
        """Send a page of requests, and return their outcomes in order. Their TTLs were computed `age_ms` ago."""
        created_at_ms = self._now_ms() - age_ms
        waits_until_ms = self._now_ms() + self._timeout_ms
        outcomes: list[Outcome] = [NOT_STARTED] * len(requests)
        unsent = deque(enumerate(requests))
        has_stalled = False
        while unsent:
            started_at_ms = self._now_ms()
            batch, size = _take(unsent, math.inf if has_stalled else self._batch_bytes, started_at_ms - created_at_ms)
            deadline_ms = self._timeout_ms if has_stalled else self._deadline_ms(size)
            latest = yield Batch([*batch.values()], read=list, deadline_ms=deadline_ms, fails_fast_at_ms=waits_until_ms)
            elapsed_ms = max(1, self._now_ms() - started_at_ms)

            self._has_progressed = not all(map(_is_transient, latest))
            is_late = elapsed_ms > deadline_ms / 2
            self._resize(size, elapsed_ms, has_timed_out=is_late and any(map(_is_transient, latest)))
            if self._has_progressed and {QuorumNotMet, OutcomeUnknown}.isdisjoint(map(type, latest)):
                waits_until_ms = self._now_ms() + self._timeout_ms
            else:
                has_stalled = is_late

            for index, outcome in zip(batch, latest, strict=True):
                # A repeated delete finds no value if its first copy was applied.
                was_applied = isinstance(outcomes[index], Unknown) and isinstance(outcome, Done)
                outcomes[index] = replace(outcome, changed=True) if was_applied else outcome
                if deadline_ms > self._timeout_ms and _refuses_deadline(outcome):
                    self._extra_ms = 0
                    unsent.append((index, requests[index]))
                elif self._has_progressed and _should_repeat(requests[index], outcome):
                    unsent.append((index, requests[index]))
        return outcomes

    def _deadline_ms(self, written_bytes: int) -> int:
        fullness = min(1, written_bytes / self._batch_bytes) if written_bytes else int(self._has_progressed)
        return self._timeout_ms + int(fullness * self._extra_ms)

    def _resize(self, written_bytes: int, elapsed_ms: int, *, has_timed_out: bool) -> None:
        fitting_bytes = written_bytes * self._timeout_ms / elapsed_ms
        if written_bytes and (has_timed_out or elapsed_ms > 2 * self._timeout_ms):
            self._batch_bytes = fitting_bytes / 2  # The cluster may still be slowing down.
        elif self._has_progressed:
            self._batch_bytes = max(self._batch_bytes, fitting_bytes)


def _take(
    unsent: deque[tuple[int, ClientRequest]], full_bytes: float, age_ms: int
) -> tuple[dict[int, ClientRequest], int]:
    """Remove requests until they fill a batch. Return them by index with their current TTLs, and the bytes written."""
    batch = {}
    size = 0
    while unsent and size < full_bytes:
        index, request = unsent.popleft()
        batch[index] = _shorten_ttl(request, age_ms)
        if isinstance(request, WriteRequest):
            size += WRITE_BYTES + value_bytes_of(request)
    return batch, size


def _shorten_ttl(request: ClientRequest, elapsed_ms: int) -> ClientRequest:
    if not isinstance(request, WriteRequest) or isinstance(request, Delete) or request.ttl_ms <= 0:
        return request
    return replace(request, ttl_ms=max(1, request.ttl_ms - elapsed_ms))


def _is_transient(outcome: Outcome) -> bool:
    """Return True for a failure that may not recur if the request is repeated."""
    if isinstance(outcome, Refused):
        return outcome.retry
    return isinstance(outcome, (Unknown, NoNodeReached, NothingSent, Overloaded, QuorumNotMet))


def _refuses_deadline(outcome: Outcome) -> bool:
    """Return True if the deadline exceeds `limits.deadline_ms_max`, which nodes report in no other way."""
    return isinstance(outcome, Refused) and outcome.reason.startswith("the deadline is ")


def _should_repeat(request: ClientRequest, outcome: Outcome) -> bool:
    if isinstance(outcome, Unknown) and isinstance(request, WriteRequest):
        return isinstance(request, Delete) and request.cutoff_ms > 0  # The cutoff protects later writes.
    return _is_transient(outcome)
