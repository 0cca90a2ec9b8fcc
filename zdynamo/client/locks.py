"""The lock objects of both clients. They run the steps of `api/leases.py`."""

import logging
import os
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any, Protocol, Self

from zdynamo.client.api.leases import Lease, LockRequests
from zdynamo.client.api.linearizable import check_range
from zdynamo.client.api.update import Steps
from zdynamo.client.api.validation import Duration
from zdynamo.errors import LockLost, RequestError, ZdynamoError
from zdynamo.protocol.linearizable import INTEGER_MAX


class StepRunner(Protocol):
    """The methods of a client that a lock needs."""

    _closed: bool

    def _run(self, steps: Steps) -> Any: ...

    def _run_in_background(self, steps: Steps) -> Callable[[], None]: ...


class BaseLock:
    """The state of a lock in one process. A forked child does not hold, renew or release its parent's lease."""

    _stop_renewal: Callable[[], None] | None = None  # Set once the lease is renewed in the background.

    def __init__(self, client: StepRunner, requests: LockRequests, *, auto_renew: bool, token: int | None) -> None:
        self._client = client
        self._requests = requests
        self._auto_renew = auto_renew
        self._lease = None if token is None else Lease(check_range("token", token, 1, INTEGER_MAX), requests.now_ms)
        self._holder_pid = os.getpid()

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """Warn that the lock can no longer be released. Renewal continues, because the program may rely on it."""
        if self._stop_renewal and not is_finalizing() and self.held and not self._client._closed:
            logging.getLogger("zdynamo").warning(
                "%s was garbage-collected while held, and is renewed until its client closes: "
                "release it, or keep a reference to it",
                self._requests.name,
            )

    @property
    def token(self) -> int:
        """The fencing token of the latest acquisition, or 0 before the first. Each acquisition has a higher token."""
        return self._lease.token if self._lease else 0

    @property
    def remaining_ms(self) -> int:
        """The time for which no other client can acquire the lock, or 0 if the lock is not held."""
        lease = self._own_lease
        return lease.remaining_ms if lease else 0

    @property
    def held(self) -> bool:
        """True while the lease is valid. Reading it sends no request."""
        return self.remaining_ms > 0

    @property
    def renewal_error(self) -> RequestError | None:
        """The last error that delayed renewal, or None. Use `held` to detect a lost lock."""
        return self._lease.renewal_error if self._lease else None

    @property
    def _own_lease(self) -> Lease | None:
        return self._lease if self._holder_pid == os.getpid() else None

    def _lease_end_ms(self) -> int | None:
        """Return the end of the lease on the monotonic clock, or None if the lock is not held."""
        return self._lease.valid_until_ms if self._lease and self.held else None

    def _acquire(self) -> Steps:
        if self.held:
            raise RuntimeError(f"{self._requests.name} is already held and is not reentrant: release it first")
        lease = self._own_lease
        if lease and lease.valid_until_ms is None and not (lease.is_released or lease.loss):  # From `token=`.
            yield from self._requests.renew(lease)
        else:
            if lease and lease.is_released:  # After a failed release, this object would wait for its own lease.
                with suppress(RequestError):
                    yield from self._requests.release(lease)
            lease = yield from self._requests.acquire()
            self._lease, self._holder_pid = lease, os.getpid()
        if self._auto_renew:
            self._stop_renewal = self._client._run_in_background(self._requests.keep_renewed(lease))

    def _renew(self) -> Steps:
        lease = self._own_lease
        if lease is None:
            raise LockLost(f"{self._requests.name} is not held by this process: acquire it first")
        yield from self._requests.renew(lease)

    def _release(self) -> Steps:
        if lease := self._own_lease:
            if self._stop_renewal and not lease.is_released:
                self._stop_renewal()
            yield from self._requests.release(lease)

    def _wait_lost(self, timeout_ms: Duration | None, margin_ms: Duration) -> Steps:
        lease = self._own_lease
        return lease is not None and (yield from self._requests.wait_lost(lease, timeout_ms, margin_ms))


class Lock(BaseLock):
    """A lock with a lease and a fencing token, from `Client.lock`. It is not reentrant.

    Use a separate `Lock` in each thread that competes for the key. Leaving a `with` block releases the lock and raises
    the errors of `release`, unless another exception is propagating.
    """

    def acquire(self) -> None:
        """Wait for the lock, for at most `wait_ms` plus the requests in progress. With `token=`, renew that lease.

        A free lock may first be left to a client that has waited longer, which adds at most a second.

        Raises:
            LockTimeout: Another client still holds the lock.
            LockLost: The responses took longer than `ttl_ms`, or the lease of `token=` has ended.
            Refused: The bucket is not linearizable.
            RequestError: The cluster was unavailable. If `may_be_applied` is true, the lock may be taken for `ttl_ms`.
            RuntimeError: This object already holds the lock.
        """
        self._client._run(self._acquire())

    def renew(self) -> None:
        """Extend the lease to `ttl_ms` from now.

        Raises:
            LockLost: The lease has ended.
            RequestError: The request failed. The lease keeps its remaining time.
        """
        self._client._run(self._renew())

    def release(self) -> None:
        """Release the lock. Do nothing if it is already released or was never acquired.

        Raises:
            LockLost: The lease had ended, so the lock may not have protected all of the preceding work.
            RequestError: The request failed. Call `release` again, or the lock stays taken until the lease expires.
        """
        self._client._run(self._release())

    def wait_lost(self, timeout_ms: Duration | None = None, *, margin_ms: Duration = 0) -> bool:
        """Wait while the lock is held. Any thread may call this method.

        Args:
            timeout_ms: The longest time to wait. If None, there is no limit.
            margin_ms: Return as soon as only this much of the lease remains, so that work can stop under the lock.
                Renewals start when two thirds of `ttl_ms` remain, so use at most one third.

        Returns:
            True if the lease was lost or is within the margin. False if the lock was released or the timeout has
            passed.

        Raises:
            Refused: `margin_ms` is negative, or not less than `ttl_ms`.
        """
        return bool(self._client._run(self._wait_lost(timeout_ms, margin_ms)))

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        with suppress(ZdynamoError) if error_type else nullcontext():
            self.release()


class AsyncLock(BaseLock):
    """A `Lock` for `async with`, from `AsyncClient.lock`. A task renews the lease, so do not block the event loop."""

    async def acquire(self) -> None:
        """Wait for the lock, like `Lock.acquire`. After a cancellation, the lock may be taken for `ttl_ms`."""
        await self._client._run(self._acquire())

    async def renew(self) -> None:
        """Extend the lease, like `Lock.renew`."""
        await self._client._run(self._renew())

    async def release(self) -> None:
        """Release the lock, like `Lock.release`."""
        await self._client._run(self._release())

    async def wait_lost(self, timeout_ms: Duration | None = None, *, margin_ms: Duration = 0) -> bool:
        """Wait while the lock is held, like `Lock.wait_lost`."""
        return bool(await self._client._run(self._wait_lost(timeout_ms, margin_ms)))

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        with suppress(ZdynamoError) if error_type else nullcontext():
            await self.release()
