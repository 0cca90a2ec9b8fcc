"""How clients take turns at a contended lock. It performs no I/O.

Waiters poll, so a client that acquires a lock again immediately after releasing it would always win. A waiter that has
been overtaken therefore writes a *reservation* to a second key, and other clients leave the free lock to it. The
reservation contains the waiter's *ticket*, the first fencing token that it saw. A lower ticket has waited longer and
replaces a higher one, so every waiter eventually has the reservation.

Reservations are advisory. Mutual exclusion depends only on the lock's own key, and errors here are ignored.
"""

import math
from collections.abc import Callable
from contextlib import suppress

import xxhash

from zdynamo.client.api.linearizable import make_compare_and_delete, make_compare_and_set
from zdynamo.client.api.steps import Steps
from zdynamo.client.api.validation import make_get
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.client.values import encode_value
from zdynamo.errors import DeadlineExceeded
from zdynamo.protocol.client import ClientRequest, Found, Mutated
from zdynamo.protocol.linearizable import version_in

POLL_MS = 10  # The first delay of a waiter. It doubles with each read.
POLL_MAX_MS = 250
RESERVED_POLL_MAX_MS = 100  # For the waiter that has the reservation, because the lock is idle until it polls.
RESERVATION_PREFIX = b"zdynamo:waiter:"
RESERVE_AFTER_MS = 250
RESERVATION_TTL_MS = 3_000
RESERVATION_REFRESH_MS = 1_000
HEAD_START_MS = 1_000  # A free lock is left to another waiter for this long. That waiter may have died.
DEADLINE_MS = 1_000  # For requests about a reservation, whose key may be unavailable while the lock's key is not.


class Waiter:
    """One wait for a lock: its polling interval, and its use of the lock's reservation."""

    def __init__(
        self, bucket: str, key: bytes, deadline_ms: int, now_ms: Callable[[], int], jitter: Callable[[], float]
    ) -> None:
        self.is_deferring = False  # The lock was last left to another waiter.
        self._bucket = bucket
        self._key = RESERVATION_PREFIX + xxhash.xxh3_128_hexdigest(key).encode()
        self._deadline_ms = min(deadline_ms, DEADLINE_MS)
        self._now_ms = now_ms
        self._jitter = jitter
        self._delay_ms = POLL_MS
        self.ticket = math.inf
        self._holder = 0  # The token at the previous poll.
        self._version = 0  # Of this waiter's reservation, or 0 if it has none.
        self._reserve_at_ms = now_ms() + RESERVE_AFTER_MS
        self._defer_until_ms = 0

    def next_delay_ms(self) -> float:
        delay_ms = min(self._delay_ms, RESERVED_POLL_MAX_MS if self._version else POLL_MAX_MS)
        self._delay_ms = 2 * delay_ms
        return max(POLL_MS, delay_ms * (1 + self._jitter()) / 2)

    def on_held(self, token: int, *, has_rival: bool = True) -> Steps:
        """Note the current holder, and make or refresh a reservation if this waiter has been overtaken."""
        self.is_deferring, self.ticket = False, min(self.ticket, token)
        if has_rival and token > self.ticket and self._now_ms() >= self._reserve_at_ms:
            yield from self._reserve()
        if self._version and token != self._holder:  # The turns may be short, so the next can end soon.
            self._delay_ms = POLL_MS
        self._holder = token

    def defer(self) -> Steps:
        """Return True if the lock must be left to a client that has waited longer."""
        if not self.is_deferring:
            self._defer_until_ms = self._now_ms() + HEAD_START_MS
        may_defer = not self._version and self._now_ms() < self._defer_until_ms
        self.is_deferring = may_defer and (yield from self._read())[0] < self.ticket
        return self.is_deferring

    def leave(self) -> Steps:
        """Delete this waiter's reservation."""
        if version := self._version:
            self._version = 0
            yield from self._send(make_compare_and_delete(self._key, self._bucket, version=version))

    def _reserve(self) -> Steps:
        ticket, version = yield from self._read()
        is_own, self._version = version and version == self._version, 0
        if is_own or self.ticket < ticket:
            value = encode_value(str(self.ticket))
            outcome = yield from self._send(
                make_compare_and_set(self._key, value, self._bucket, version=version, ttl_ms=RESERVATION_TTL_MS)
            )
            if isinstance(outcome, Mutated):
                self._version, self._reserve_at_ms = outcome.version, self._now_ms() + RESERVATION_REFRESH_MS

    def _read(self) -> Steps:
        """Return the ticket and the version of the reservation. If there is none, the ticket is infinite."""
        outcome = yield from self._send(make_get(self._key, self._bucket))
        if isinstance(outcome, Found):
            with suppress(ValueError):
                return int(outcome.siblings[0].value), version_in(outcome.context)
        return math.inf, 0

    def _send(self, request: ClientRequest) -> Steps:
        with suppress(DeadlineExceeded):
            return (yield Call(request, read=raw_outcome, deadline_ms=self._deadline_ms))
