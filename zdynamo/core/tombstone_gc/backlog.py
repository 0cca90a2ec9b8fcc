"""Reports how long reaping has been behind, and why.

A partition is *behind* from the time that a sweep finds a due entry, until a sweep is complete and that entry is gone.
The times in the index would overstate the delay, because a stripped value is queued by the time of its write.
"""

from collections.abc import Iterator
from typing import Literal, get_args

from msgspec import Struct

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.replica.tombstones import Entry
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.background import ReapAsk

Cause = Literal["member_down", "blocked", "load"]

# A delay that exceeds the usual one by this much causes a notice. Under load, single records can take several sweeps.
NOTICE_MS: dict[Cause, int] = {"member_down": 20_000, "blocked": 20_000, "load": 230_000}


class Delay(Struct):
    """The state of a partition that is behind."""

    since_ms: int  # Monotonic time.
    first: Entry  # The entry that was due first at that time.
    reason: str = ""  # Why the last attempt left records.


class Backlog(Service):
    """Tracks the owned partitions that are behind."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._index = context.replica.tombstones
        self._delays: dict[int, Delay] = {}  # By partition, longest first.
        self._usual_ms = self._limits.receipt_ms + self._limits.reap_interval_ms  # Receipts can keep a due record.

    def on_sweep(self, partition: int) -> None:
        """Check a partition for due entries, even if reaping is blocked."""
        is_owner = self._placement.me in self._placement.writers[partition]
        if is_owner and (first := self._index.first_due(partition, self._clock.safe_wall_ms)):
            self._delays.setdefault(partition, Delay(self._step.now_ms, first))
        else:
            self._delays.pop(partition, None)

    def on_attempt(self, partition: int, reason: str) -> None:
        """Record why a pass could not begin or has left records. `reason` is empty after a success."""
        if delay := self._delays.get(partition):
            delay.reason = reason

    def on_swept(self, partition: int) -> None:
        """Handle the end of a sweep, or a request from another leader, which then reports the partition."""
        if (delay := self._delays.get(partition)) and self._store.get(delay.first.position) is None:
            del self._delays[partition]

    def is_overlooked(self, ask: ReapAsk) -> bool:
        """Return True if another leader's pass omits an entry that has been due for unusually long.

        That leader may lack the record, because anti-entropy skips tombstones. In a busy partition, its passes would
        postpone this node's sweep forever. If this node's own passes are as late, load is the likelier cause.
        """
        delay = self._delays.get(ask.partition)
        if delay is None or self._step.now_ms - delay.since_ms < self._usual_ms:
            return False
        placement = self._placement
        led = (each for partition, each in self._delays.items() if placement.me in placement.writers[partition][:1])
        if any(self._step.now_ms - each.since_ms >= self._usual_ms for each in led if each is not delay):
            return False
        return all(key != delay.first.key for key, _ in ask.items)

    def statistics(self) -> dict[str, int]:
        gauges = {f"reap.delay_s.{cause}": 0 for cause in get_args(Cause)}
        if longest := next(iter(self._delays.values()), None):
            cause, _ = _diagnose(longest, self._placement)
            gauges[f"reap.delay_s.{cause}"] = (self._step.now_ms - longest.since_ms) // 1000
        return gauges

    def notices(self) -> Iterator[str]:
        longest = next(iter(self._delays.values()), None)
        if longest is None:
            return
        cause, explanation = _diagnose(longest, self._placement)
        delay_ms = self._step.now_ms - longest.since_ms
        if delay_ms >= self._usual_ms + NOTICE_MS[cause]:
            size = f", with {self._index.queued:,} deleted or expiring keys stored" if self._index.queued else ""
            yield f"reaping has been behind for {delay_ms // 60_000} min{size}: {explanation}"


def _diagnose(delay: Delay, placement: Placement) -> tuple[Cause, str]:
    """Return the cause of a delay, and its description with the remedy."""
    if remedy := placement.remedy_for(placement.layout_members):
        return "member_down", f"it needs every member ({remedy})"
    if delay.reason:
        return "blocked", f"{delay.reason} (if this persists, check the members' notices, disks and clocks)"
    return "load", "it yields to client requests (wait, or raise limits.background_bytes_per_s)"
