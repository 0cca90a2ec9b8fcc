"""How clients take turns at a contended lock. It performs no I/O.

A waiter's *ticket* is the first fencing token that it saw, so a lower ticket has waited longer. The waiter polls the
node that showed it the holder, and that node reports a release to the lowest ticket (`core/subscriptions.py`). All
waiters also read the lock periodically, because an expiry is not reported, and a report or its recipient can be lost.

A client that acquires a lock again immediately after releasing it could still always win. A waiter that has been
overtaken therefore writes its ticket to a second key, as a *reservation*, and other clients leave the free lock to it.
A lower ticket replaces a higher one, so every waiter eventually has the reservation.

Reports and reservations are advisory. Mutual exclusion depends only on the lock's own key, and errors here are ignored.

A shared queue would add requests to every acquisition, and pausing after a run of turns would delay uncontended locks.
With a watch for each waiter, every release and renewal would cost a read by all of them.
"""

import math
from collections.abc import Callable
from contextlib import suppress

import xxhash

from zdynamo.client.api.linearizable import make_compare_and_delete, make_compare_and_set
from zdynamo.client.api.steps import Pause, Steps, StepsTo
from zdynamo.client.api.validation import UNSENT, make_get
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.client.engine.polls import Poll
from zdynamo.client.values import encode_value
from zdynamo.errors import DeadlineExceeded
from zdynamo.protocol.client import UNSUBSCRIBE, Changes, ClientRequest, Found, Mutated, PollChanges
from zdynamo.protocol.linearizable import version_in

POLL_MS = 10  # The first delay of a waiter to which no node reports. It doubles with each read.
POLL_MAX_MS = 250
RESERVED_POLL_MAX_MS = 100  # For the waiter that has the reservation, because the lock is idle until it reads.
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
        self._lock_key = key
        self._key = RESERVATION_PREFIX + xxhash.xxh3_128_hexdigest(key).encode()
        self._deadline_ms = min(deadline_ms, DEADLINE_MS)
        self._now_ms = now_ms
        self._jitter = jitter
        self._delay_ms = POLL_MS
        self.ticket = math.inf
        self._holder = 0  # The token at the previous attempt.
        self._node = ""  # The address of the node that showed it, until the next pause.
        self._version = 0  # Of this waiter's reservation, or 0 if it has none.
        self._reserve_at_ms = now_ms() + RESERVE_AFTER_MS
        self._defer_until_ms = 0

    def pause(self, ms_max: float) -> StepsTo[bool]:
        """Wait until the next attempt is due. Return True if a node has reported a release."""
        longest_ms = RESERVED_POLL_MAX_MS if self._version else POLL_MAX_MS
        delay_ms = min(self._delay_ms, longest_ms)
        self._delay_ms = 2 * delay_ms
        jitter = self._jitter()
        due_ms = self._now_ms() + min(ms_max, max(POLL_MS, delay_ms * (1 + jitter) / 2))
        wait_ms = int(min(ms_max, longest_ms * (3 + jitter) / 4))
        is_released = bool(self._node) and (yield from self._poll(wait_ms))
        yield Pause(0 if is_released else max(0, due_ms - self._now_ms()))  # `zdynamo lock` handles signals here.
        return is_released

    def on_held(self, token: int, *, node: str = "", has_rival: bool = True) -> Steps:
        """Note the current holder, and make or refresh a reservation if this waiter has been overtaken."""
        self.is_deferring, self.ticket = False, min(self.ticket, token)
        if has_rival and token > self.ticket and self._now_ms() >= self._reserve_at_ms:
            yield from self._reserve()
        if self._version and token != self._holder:  # The turns may be short, so the next can end soon.
            self._delay_ms = POLL_MS
        self._holder = token
        self._node = node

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

    def _poll(self, wait_ms: int) -> StepsTo[bool]:
        """Wait for the report of a release. A node that cannot report it responds immediately, as to `UNSUBSCRIBE`."""
        request = PollChanges(
            UNSENT, "", self._bucket, self._lock_key, is_prefix=False, watch=bytes(16), sequence=0, wait_ms=UNSUBSCRIBE,
            holder=self._holder, ticket=int(self.ticket), release_wait_ms=wait_ms,
        )  # fmt: skip
        node, self._node = self._node, ""
        with suppress(DeadlineExceeded):
            outcome = yield Poll(request, only_at=node, read=raw_outcome, deadline_ms=wait_ms)
            return isinstance(outcome, Changes) and bool(outcome.keys)
        return False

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
