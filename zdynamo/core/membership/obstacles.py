"""Tracks the obstacles to a layout change that live members report. Reports remain valid across layouts."""

from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.layouts import LayoutTold

FULL_MS = 10_000  # How long a receiving node may lack disk space before its transfers are rolled back.


class Obstacles:
    """The last report of each member."""

    def __init__(self) -> None:
        self.stalled: set[NodeId] = set()
        self.may_reduce_replicas: set[NodeId] = set()  # These members may leave even if fewer than N owners remain.
        self._full_since_ms: dict[NodeId, int] = {}

    @property
    def stuck(self) -> set[NodeId]:
        """The members that cannot receive partitions."""
        return self.stalled.union(self._full_since_ms)

    def persistently_full(self, now_ms: int) -> set[NodeId]:
        """Return the members that have lacked disk space for at least `FULL_MS`."""
        return {member for member, since_ms in self._full_since_ms.items() if now_ms - since_ms >= FULL_MS}

    def on_report(self, member: NodeId, report: LayoutTold, now_ms: int) -> None:
        """Replace the member's previous report."""
        full_since_ms = self._full_since_ms.get(member, now_ms)
        self.forget(member)
        if report.lacks_space:
            self._full_since_ms[member] = full_since_ms
        if report.is_stalled:
            self.stalled.add(member)
        if not report.keeps_replicas:
            self.may_reduce_replicas.add(member)

    def forget(self, member: NodeId) -> None:
        """Discard the member's report."""
        self._full_since_ms.pop(member, None)
        self.stalled.discard(member)
        self.may_reduce_replicas.discard(member)
