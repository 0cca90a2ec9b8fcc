"""Limits how long a recovery from a power cut waits for owners that are down.

Such an owner may have the only copy of the writes that the others had not fsynced, but its machine may never return.
The others therefore serve without it after `WAIT_MS`, if they have every fsynced write. Its last writes are not lost:
no reaping round advances while a member is down, so its copy is not stale when it returns, and is merged. Without any
wait, reads would be stale whenever machines boot at different speeds.

A bucket with `pr` prefers an error to a stale read. While such a bucket exists, the recovery itself keeps waiting, and
only the other buckets are served (`Replica.is_trusted`).
"""

from collections.abc import Collection

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.core.transfer.proof import has_fsynced_writes, remaining_sources
from zdynamo.protocol.cluster import NodeId

WAIT_MS = 60_000  # Covers machines that boot at different speeds, and the restart of a node.


class MissingOwners(Service):
    """The wait for each member that is down. A member that returns and fails again gets a new one."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self.deadlines_at_ms: dict[NodeId, int] = {}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        new_at_ms = self._step.now_ms + WAIT_MS
        self.deadlines_at_ms = {node: self.deadlines_at_ms.get(node, new_at_ms) for node in placement.down}

    def wait_ends_at_ms(self, partition: Partition) -> int:
        """Return when a partition can do without its remaining sources. That is `NEVER` while one of them is up."""
        if not self.deadlines_at_ms or not has_fsynced_writes(partition, self._placement, self._buckets.w_min):
            return NEVER
        sources = remaining_sources(partition, self._placement)
        return max((self.deadlines_at_ms.get(source, NEVER) for source in sources), default=NEVER)

    def describe(self, partitions: Collection[Partition]) -> tuple[str, ...]:
        """Return remarks for operators on the owners that the partitions wait for, if any, and for how long."""
        sources = {source for each in partitions for source in remaining_sources(each, self._placement)}
        missing = sorted(sources & self._placement.down)
        if not missing:
            return ()
        text = f"waiting for {self._placement.names(missing)}"
        ends_at_ms = min(map(self.wait_ends_at_ms, partitions))
        if self._step.now_ms < ends_at_ms < NEVER:
            text += f" for another {(ends_at_ms - self._step.now_ms) // 1000 + 1} s"
        if ends_at_ms < NEVER and self._buckets.names_with_pr:
            names = ", ".join(self._buckets.names_with_pr)
            return text, f"buckets with pr ({names}) wait until all owners are up or replaced"
        return (text,)
