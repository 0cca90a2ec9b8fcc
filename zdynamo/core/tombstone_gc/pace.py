"""Limits the work of reaping and stripping, so that a wave of expiries does not slow down clients.

The throttle alone would let a busy node fall behind forever. Each new entry of the tombstone index therefore earns a
*credit*, with which one record is processed whatever the latency. Only work beyond the credit waits for the throttle.
"""

from msgspec import Struct

from zdynamo.core.background.throttle import RECORD_BYTES, SCAN_DISCOUNT
from zdynamo.core.context import NodeContext, Service

ENTRIES_MAX = 1_024  # Index entries scanned per step.
BYTES_MAX = 2**20  # Record bytes read per step. The last record may exceed it.
KEYS_PER_STEP_MAX = 64  # Dead records per step. Clients wait for about 3 ms while an owner removes them.
KEY_BYTES = 12 * RECORD_BYTES  # The throttle's charge for one copy of a record, relative to the CPU time of a merge.
CREDIT_MAX = 1_024
RETRY_MS_MAX = 50  # Credit can arrive before the throttle's pause ends.


class Work(Struct):
    """The index entries, bytes and keys that tombstone GC has processed in the current timer step."""

    entries: int = 0
    bytes: int = 0
    keys: int = 0

    @property
    def is_at_limit(self) -> bool:
        return self.entries >= ENTRIES_MAX or self.bytes >= BYTES_MAX or self.keys >= KEYS_PER_STEP_MAX


class Pace(Service):
    """The allowance of one kind of work."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._index = context.replica.tombstones
        self._used = -CREDIT_MAX  # The part of `Tombstones.created` that is no longer available as credit.

    def delay_ms(self, now_ms: int) -> int:
        """Return how long the next step must wait, or 0 if it may begin."""
        if self._credit > 0:
            return 0
        return min(self._throttle.pause_ms(now_ms), RETRY_MS_MAX)

    def charge(self, work: Work, copies: int) -> None:
        """Charge a step that makes `copies` nodes process each of its keys."""
        credit, cost = self._credit, work.keys * copies
        if cost and credit <= 0:
            self._throttle.spend(cost * KEY_BYTES + work.bytes // SCAN_DISCOUNT)
        else:  # The credit may become negative, which later entries repay.
            self._used = self._index.created - credit + cost

    @property
    def _credit(self) -> int:
        return min(CREDIT_MAX, self._index.created - self._used)
