"""Paces reaping and stripping, so that they keep up with any write rate while a wave of expiries yields to clients.

Each new entry of the tombstone index earns *credit*, with which records are processed whatever the latency. Only work
beyond the credit waits for the throttle. A node saves little credit, so earlier writes do not speed up a wave.

While work is waiting, credit above that limit is *owed*: the next step starts without a rest, and grows to spend it.
Slow passes and long event-loop iterations therefore cause larger steps instead of a lower rate. On a saturated node,
those steps take their CPU time from the writes.
"""

from collections.abc import Sequence

from msgspec import Struct

from zdynamo.core.background.throttle import RECORD_BYTES, SCAN_DISCOUNT, Account
from zdynamo.core.context import NodeContext, Service

# The limits of a step if nothing is owed.
ENTRIES_MAX = 1_024  # Index entries scanned.
BYTES_MAX = 2**20  # Record bytes read. The last record may exceed it.
KEYS_PER_STEP_MAX = 64  # Dead records. Clients wait for about 3 ms while an owner removes them.

OWED_KEYS_MAX = 8_192  # Exceeds the requests that a node admits in the four round trips of a pass. More is forgiven.
OWED_BYTES_MAX = 16 * 2**20
ENTRIES_PER_OWED_KEY = 4
KEY_BYTES = 12 * RECORD_BYTES  # The throttle's charge for one copy of a record, relative to the CPU time of a merge.
CREDIT_MAX = 1_024  # The credit that can be saved, in copies of records.
CATCH_UP_FACTOR = 2  # Credit grows this much faster than the work, so that a backlog shrinks while writes continue.
RETRY_MS_MAX = 20  # Credit can arrive before a pause ends.


class Work(Struct, kw_only=True):
    """The limits of one timer step of the reaper, and the index entries, bytes and keys that it has processed."""

    owed_keys: int
    rewrites_max: int
    entries: int = 0
    size: int = 0  # In bytes.
    keys: int = 0
    rewrites: list[bytes] = []  # The storage keys of the registers to rewrite, which `keys` does not count.

    @property
    def is_at_limit(self) -> bool:
        keys = self.keys + len(self.rewrites)
        if len(self.rewrites) >= self.rewrites_max:
            return True
        if keys < self.owed_keys:
            return self.entries >= ENTRIES_MAX + ENTRIES_PER_OWED_KEY * self.owed_keys or self.size >= OWED_BYTES_MAX
        return self.entries >= ENTRIES_MAX or self.size >= BYTES_MAX or keys >= KEYS_PER_STEP_MAX


class Pace(Service):
    """The allowance of one kind of work."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._account = Account(context.throttle)
        self._index = context.replica.tombstones
        self._assigned: Sequence[int] = ()
        self._copies = 1
        self._credited = 0  # The part of `_demand` that has earned its credit.
        self._credit = CREDIT_MAX  # It may become negative, which later entries repay.
        self._has_work = False
        self._rest_until_ms = 0

    def assign(self, partitions: Sequence[int], *, copies: int) -> None:
        """Earn credit from the new entries of these partitions, each of whose keys `copies` nodes will process."""
        self.earn(has_work=self._has_work)
        self._assigned = partitions
        self._copies = copies
        self._credited = self._demand

    def earn(self, *, has_work: bool) -> None:
        """Add the credit earned since the last call. Call this before and after each step."""
        demand = self._demand
        earned = (demand - self._credited) * self._copies * CATCH_UP_FACTOR
        owed_max = OWED_KEYS_MAX * self._copies if has_work and self._has_work else 0
        self._credit = min(self._credit + earned, CREDIT_MAX + owed_max)
        self._credited = demand
        self._has_work = has_work

    @property
    def owed_keys(self) -> int:
        return max(0, self._credit - CREDIT_MAX) // self._copies

    def rest_until(self, until_ms: int) -> None:
        """Delay the next step until this monotonic time, unless work is owed sooner."""
        self._rest_until_ms = max(self._rest_until_ms, until_ms)

    def delay_ms(self, *, is_throttled: bool = True) -> int:
        """Return how long to wait before calling again, or 0 if the next step may begin."""
        if self.owed_keys:
            return 0
        pause_ms = self._account.pause_ms(self._step.now_ms) if is_throttled and self._credit <= 0 else 0
        return min(max(pause_ms, self._rest_until_ms - self._step.now_ms), RETRY_MS_MAX)

    def charge(self, work: Work, *, voters: int) -> None:
        """Charge a step, each of whose rewrites involves `voters` nodes."""
        cost = work.keys * self._copies + len(work.rewrites) * voters
        if cost and self._credit <= 0:
            self._account.spend(cost * KEY_BYTES + work.size // SCAN_DISCOUNT)
        else:
            self._credit -= cost

    @property
    def _demand(self) -> int:
        return sum(map(self._index.demand.__getitem__, self._assigned))
