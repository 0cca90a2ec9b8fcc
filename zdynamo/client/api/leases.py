"""The lease logic of locks, as steps that every client can run. It performs no I/O.

A lock is a key of a linearizable bucket, and its fencing token is the key's version. A node starts the TTL when it
executes an acquisition or renewal, which is at some time after the request was first sent. The holder therefore counts
the TTL from before that first send, never from a retry or from the response.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from zdynamo import errors
from zdynamo.client.api.linearizable import make_compare_and_delete, make_compare_and_set
from zdynamo.client.api.update import Pause, Steps
from zdynamo.client.api.validation import Duration, check_duration, make_get
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import answer_of, fail, raw_outcome
from zdynamo.client.values import encode_value
from zdynamo.protocol.client import TTL_MS_MAX, Absent, ClientRequest, ConditionFailed, Found, Mutate, Mutated

TTL_MS = 10_000
RENEWALS_PER_TTL = 3
POLL_MS = 10  # The first delay of a waiter. It doubles with each read.
POLL_MAX_MS = 250
RENEWAL_RETRY_MS = 100  # The longest delay after a failed renewal.
RENEWAL_PAUSE_MAX_MS = 1_000  # A sleep may not count the time in which the machine is suspended.
LOSS_POLL_MS = 20  # The longest delay before `wait_lost` notices a rejected renewal.
LATE_RENEWALS_MAX = 3  # An acquisition fails if this many renewals also take longer than the TTL.

EXPIRED = "its lease expired before it was renewed"
SUPERSEDED = "its key has expired, or another client has changed or deleted the key"


class Lease:
    """One acquisition of a lock. Invariant: once the lease has expired or ended, it never becomes valid again."""

    def __init__(self, token: int, now_ms: Callable[[], int]) -> None:
        self.token = token
        self.valid_until_ms: int | None = None  # On the monotonic clock. None until a node has confirmed the lease.
        self.is_released = False
        self._loss = ""
        self._now_ms = now_ms

    @property
    def loss(self) -> str:
        """The reason why the lease was lost before its release, or an empty string."""
        if self.valid_until_ms is not None and self._now_ms() >= self.valid_until_ms:
            self.lose(EXPIRED)
        return self._loss

    @property
    def remaining_ms(self) -> int:
        if self.is_released or self.loss or self.valid_until_ms is None:
            return 0
        return max(0, self.valid_until_ms - self._now_ms())

    def lose(self, reason: str) -> None:
        if not self.is_released:
            self._loss = self._loss or reason


class LockRequests:
    """The steps that acquire, renew and release one lock."""

    def __init__(
        self,
        key: str | bytes,
        bucket: str,
        ttl_ms: Duration,
        wait_ms: Duration | None,
        owner: str,
        deadline_ms: int,
        now_ms: Callable[[], int],
        jitter: Callable[[], float],
    ) -> None:
        """Validate the arguments of `Client.lock`. `jitter` returns a random number in [0, 1)."""
        if not isinstance(owner, str):
            raise TypeError(f"the owner must be a str, not {type(owner).__name__}")
        self._ttl_ms = check_duration("ttl_ms", ttl_ms)
        if not 0 < self._ttl_ms <= TTL_MS_MAX:
            raise errors.Refused(f"ttl_ms is {self._ttl_ms}: a lock needs a lease of 1 to {TTL_MS_MAX} ms")
        self._wait_ms = math.inf if wait_ms is None else check_duration("wait_ms", wait_ms)
        if self._wait_ms < 0:
            raise errors.Refused(f"wait_ms is {self._wait_ms}: use 0 to try once, or None to wait indefinitely")
        put = make_compare_and_set(key, encode_value(owner), bucket, version=0, ttl_ms=self._ttl_ms)
        self._put = replace(put, is_lease=True)
        self._get = make_get(key, bucket)
        self.name = f"the lock {self._put.key.decode(errors='backslashreplace')!r}"
        self.now_ms = now_ms
        self._deadline_ms = deadline_ms
        self._jitter = jitter

    def acquire(self) -> Steps:
        """Wait for the lock and return a `Lease` that has not expired. Raises: LockTimeout, LockLost, RequestError.

        A write with an unknown outcome may have taken the lock, but its token cannot be told from another client's. The
        caller then waits for that lease to expire like any other waiter.
        """
        due_ms, delay_ms = self.now_ms() + self._wait_ms, POLL_MS
        unknown: errors.RequestError | None = None
        is_first = True
        while True:
            failure = None
            try:
                if (is_first or (yield from self._is_free())) and (lease := (yield from self._take())):
                    return lease
            except errors.RequestError as error:
                if not _is_transient(error) or (is_first and isinstance(error, errors.Unreachable)):
                    error.may_be_applied |= unknown is not None
                    raise
                failure, unknown = error, error if error.may_be_applied else unknown
            left_ms, is_first = due_ms - self.now_ms(), False
            if left_ms <= 0:
                message = f"{self.name} is held and did not become free within {self._wait_ms} ms"
                raise unknown or failure or errors.LockTimeout(message)
            yield Pause(min(left_ms, max(POLL_MS, delay_ms * (1 + self._jitter()) / 2)))
            delay_ms = min(2 * delay_ms, POLL_MAX_MS)

    def renew(self, lease: Lease) -> Steps:
        """Extend a lease by the TTL. Raises: LockLost; RequestError, after which the lease keeps its remaining time."""
        self._check(lease)
        deadline_ms = min(self._deadline_ms, lease.remaining_ms or self._deadline_ms)
        sent_at_ms = self.now_ms()
        outcome = yield self._call(self._renewal(lease.token), deadline_ms)
        if isinstance(outcome, ConditionFailed):
            lease.lose(SUPERSEDED)
        self._check(lease)
        answer_of(outcome, Mutated)
        lease.valid_until_ms = max(lease.valid_until_ms or 0, sent_at_ms + self._ttl_ms)
        self._check(lease)

    def keep_renewed(self, lease: Lease) -> Steps:
        """Renew a lease after each third of its TTL, until it is released or lost."""
        interval_ms = self._ttl_ms / RENEWALS_PER_TTL
        while remaining_ms := lease.remaining_ms:
            due_in_ms = remaining_ms - (self._ttl_ms - interval_ms)
            if due_in_ms > 0:
                yield Pause(min(due_in_ms, RENEWAL_PAUSE_MAX_MS))
                continue
            try:
                yield from self.renew(lease)
            except errors.ZdynamoError:
                yield Pause(min(interval_ms / 2, RENEWAL_RETRY_MS))

    def release(self, lease: Lease) -> Steps:
        """End a lease and delete the lock's key. Raises: LockLost; RequestError, after which the key expires."""
        loss, lease.is_released = lease.loss, True
        if loss != SUPERSEDED:  # The key outlives the holder's lease, so deleting it still shortens the next wait.
            outcome = yield self._call(self._deletion(lease.token))
            loss = loss or (SUPERSEDED if isinstance(outcome, ConditionFailed) else "")
        if loss:
            raise self._lost(loss)
        answer_of(outcome, Mutated)

    def wait_lost(self, lease: Lease, timeout_ms: Duration | None) -> Steps:
        """Return True when the lease is lost, or False when it is released or the timeout has passed."""
        due_ms = self.now_ms() + (math.inf if timeout_ms is None else check_duration("timeout_ms", timeout_ms))
        while (left_ms := min(lease.remaining_ms, due_ms - self.now_ms())) > 0:
            yield Pause(min(left_ms, LOSS_POLL_MS))
        return bool(lease.loss)

    def _is_free(self) -> Steps:
        """Read the key. Unlike a failed conditional put, a read does not write to disk."""
        outcome = yield self._call(self._get)
        if not isinstance(outcome, Found | Absent):
            fail(outcome)
        return isinstance(outcome, Absent)

    def _take(self) -> Steps:
        """Try once to create the key. Return its `Lease`, or None if the lock is held."""
        request = self._put
        for _ in range(1 + LATE_RENEWALS_MAX):
            first_sent_at_ms = self.now_ms()
            outcome = yield self._call(request)
            if isinstance(outcome, ConditionFailed):
                return None
            try:
                lease = Lease(answer_of(outcome, Mutated).version, self.now_ms)
            except errors.RequestError as error:
                error.may_be_applied |= request is not self._put
                raise
            lease.valid_until_ms = first_sent_at_ms + self._ttl_ms
            if lease.remaining_ms:
                return lease
            request = self._renewal(lease.token)  # The response came too late, but the key may still have this token.
        with suppress(errors.RequestError):
            yield from self.release(lease)
        raise self._lost(f"every response took longer than the lease of {self._ttl_ms} ms; increase ttl_ms")

    def _renewal(self, token: int) -> Mutate:
        return replace(self._put, operation="touch", version=token, value=b"", content_type="")

    def _deletion(self, token: int) -> Mutate:
        return make_compare_and_delete(self._put.key, self._put.bucket, version=token)

    def _call(self, request: ClientRequest, deadline_ms: int = 0) -> Call[Any]:
        return Call(request, read=raw_outcome, deadline_ms=deadline_ms or self._deadline_ms)

    def _check(self, lease: Lease) -> None:
        if lease.loss or lease.is_released:
            raise self._lost(lease.loss or "it has been released")

    def _lost(self, reason: str) -> errors.LockLost:
        return errors.LockLost(f"{self.name} was lost: {reason}")


def _is_transient(error: errors.RequestError) -> bool:
    return error.retry if isinstance(error, errors.Refused) else not isinstance(error, errors.LockLost)
