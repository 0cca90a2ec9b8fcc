"""While some owners cannot serve a bucket, one call retries on behalf of all calls that need them.

The first call that retries becomes the *scout*. The others wait unsent until those owners serve any call of the
bucket. If the scout ends without success, the newest waiting call takes its place.

The scout's key may fail for a reason of its own, so each waiting call also has a last attempt before its deadline.
A call that is unavailable throughout thus costs about two attempts, and one that outlasts the outage still succeeds.

If several nodes have stalled, a linearizable call resumes at its first owner. The others would only forward it there.
"""

from typing import Any

from msgspec import Struct

from zdynamo.client.engine.calls import Call, OutageKey
from zdynamo.client.engine.failover import safe_retry_at_ms
from zdynamo.client.engine.routing import Link, Routes
from zdynamo.client.engine.timers import Timers
from zdynamo.protocol.client import Refused, Transact
from zdynamo.protocol.refusals import RefusalCause


class Outage(Struct):
    """The calls of one bucket that the same owners have failed to serve."""

    scout: Call[Any]
    waiting: dict[Call[Any], int] = {}  # In order of arrival, with the ends of their backoffs.


class Outages:
    """The current outages. Invariant: they contain only unfinished calls, whose number flow control bounds."""

    def __init__(self, routes: Routes, timers: Timers) -> None:
        self.current: dict[OutageKey, Outage] = {}
        self._routes = routes
        self._timers = timers

    def claim_prompt_retry(self, call: Call[Any], now_ms: int) -> bool:
        """Return True if a call may retry at once, because its owners have no outage yet. It becomes their scout."""
        if self._key_of(call) in self.current:
            return False
        self.retry_at_ms(call, 0, now_ms)
        return True

    def retry_at_ms(self, call: Call[Any], backoff_ms: int, now_ms: int) -> int:
        """Return the time of a call's next attempt: after its backoff, unless it waits for a scout.

        A call that has had its last attempt gets its deadline. One that fails fast takes no part in an outage.
        """
        _, owners = key = self._key_of(call)
        if key != call.outage or call.fails_fast(now_ms):  # The layout may have changed.
            self.leave(call)
        if call.bound_to or not owners or call.fails_fast(now_ms):
            return now_ms + backoff_ms
        call.outage = key
        outage = self.current.setdefault(key, Outage(call))
        if outage.scout is call:
            return now_ms + backoff_ms
        outage.waiting[call] = now_ms + backoff_ms
        wake_times_ms = (call.fails_fast_at_ms, safe_retry_at_ms(call))
        return int(min((at_ms for at_ms in wake_times_ms if now_ms < at_ms < call.due_ms), default=call.due_ms))

    def on_served(self, call: Call[Any], link: Link) -> None:
        """End the outage of a call's owners, and resume the calls that wait."""
        _, owners = key = self._key_of(call)
        if outage := self.current.pop(key, None):
            outage.scout.outage = None
            have_stalled = len({each.tried[-1] for each in outage.waiting if _has_met_stall(each)}) > 1
            for other, at_ms in outage.waiting.items():
                other.outage = None
                other.bridge = "" if link in owners else link.address
                if have_stalled and other.policy.is_linearizable:
                    other.tried = []
                self._resume(other, at_ms)

    def leave(self, call: Call[Any]) -> None:
        """Remove a call from its outage, if it has one."""
        if call.outage is None:
            return
        key, call.outage = call.outage, None
        outage = self.current[key]
        if outage.scout is not call:
            del outage.waiting[call]
        elif outage.waiting:
            outage.scout, at_ms = outage.waiting.popitem()
            self._resume(outage.scout, at_ms)
        else:
            del self.current[key]

    def _key_of(self, call: Call[Any]) -> OutageKey:
        owners = () if type(call.request) is Transact else self._routes.owners(call.request)  # It needs others too.
        return getattr(call.request, "bucket", ""), frozenset(owners)

    def _resume(self, call: Call[Any], at_ms: int) -> None:
        if call.state == "delayed":
            self._timers.wake(call, min(at_ms, safe_retry_at_ms(call)))


def _has_met_stall(call: Call[Any]) -> bool:
    """Return True if a waiting call has lost its connection without a response, or was refused as late."""
    last = call.last
    return bool(call.tried) and (last is None or (type(last) is Refused and last.cause is RefusalCause.LATE))
