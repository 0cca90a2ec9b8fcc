"""Handle `zdynamo compact`, and report the state of compaction to operators."""

from zdynamo.core.component import Handlers
from zdynamo.core.context import Service
from zdynamo.core.events import Effect, Reply
from zdynamo.protocol.client import Compact, CompactionProgress, Refused

RESTARTED = "the node restarted during the compaction: run zdynamo compact again"


class Compaction(Service):
    """Starts manual compactions of the store, and reports on all compactions."""

    def handlers(self) -> Handlers:
        return {Compact: self.on_compact}

    def on_compact(self, client: bytes, request: Compact) -> list[Effect]:
        """Start a compaction of the whole store if the request asks for one, and reply with its progress."""
        if request.start:
            self._store.compact()
        status = self._store.compaction
        if status.manual == "never":
            return [Reply(client, Refused(request.request, RESTARTED))]
        size, _ = self._store.sizes()
        done, error = status.manual == "finished", status.manual_error
        progress = CompactionProgress(request.request, done, status.ranges_done, status.ranges_total, size, error)
        return [Reply(client, progress)]

    def statistics(self) -> dict[str, int]:
        """Return the values of the disk space and compaction metrics. The memory engine has none."""
        if self._store.engine == "memory":
            return {}
        return {
            "store.reserved_bytes": self._store.disk_free_min,
            "store.garbage_bytes": sum(self._store.garbage.values()),
            "store.compactions": self._store.compaction.compactions,
            "store.level0_files": self._store.compaction.level0_files,
            "store.write_stalls": self._store.compaction.write_stalls,
            "store.compaction_blocked": int(bool(self._store.compaction.error)),
        }

    def notices(self) -> tuple[str, ...]:
        error = self._store.compaction.error
        return (f"disk space cannot be reclaimed because {error}",) if error else ()
