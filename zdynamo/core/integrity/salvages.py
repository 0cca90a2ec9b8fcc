"""Report salvages to operators, and delete the damaged store once the node has recovered."""

from collections.abc import Iterator

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, LogEvent
from zdynamo.core.ring.placement import Placement

POLL_MS = 1_000
DAY_MS = 86_400_000


class Salvages(Service):
    """Follows the recovery after a salvage. `PartitionTransfers` keeps the damaged store if writes may be missing."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self._on_timer)
        self._damaged = self._store.damaged_stores

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        if self._damaged.is_pending:
            self._timer.by(self._step.now_ms + POLL_MS)

    def statistics(self) -> dict[str, int]:
        if self._store.engine == "memory":
            return {}
        return {
            "store.salvages": self._damaged.count_since(self._step.now.wall_ms - 30 * DAY_MS),
            "store.damaged_kept": len(self._damaged.kept()),
        }

    def notices(self) -> Iterator[str]:
        if self._damaged.count_since(self._step.now.wall_ms - DAY_MS):
            yield "a damaged store was salvaged in the last 24 hours: check the disk"
        for path in self._damaged.kept():
            yield f"{path} may have the last copy of some writes: keep it until you have verified your data"

    def _on_timer(self) -> list[Effect]:
        if not self._damaged.is_pending:
            return []
        # Until a peer is reached, the layout may come from a stale membership, and omit partitions that must recover.
        is_isolated = not any(map(self._has_handshake, self._placement.others_up(self._placement.members)))
        if is_isolated or self._partitions.recovering or self._replica.votes.incomplete(self._placement):
            self._timer.set(self._step.now_ms + POLL_MS)
            return []
        self._damaged.delete()
        return [LogEvent("store.repaired", {})]
